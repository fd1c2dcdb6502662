//! The position of one partition, and the broker that serves it.

use std::time::{Duration, Instant};

use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::fetch_response::PartitionData;
use tidewire_copy::batch_read::FetchStep;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_kafka::{KafkaError, SourcePartition};
use tidewire_shared::{Fault, FaultKind, PartitionPosition};
use uuid::Uuid;

use super::activity::{PartitionActivity, SessionKind};
use super::follower::Follower;
use crate::cluster::topic_name;
use crate::connection::{is_retriable, is_transient};

/// How long metadata with an older leader epoch is disregarded. See [`FetchedPartition::is_stale`].
const STALE_METADATA_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FetchPhase {
    /// The leader has yet to confirm that its log contains the position.
    Unvalidated,
    /// The partition joins the session with its next request.
    Ready(SessionKind),
    /// The partition is in this session with its leader or follower.
    Fetching(SessionKind),
}

/// Failed attempts to read a partition, without a success between them.
#[derive(Debug)]
pub(super) struct PartitionOutage {
    pub(super) since: Instant,
    /// The time from the first failed attempt to the latest. Later time does not count, because the
    /// caller may not have let the fetcher try again.
    pub(super) duration: Duration,
    pub(super) fault: Fault,
}

#[derive(Debug)]
pub(super) struct FetchedPartition {
    pub(super) topic: TopicName,
    pub(super) topic_id: Uuid,
    pub(super) number: i32,
    pub(super) position: PartitionPosition,
    pub(super) leader: Option<i32>,
    /// The epoch of `leader`. Without a leader, the lowest epoch that the next leader should have.
    pub(super) leader_epoch: i32,
    /// The replica that the leader has chosen to serve the records.
    pub(super) follower: Option<Follower>,
    /// When a follower last failed or lagged.
    pub(super) follower_failed_at: Option<Instant>,
    /// Whether a follower has failed or lagged, and the leader has not served a fetch since.
    pub(super) is_recalled: bool,
    pub(super) phase: FetchPhase,
    pub(super) activity: PartitionActivity,
    pub(super) high_watermark: Option<i64>,
    /// The last stable offset of the leader. A follower's value is older, and is never stored here.
    pub(super) last_stable_offset: Option<i64>,
    /// The offset of the last [`FetchStep::End`], unless records have followed it.
    pub(super) reported_end: Option<i64>,
    /// A newer leader epoch from the metadata. A leader that is cut off from its cluster does not
    /// know that it was replaced.
    pub(super) later_epoch: Option<i32>,
    /// Since when the metadata has had an older epoch than `leader_epoch`.
    stale_since: Option<Instant>,
    pub(super) outage: Option<PartitionOutage>,
}

impl FetchedPartition {
    pub(super) fn new(start: &SourcePartition) -> Self {
        Self {
            topic: topic_name(&start.topic),
            topic_id: Uuid::nil(),
            number: start.partition.cast_signed(),
            position: PartitionPosition { next: start.offset, leader_epoch: start.leader_epoch },
            leader: None,
            leader_epoch: start.leader_epoch.unwrap_or(-1),
            follower: None,
            follower_failed_at: None,
            is_recalled: false,
            phase: FetchPhase::Unvalidated,
            activity: PartitionActivity::default(),
            high_watermark: None,
            last_stable_offset: None,
            reported_end: None,
            later_epoch: None,
            stale_since: None,
            outage: None,
        }
    }

    /// Returns the name of the partition in errors and log lines.
    pub(super) fn error_object(&self) -> String {
        format!("topic {}, partition {}", self.topic.as_str(), self.number)
    }

    /// Whether `broker` serves the partition, and the partition is in `phase`.
    pub(super) fn is_in_phase(&self, phase: FetchPhase, broker: i32) -> bool {
        self.broker() == Some(broker) && self.phase == phase
    }

    /// Returns the broker that serves the records.
    pub(super) fn broker(&self) -> Option<i32> {
        self.follower.as_ref().map(|follower| follower.broker).or(self.leader)
    }

    /// Returns the session that the partition is in, or is about to join.
    pub(super) fn session(&self) -> Option<SessionKind> {
        match self.phase {
            FetchPhase::Unvalidated => None,
            FetchPhase::Ready(session) | FetchPhase::Fetching(session) => Some(session),
        }
    }

    /// Returns the leader if a follower serves the records.
    pub(super) fn delegating_leader(&self) -> Option<i32> {
        if self.follower.is_some() { self.leader } else { None }
    }

    /// Switches reading to the leader. If the position has a leader epoch and is past offset 0, the
    /// leader must first confirm that its log contains the position.
    pub(super) fn read_from_leader(&mut self) {
        let has_history = self.position.leader_epoch.is_some() && self.position.next > 0;
        self.phase = if has_history {
            FetchPhase::Unvalidated
        } else {
            FetchPhase::Ready(SessionKind::Main)
        };
        self.follower = None;
    }

