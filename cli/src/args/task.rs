//! Arguments of `tidewire task`.

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args as ClapArgs, Subcommand};
use tidewire_shared::{NodeName, Period, TaskName};

use super::apply::{TaskOptions, WaiveArgs};
use super::consumer::ConsumerArgs;
use super::goal::WaitGoal;
use super::tail::TailArgs;
use super::verify::{DismissArgs, VerifyArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum TaskCommand {
    /// Create or update a task from a document.
    #[command(after_help = "Example:
  tidewire task apply -f orders.yaml --start --wait --timeout 2m")]
    Apply {
        /// Task document; `-` reads stdin.
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
        /// Skip the confirmation prompt of an edit that makes hidden rows or columns visible.
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        options: TaskOptions,
    },
    /// Check that a task's source and target meet its requirements.
    #[command(after_help = "Examples:
  tidewire task precheck orders
  tidewire task precheck -f orders.yaml
  tidewire task precheck orders --ignore wal_retention --override topic_policy")]
    Precheck(PrecheckArgs),
    /// Precheck a task, then run it.
    #[command(after_help = "Examples:
  tidewire task start orders --wait
  tidewire task start orders --override topic_collision")]
    Start(StartArgs),
    /// Pause a task, or single topics of a copy task, keeping the position.
    #[command(after_help = "Examples:
  tidewire task pause orders --wait
  tidewire task pause orders --release-slot
  tidewire task pause mirror --topic clicks")]
    Pause {
        #[command(flatten)]
        args: PauseArgs,
        /// Catch up first, and then drop the task's replication slot and publication. The task
        /// continues with `task recover`.
        #[arg(long, conflicts_with = "topics")]
        release_slot: bool,
        /// Release the slot of a stopped task even if that discards changes.
        #[arg(short, long, requires = "release_slot")]
        yes: bool,
    },
    /// Resume a paused or failed task, or topics that are paused or cut over.
    #[command(after_help = "Examples:
  tidewire task resume orders --wait=Synchronizing
  tidewire task resume mirror --topic clicks")]
    Resume(PauseArgs),
    /// Stop a task permanently, keeping its replication slot; on a terminal, prompts first.
    #[command(after_help = "Example:
  tidewire task terminate orders")]
    Terminate {
        #[command(flatten)]
        change: TaskActionArgs,
        /// Skip the confirmation prompt.
        #[arg(short, long)]
        yes: bool,
    },
    /// Delete a task with its slot, publication and positions; on a terminal, prompts if the task
    /// is running.
    #[command(after_help = "Examples:
  tidewire task delete orders
  tidewire task delete -f orders.yaml --yes
  tidewire task delete --forget orders")]
    Delete(DeleteTaskArgs),
    /// Move a paused or failed task, or paused or blocked topics, to another position that the
    /// source still retains.
    #[command(
        after_help = "Examples: move a PostgreSQL task to an LSN or to its slot's position; skip a gap in a copy task
  tidewire task pause orders --wait
  tidewire task rewind orders --to 0/16B3748 --yes
  tidewire task resume orders

  tidewire task rewind orders --to slot --yes
  tidewire task resume orders

  tidewire task rewind mirror --to orders/0=120,orders/1=earliest --yes
  tidewire task resume mirror"
    )]
    Rewind(RewindArgs),
    /// Continue a paused or failed PostgreSQL task after a lost slot or on another server, and
    /// repair its tables; exits with 4 if a repair fails.
    #[command(after_help = "Examples: see what a recovery would do; recover without a prompt
  tidewire task recover orders --dry-run
  tidewire task recover orders --yes")]
    Recover(RecoverArgs),
    /// Deliver the rows that a running task's tables have now, or cancel such snapshots.
    ///
    /// A table with a changelog gets a repair instead, unless you set `snapshot.method: upsert`.
    #[command(after_help = "Examples: all tables; two tables; cancel all snapshots
  tidewire task snapshot orders --wait --timeout 2h
  tidewire task snapshot orders --table customers --table sales.invoices
  tidewire task snapshot orders --cancel")]
    Snapshot(SnapshotArgs),
    /// Remove the warnings of a running task's tables without repairing them, and cancel their
    /// repairs.
    ///
    /// For a copy, accept the verdicts on its topics. Without --topic, also accept the loss of the
    /// records that it has skipped or turned into dead letters so far.
    #[command(after_help = "Examples: one table; all tables
  tidewire task dismiss orders --table staging
  tidewire task dismiss orders")]
    Dismiss(DismissArgs),
    /// Give a task another name. It keeps its slot and its position.
    #[command(after_help = "Example:
  tidewire task rename orders shop-orders")]
    Rename {
        /// Task name.
        name: TaskName,
        /// New name. A task that has it is replaced if it has never run.
        new_name: TaskName,
    },
    /// Move a task, or one of its shards, to another node.
    #[command(after_help = "Examples: move a single-shard task; move shard 3 of a task
  tidewire task move orders --to node-2
  tidewire task move mirror/3 --to node-2")]
    Move(RelocateArgs),
    /// Show a task's delay, throughput and lag for each of the last 60 minutes.
    #[command(after_help = "Example:
  tidewire task indicators orders -o json")]
    Indicators {
        /// Task name.
        name: TaskName,
    },
    /// Show a task's revisions, their changes and the actions requested on it.
    #[command(after_help = "Example:
  tidewire task history orders")]
    History {
        /// Task name.
        name: TaskName,
    },
    /// Show recent log lines of a task's shards, from all nodes.
    #[command(after_help = "Example:
  tidewire task logs orders -f")]
    Logs(LogArgs),
    /// Show the last records in a task's target topics, decoded.
    #[command(after_help = "Examples:
  tidewire task tail orders
  tidewire task tail orders --topic 'shop.*' -n 100 -f -o json")]
    Tail(TailArgs),
    /// Print the definitions with which Flink, Spark, ClickHouse or Kafka Connect read a task's
    /// topics.
    #[command(after_help = "Examples:
  tidewire task consumer orders --for flink
  tidewire task consumer orders --for clickhouse --table public.orders")]
    Consumer(ConsumerArgs),
    /// Compare a task's target with its source; exits with 0 if they match, 1 if they differ and 4
    /// if that cannot be determined.
    #[command(after_help = "Examples:
  tidewire task verify orders
  tidewire task verify orders --table public.orders --show-keys -o json
  tidewire task verify mirror --topic clicks")]
    Verify(VerifyArgs),
    /// Compare a rehearsal's records with those of Debezium or MirrorMaker 2; exits with 0 if they
    /// match, 1 if they differ and 4 if that cannot be determined.
    #[command(after_help = "Example:
  tidewire task compare orders-rehearsal --period 1h")]
    Compare {
        /// The task that `tidewire import --rehearse` has printed.
        name: TaskName,
        /// The age of the oldest records to compare. It is shortened to 100,000 records.
        #[arg(long, value_name = "DURATION", default_value = "10m")]
        period: Period,
    },
    /// List the topics of a copy with their states, lags, rates and verdicts.
    #[command(after_help = "Examples: all topics; one topic with its partitions
  tidewire task topics mirror
  tidewire task topics mirror --topic orders")]
    Topics {
        /// Name of a copy task.
        name: TaskName,
        /// Show only this source topic, with its partitions.
        #[arg(long, value_name = "TOPIC")]
        topic: Option<String>,
    },
    /// List the consumer groups of a copy, and whether each can move to the target now; exits with
    /// 4 if they cannot be read.
    #[command(after_help = "Example:
  tidewire task groups mirror")]
    Groups {
        /// Name of a copy task.
        name: TaskName,
    },
    /// End the copy of topics, so that their clients can move to the target: check that producers
    /// have stopped, copy the rest, and translate consumer group offsets. Repeat the command to
    /// continue an interrupted cutover.
    #[command(after_help = "Examples: check only; one topic; all topics after the source was lost
  tidewire task cutover mirror --dry-run
  tidewire task cutover mirror --topic orders
  tidewire task cutover mirror --force")]
    Cutover(CutoverArgs),
    /// Translate offsets that an application stores outside Kafka from the source of a copy to its
    /// target; exits with 4 unless all are exact.
    #[command(after_help = "Examples: two partitions; back, with the offsets in a file
  tidewire task translate mirror orders:0:1200 orders:1:980
  tidewire task translate mirror --reverse -o json < offsets.txt")]
    Translate(TranslateArgs),
    /// Show the source, target, progress, last verdict and problems of tasks.
    #[command(after_help = "Examples:
  tidewire task get orders -o json
  tidewire task get orders --document --short > orders.yaml")]
    Get {
        /// Task names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<TaskName>,
        /// Print the stored document, which `tidewire apply` accepts. An inline secret appears as
        /// `***`, which keeps its value.
        #[arg(long)]
        document: bool,
        /// Write the document in tidewire/v2, without the keys that have their defaults.
        #[arg(long, requires = "document")]
        short: bool,
    },
    /// Show the state of tasks with all their shards and tables, their history and their document.
    #[command(after_help = "Example:
  tidewire task describe orders")]
    Describe {
        /// Task names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<TaskName>,
    },
    /// List all tasks.
    #[command(after_help = "Example:
  tidewire task list -o wide
  tidewire task list --leftovers")]
    List {
        /// List the objects that deleted tasks left on their source or target instead.
        #[arg(long)]
        leftovers: bool,
    },
    /// Wait until a task reaches a phase or catches up with its source.
    #[command(after_help = "Example:
  tidewire task wait orders --for caught-up --timeout 5m")]
    Wait {
        /// Task names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<TaskName>,
        /// Phase to wait for, such as Synchronizing, or caught-up.
        #[arg(long = "for", value_name = "PHASE|caught-up")]
        goal: WaitGoal,
    },
    /// Print a document with every default filled in.
    #[command(after_help = EXPLAIN_EXAMPLE)]
    Explain {
        /// Task document; `-` reads stdin.
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
        /// Print the shortest document of tidewire/v2 that defines the same task instead.
        #[arg(long)]
        short: bool,
    },
}

