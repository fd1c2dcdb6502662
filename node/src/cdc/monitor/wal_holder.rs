//! Finds out whether an open transaction keeps a slot from releasing WAL that the task has delivered.

use std::time::{Duration, Instant};

use tidewire_node_core::cdc::facts::SlotFacts;
use tidewire_postgres::Sql;
use tidewire_postgres::open_transaction::{self, OpenTransaction};
use tidewire_shared::spec::WalBudget;
use tidewire_shared::{Fault, FaultKind, Lsn, Period, Problem, ProblemKind, Remedy};

const LOOKUP_INTERVAL: Duration = Duration::from_secs(3);
/// The monitor looks for open transactions once the slot retains this much WAL, or reaches a lower
/// WAL budget. The value is well below a usual budget, so that a transaction is observed early, and
/// its age is roughly known without privileges.
const WATCHED_BYTES: u64 = 64 << 20;
/// A slot that nothing holds back advances within this time, because the server logs its running transactions
/// every 15 s.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// Follows the oldest open transaction while the slot retains much delivered WAL.
#[derive(Default)]
pub(super) struct WalHolder {
    looked_at: Option<Instant>,
    oldest: Option<Suspect>,
    /// Why the last lookup has failed.
    error: Option<Fault>,
}

struct Suspect {
    transaction: OpenTransaction,
    restart_lsn: Option<Lsn>,
    /// Since when the transaction has been the oldest while the slot has stayed at `restart_lsn`.
    since: Instant,
}

impl WalHolder {
    /// Updates what is known about the transaction that holds back the slot. `end` is the end of the WAL on the
    /// slot's server.
    pub(super) async fn poll(
        &mut self,
        primary: &Sql,
        slot: &SlotFacts,
        end: Lsn,
        budget: &WalBudget,
    ) {
        let retained = slot.retained_bytes(end);
        let delivered = slot.retained_bytes(slot.confirmed_flush.unwrap_or_default());
        let thresholds = [budget.warn.0, budget.limit.0, WATCHED_BYTES];
        let is_watched =
            thresholds.into_iter().any(|threshold| (1..=retained).contains(&threshold));
        if !is_watched || delivered < retained / 2 {
            *self = Self::default();
            return;
        }
        if self.looked_at.is_some_and(|at| at.elapsed() < LOOKUP_INTERVAL) {
            return;
        }

        match open_transaction::oldest(primary).await {
            Ok(found) => self.record(found, slot.restart_lsn, Instant::now()),
            // The error must not stop the stream.
            Err(fault) => {
                self.record(None, None, Instant::now());
                self.error = Some(fault);
            }
        }
    }

    /// Returns a problem if it is unknown whether a transaction holds the WAL.
    pub(super) fn failed_lookup(&self) -> Option<Problem> {
        let error = self.error.as_ref()?;
        let message = format!(
            "may be held back by an open transaction, and the search for one has failed ({error})"
        );
        let remedy = Remedy::run(
            "look for the oldest open transaction",
            "SELECT pid, usename, xact_start FROM pg_stat_activity WHERE backend_xid IS NOT NULL ORDER BY xact_start;",
        );
        let fault = Fault::new(error.kind, "slot", message).remedy(remedy);
        Some(Problem::new(ProblemKind::Warning, fault))
    }

    fn record(&mut self, found: Option<OpenTransaction>, restart_lsn: Option<Lsn>, now: Instant) {
        let earlier = self.oldest.take();
        self.oldest = found.map(|transaction| {
            let is_same = |known: &Suspect| {
                known.transaction.xid == transaction.xid && known.restart_lsn == restart_lsn
            };
            let since = earlier.filter(is_same).map_or(now, |known| known.since);
            Suspect { transaction, restart_lsn, since }
        });
        self.looked_at = Some(now);
        self.error = None;
    }

    /// Describes the transaction that holds back the slot, once it has been seen to do so for
    /// `RELEASE_TIMEOUT`.
    pub(super) fn fault(&self) -> Option<Fault> {
        let Suspect { transaction, since, .. } = self.oldest.as_ref()?;
        let observed = self.looked_at? - *since;
        if observed < RELEASE_TIMEOUT {
            return None;
        }

        let (bound, age) = transaction.age.map_or(("at least ", observed), |age| ("", age));
        let message =
            format!("has been open for {bound}{}", Period::from_secs(age.as_secs()).rounded());
        Some(
            Fault::new(FaultKind::SourceBusy, &transaction.description, message)
                .remedy(&transaction.remedy),
        )
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::Xid;

    use super::*;

    #[test]
    fn transaction_is_named_only_while_the_slot_stands_still() {
        let start = Instant::now();
        let mut holder = WalHolder::default();
        let mut see = |xid, restart, second| {
            let description = format!("transaction {xid}");
            let found = OpenTransaction {
                xid: Xid(xid),
                description,
                age: None,
                remedy: Remedy::default(),
            };
            holder.record(Some(found), Some(Lsn(restart)), start + Duration::from_secs(second));
            holder.fault().map(|fault| fault.to_string())
        };

        assert_eq!([see(1, 10, 0), see(1, 10, 29), see(1, 20, 31)], [None, None, None]);
        assert_eq!(see(1, 20, 61).unwrap(), "transaction 1: has been open for at least 30s");
        assert_eq!(see(2, 20, 64), None);
    }
}