    /// Switches reading to the follower that the leader has returned as the preferred read replica.
    pub(super) fn read_from_follower(&mut self, broker: i32) {
        self.follower = Some(Follower::new(broker, Instant::now()));
        self.phase = FetchPhase::Ready(SessionKind::Main);
        self.is_recalled = false;
        self.outage = None;
    }

    /// Notes the end offsets in a response of the broker that serves the records.
    pub(super) fn note_ends(&mut self, data: &PartitionData) {
        let high = data.high_watermark;
        let appended = self.high_watermark.map_or(0, |known| high.max(known).abs_diff(known));
        self.activity.note_advance(appended, Instant::now());

        // A negative value means that the broker has reported no last stable offset.
        let stable = if data.last_stable_offset < 0 { high } else { data.last_stable_offset };
        if let Some(follower) = &mut self.follower {
            follower.stable_offset = stable;
            // A follower can be behind its leader, so it never lowers the high watermark.
            self.high_watermark = self.high_watermark.max(Some(high));
        } else {
            self.high_watermark = Some(high);
            self.last_stable_offset = Some(stable);
        }
    }

    /// Gives up on the follower and looks up the leader again. This does not count as an outage,
    /// and the follower's error proves nothing about the log.
    pub(super) fn leave_follower(&mut self, reason: impl std::fmt::Display) {
        let follower = self.follower.take().map(|follower| follower.broker);
        tracing::info!(
            partition = %self.error_object(),
            follower,
            %reason,
            "returning to the leader"
        );
        self.leader = None;
        self.follower_failed_at = Some(Instant::now());
        self.is_recalled = true;
    }

    /// Returns [`FetchStep::End`] if the position has reached the leader's end, once for each
    /// position.
    pub(super) fn take_end(&mut self) -> Option<FetchStep> {
        let next = self.position.next;
        let is_at_end = self.last_stable_offset.is_some_and(|end| next >= end);
        if !is_at_end || self.reported_end == Some(next) {
            return None;
        }
        self.reported_end = Some(next);
        Some(FetchStep::End(next))
    }

    /// Whether the leader may have records beyond the reported end, which a follower has not
    /// served.
    pub(super) fn has_outdated_end(&self) -> bool {
        let is_behind = self.last_stable_offset.is_some_and(|end| self.position.next < end);
        self.reported_end.is_some() && (self.is_recalled || (self.follower.is_some() && is_behind))
    }

    /// Whether the metadata names a former leader, whose shorter log would look like a truncation.
    /// The epoch also decreases if the log was restored or recreated, so a lower epoch counts as
    /// stale only for a limited time.
    pub(super) fn is_stale(&mut self, epoch: i32) -> bool {
        // A negative epoch is unknown, and does not count as older.
        let is_older = (0..self.leader_epoch).contains(&epoch);
        self.stale_since = is_older.then(|| self.stale_since.unwrap_or_else(Instant::now));
        self.stale_since.is_some_and(|since| since.elapsed() < STALE_METADATA_TIMEOUT)
    }

    /// Notes an attempt that has just failed, after its response was overdue for `late`. Forgets
    /// the leader, which makes the fetcher look it up again.
    pub(super) fn interrupt(&mut self, fault: Fault, late: Duration) {
        let since =
            self.outage.as_ref().map_or_else(|| Instant::now() - late, |earlier| earlier.since);
        self.leader = None;
        self.follower = None;
        self.outage = Some(PartitionOutage { since, duration: since.elapsed(), fault });
    }

    /// Like [`Self::interrupt`], for a transient error with which a broker has responded.
    pub(super) fn retry(&mut self, error: &KafkaError) {
        let fault = Fault::new(FaultKind::SourceBusy, self.error_object(), &error.text).remedy(
            "check that the source brokers are running and that the partition has a leader",
        );
        self.interrupt(fault, Duration::ZERO);
    }

    pub(super) fn diagnose(&self, topics: &KafkaAdmin, error: &KafkaError) -> Fault {
        topics.diagnose_fetch(&self.topic, self.number, self.position.next, error)
    }

    /// Handles a leader's error for the partition. The metadata decides whether an unknown topic is
    /// gone.
    pub(super) fn refuse(&mut self, topics: &KafkaAdmin, error_code: i16) -> Result<(), Fault> {
        let error = KafkaError::from_code(error_code);
        if is_retriable(error_code) {
            self.retry(&error);
            return Ok(());
        }
        let fault = self.diagnose(topics, &error);
        if !is_transient(&fault) {
            return Err(fault);
        }
        self.interrupt(fault, Duration::ZERO);
        Ok(())
    }
}
