//! Keeps the most recent log lines of every task within one memory budget.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidewire_shared::{Epoch, NodeName, ShardId, TaskId};

/// Maximum number of lines per task.
pub(super) const LINES_MAX: usize = 300;
/// The budget for all lines. Every task that has lines gets an equal share.
pub(super) const TOTAL_BYTES_MAX: usize = 8 << 20;
/// Maximum size of the lines in one update.
pub(super) const UPDATE_BYTES_MAX: usize = 32 << 10;
/// Maximum size of a line's text, which leaves room for errors with long remedies.
const TEXT_BYTES_MAX: usize = 2_000;
const LEVEL_BYTES_MAX: usize = 8;
/// The approximate memory that a line needs in addition to its text.
const LINE_OVERHEAD_BYTES: usize = 200;
/// Maximum number of nodes tracked for deduplication.
const NODES_MAX: usize = 1_000;

/// A line that a node logged for a shard. It never contains row values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// The node's clock, in Unix milliseconds.
    pub at_ms: i64,
    /// The node.
    pub node: NodeName,
    /// The instance ID of the node process.
    pub instance: u64,
    /// The number of the line within that process. A resent line keeps its number.
    pub serial: u64,
    /// The shard.
    pub shard: ShardId,
    /// The node's epoch for the shard.
    pub epoch: Epoch,
    /// `info`, `warn` or `error`.
    pub level: String,
    /// The message.
    pub text: String,
}

impl LogLine {
    pub(super) fn size(&self) -> usize {
        self.text.len() + LINE_OVERHEAD_BYTES
    }
}

/// A line with its sequence number, which orders the lines of all tasks.
type Entry = (u64, Arc<LogLine>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredLogs {
    last_sequence: u64,
    tasks: BTreeMap<TaskId, Arc<StoredTaskLog>>,
    /// Identifies the last line received from each node, to detect duplicates. Nodes resend their
    /// recent lines whenever they reconnect.
    received: BTreeMap<NodeName, Received>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Received {
    sequence: u64,
    instance: u64,
    serial: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct StoredTaskLog {
    lines: VecDeque<Entry>,
    bytes: usize,
}

impl StoredLogs {
    pub(super) fn tasks(&self) -> impl Iterator<Item = &TaskId> {
        self.tasks.keys()
    }

    pub(super) fn of_task(&self, task: &TaskId) -> impl Iterator<Item = &Entry> {
        self.tasks.get(task).into_iter().flat_map(|log| &log.lines)
    }

    pub(super) fn retain_tasks(&mut self, keep: impl Fn(&TaskId) -> bool) {
        self.tasks.retain(|task, _| keep(task));
    }

    /// Gives a line from a node the next sequence number, unless it is a duplicate.
    pub(super) fn append(&mut self, mut line: LogLine) {
        let last = self.received.get(&line.node);
        if last.is_some_and(|last| last.instance == line.instance && line.serial <= last.serial) {
            return;
        }
        for (text, limit) in [(&mut line.text, TEXT_BYTES_MAX), (&mut line.level, LEVEL_BYTES_MAX)]
        {
            text.truncate(text.floor_char_boundary(limit));
            text.shrink_to_fit();
        }
        self.insert(self.last_sequence + 1, Arc::new(line));
    }

    /// Adds a line and evicts old lines. Does nothing unless `sequence` is above the last sequence
    /// number.
    pub(super) fn insert(&mut self, sequence: u64, line: Arc<LogLine>) {
        if sequence <= self.last_sequence {
            return;
        }
        self.last_sequence = sequence;
        let received = Received { sequence, instance: line.instance, serial: line.serial };
        self.received.insert(line.node.clone(), received);
        if self.received.len() > NODES_MAX {
            let oldest = self.received.values().map(|received| received.sequence).min();
            self.received.retain(|_, received| Some(received.sequence) != oldest);
        }
        let is_new_task = !self.tasks.contains_key(&line.shard.task);
        let share = TOTAL_BYTES_MAX / (self.tasks.len() + usize::from(is_new_task));
        if is_new_task {
            for log in self.tasks.values_mut().filter(|log| log.exceeds(share)) {
                Arc::make_mut(log).trim(share);
            }
        }
        let log = Arc::make_mut(self.tasks.entry(line.shard.task.clone()).or_default());
        log.bytes += line.size();
        log.lines.push_back((sequence, line));
        log.trim(share);
    }

    /// Returns the oldest lines that `stored` is missing, as many as fit into one update.
    pub(super) fn next_update(&self, stored: &Self) -> Vec<Entry> {
        let mut missing: Vec<&Entry> = Vec::new();
        for log in self.tasks.values() {
            let newest_first = log.lines.iter().rev();
            missing
                .extend(newest_first.take_while(|(sequence, _)| *sequence > stored.last_sequence));
        }
        missing.sort_unstable_by_key(|(sequence, _)| *sequence);

        let mut update = Vec::new();
        let mut bytes = 0;
        for (sequence, line) in missing {
            bytes += line.size();
            if bytes > UPDATE_BYTES_MAX {
                break;
            }
            update.push((*sequence, Arc::clone(line)));
        }
        update
    }
}

impl StoredTaskLog {
    /// Whether the lines exceed the task's limits. The newest line is always kept, however small
    /// `share` is.
    fn exceeds(&self, share: usize) -> bool {
        self.lines.len() > LINES_MAX || (self.bytes > share && self.lines.len() > 1)
    }

    fn trim(&mut self, share: usize) {
        while self.exceeds(share)
            && let Some((_, line)) = self.lines.pop_front()
        {
            self.bytes = self.bytes.saturating_sub(line.size());
        }
    }
}