const EXPLAIN_EXAMPLE: &str = "Example:
  tidewire task explain -f orders.yaml

A document:
  apiVersion: tidewire/v2
  kind: postgres_to_kafka
  name: orders
  source:
    hosts: [db1:5432]
    database: shop
    user: tidewire
    password: {env: PGPASSWORD}
  target:
    brokers: [k1:9092]
  objects:
    - tables: [public.orders]
      topic: orders

A copy of topics:
  apiVersion: tidewire/v2
  kind: kafka_to_kafka
  name: mirror
  source: {brokers: [a1:9092]}
  target: {brokers: [b1:9092]}
  topics:
    - match: [orders, \"clicks_*\"]
      rename: \"dr.{topic}\"";

#[derive(Debug, ClapArgs)]
pub(crate) struct StartArgs {
    #[command(flatten)]
    pub(crate) change: TaskActionArgs,
    #[command(flatten)]
    pub(crate) waive: WaiveArgs,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct PrecheckArgs {
    #[command(flatten)]
    pub(crate) subject: PrecheckSubject,
    #[command(flatten)]
    pub(crate) waive: WaiveArgs,
}

#[derive(Debug, ClapArgs)]
#[group(required = true, multiple = false)]
pub(crate) struct PrecheckSubject {
    /// Name of an existing task.
    pub(crate) name: Option<TaskName>,
    /// Task document; `-` reads stdin.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct DeleteTaskArgs {
    /// Task names.
    #[arg(required_unless_present = "file", value_name = "NAME")]
    pub(crate) names: Vec<TaskName>,
    /// Document of the task; `-` reads stdin.
    #[arg(short, long, value_name = "FILE", conflicts_with = "names")]
    pub(crate) file: Option<PathBuf>,
    /// Stop trying to clean up the leftovers of a task that was already deleted.
    #[arg(long)]
    pub(crate) forget: bool,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct TaskActionArgs {
    /// Task names.
    #[arg(required = true, value_name = "NAME")]
    pub(crate) names: Vec<TaskName>,
    /// Wait until the task reaches a phase; defaults to the phase that this command leads to.
    #[arg(long, value_name = "PHASE", num_args = 0..=1, require_equals = true, default_missing_value = "auto")]
    pub(crate) wait: Option<WaitGoal>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct PauseArgs {
    #[command(flatten)]
    pub(crate) change: TaskActionArgs,
    /// Only this source topic of a copy task; can be repeated.
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',')]
    pub(crate) topics: Vec<String>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct TranslateArgs {
    /// Task name.
    pub name: TaskName,
    /// The offsets of the next records to read. Without any, they are read from stdin.
    #[arg(value_name = "TOPIC:PARTITION:OFFSET")]
    pub offsets: Vec<String>,
    /// Translate offsets of the target back to the source.
    #[arg(long)]
    pub reverse: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct CutoverArgs {
    /// Name of a copy task.
    pub(crate) name: TaskName,
    /// A source topic; can be repeated. Defaults to all topics, and then also pauses the task.
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',')]
    pub(crate) topics: Vec<String>,
    /// Only check and report; exits with 4 if something prevents the cutover.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Continue despite this finding, such as `missed:billing` or `not_synchronized:test-*`; can be
    /// repeated.
    #[arg(long, value_name = "FINDING")]
    pub(crate) accept: Vec<String>,
    /// Stop at the offsets copied so far, even if the source is unreachable or still in use, and
    /// accept all findings. Later records are not copied.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct RewindArgs {
    /// Task name.
    pub(crate) name: TaskName,
    /// New position. For a PostgreSQL task: an LSN such as 0/16B3748, `slot` for the slot's
    /// position, or `now`, which also recreates a lost slot. For a copy task: a comma-separated
    /// list of entries such as orders/0=120, orders=earliest, orders=latest or
    /// orders=2026-01-01T00:00:00Z, or `earliest` for all topics.
    #[arg(long, value_name = "POSITION")]
    pub(crate) to: tidewire_shared::RewindTarget,
    /// Skip confirmation. Moving back delivers records twice; moving forward skips records
    /// permanently.
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct RecoverArgs {
    /// Task name.
    pub(crate) name: TaskName,
    /// Only show what has happened, and what cannot be restored.
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct SnapshotArgs {
    /// Task name.
    pub(crate) name: TaskName,
    /// A table of the task, as TABLE or SCHEMA.TABLE; can be repeated. Defaults to all tables.
    #[arg(long = "table", value_name = "TABLE")]
    pub(crate) tables: Vec<String>,
    /// Cancel queued and running snapshots instead. Rows that were delivered stay in the target.
    #[arg(long)]
    pub(crate) cancel: bool,
    /// Show progress until the task has no queued or running snapshot.
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct RelocateArgs {
    /// Task name, optionally followed by a shard number.
    #[arg(value_name = "NAME[/SHARD]")]
    pub(crate) shard: NamedShard,
    /// Destination node.
    #[arg(long, value_name = "NODE")]
    pub(crate) to: NodeName,
}

/// A task name, with a shard number if the task has several shards.
#[derive(Clone, Debug)]
pub(crate) struct NamedShard {
    pub(crate) task: TaskName,
    pub(crate) index: Option<u32>,
}

impl FromStr for NamedShard {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (task, index) = match text.split_once('/') {
            Some((task, index)) => (task, Some(index.parse())),
            None => (text, None),
        };
        let index = index.transpose().map_err(|_| "expected NAME or NAME/SHARD".to_owned())?;
        Ok(Self { task: task.parse().map_err(|error| format!("{error}"))?, index })
    }
}

#[derive(Debug, ClapArgs)]
pub(crate) struct LogArgs {
    /// Task name.
    pub(crate) name: TaskName,
    /// Keep printing new lines as they arrive.
    #[arg(short, long)]
    pub(crate) follow: bool,
}
