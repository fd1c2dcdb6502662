//! Divides the partitions of a broker between its two fetch sessions.

use std::collections::BTreeSet;
use std::time::Instant;

use super::FetchedPartitions;
use crate::fetcher::activity::{SessionKind, needs_busy_session};
use crate::fetcher::partition::{FetchPhase, FetchedPartition};
use crate::fetcher::session::WantedPartition;

impl FetchedPartitions {
    /// Returns the brokers that serve partitions in a session for busy ones.
    pub(in crate::fetcher) fn busy_brokers(&self) -> BTreeSet<i32> {
        let busy =
            self.all.iter().filter(|partition| partition.session() == Some(SessionKind::Busy));
        busy.filter_map(FetchedPartition::broker).collect()
    }

    /// Returns the partitions of a session's next fetch.
    ///
    /// Partitions change their session only before a fetch of the main one. That fetch can wait for
    /// seconds, so a partition must not have to wait for its end.
    pub(in crate::fetcher) fn start_fetch(
        &mut self,
        broker: i32,
        session: SessionKind,
    ) -> Vec<WantedPartition<'_>> {
        if session == SessionKind::Main {
            self.assign_sessions(broker, Instant::now());
        }

        let mut wanted = Vec::new();
        for (slot, partition) in self.all.iter_mut().enumerate() {
            if partition.broker() == Some(broker) && partition.session() == Some(session) {
                partition.phase = FetchPhase::Fetching(session);
                wanted.push(WantedPartition {
                    slot,
                    topic: &partition.topic,
                    topic_id: partition.topic_id,
                    partition: partition.number,
                    offset: partition.position.next,
                    leader_epoch: partition.leader_epoch,
                });
            }
        }
        wanted
    }

    /// Returns a broker's busy partitions to its main session, whose fetch will show whether the
    /// broker itself has failed.
    pub(in crate::fetcher) fn leave_busy_session(&mut self, broker: i32) {
        for partition in &mut self.all {
            if partition.broker() == Some(broker) && partition.session() == Some(SessionKind::Busy)
            {
                partition.phase = FetchPhase::Ready(SessionKind::Main);
                partition.activity.note_failure(Instant::now());
            }
        }
    }

    /// Moves the busy partitions of a broker to their own session if enough others are idle, and
    /// all other partitions to the main session. Skips the partitions that await validation.
    fn assign_sessions(&mut self, broker: i32, now: Instant) {
        let is_served = |partition: &FetchedPartition| {
            partition.broker() == Some(broker) && partition.session().is_some()
        };
        let idle = self
            .all
            .iter()
            .filter(|partition| is_served(partition) && !partition.activity.is_busy(now));
        let has_two_sessions = needs_busy_session(idle.count());

        for partition in self.all.iter_mut().filter(|partition| is_served(partition)) {
            let is_busy = has_two_sessions && partition.activity.is_busy(now);
            let session = if is_busy { SessionKind::Busy } else { SessionKind::Main };
            if partition.session() != Some(session) {
                partition.phase = FetchPhase::Ready(session);
            }
        }
    }
}
