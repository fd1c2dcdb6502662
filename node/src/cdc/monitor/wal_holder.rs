//! Finds out whether an open transaction keeps a slot from releasing WAL that the task has
//! delivered.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use tidewire_cdc::values::facts::SlotFacts;
use tidewire_postgres::Sql;
use tidewire_postgres::open_transaction::{self, OpenTransaction};
use tidewire_shared::documents::spec::WalBudget;
use tidewire_shared::{Fault, FaultKind, Lsn, Period, Problem, ProblemKind, Remedy};

const LOOKUP_INTERVAL: Duration = Duration::from_secs(3);
/// The monitor looks for open transactions once the slot retains this much WAL, or reaches a lower
/// WAL budget. The value is well below a usual budget, so that a transaction is observed early, and
/// its age is roughly known without privileges.
const WATCHED_BYTES: u64 = 64 << 20;
/// A slot that nothing holds back advances within this time, because the server logs its running
/// transactions every 15 s.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// A round lasts at least this long, so that a busy server logs its running transactions in each.
const ROUND: Duration = Duration::from_secs(20);
/// After this many rounds, only an open transaction can explain why the slot has not advanced. The
/// server needs two for its next list of running transactions, and the task two more to confirm
/// that list.
const CONCLUSIVE_ROUNDS: u32 = 4;

/// Follows the open transactions while the slot retains much delivered WAL.
#[derive(Default)]
pub(super) struct WalHolder {
    looked_at: Option<Instant>,
    stall: Option<Stall>,
    /// Why the last lookup has failed.
    error: Option<Fault>,
}

/// The positions of the slot and of the end of the WAL at one lookup.
#[derive(Clone, Copy)]
struct SlotReading {
    restart_lsn: Option<Lsn>,
    confirmed: Lsn,
    end: Lsn,
    at: Instant,
}

/// A period in which the slot's `restart_lsn` has not moved.
struct Stall {
    first: SlotReading,
    /// The transactions that have been open since the first round, oldest first. A later one cannot
    /// be the cause.
    suspects: Vec<OpenTransaction>,
    /// The start of the current round, which ends once the task has confirmed WAL that was written
    /// in it.
    round: SlotReading,
    rounds: u32,
}

impl Stall {
    fn new(suspects: Vec<OpenTransaction>, first: SlotReading) -> Self {
        Self { first, suspects, round: first, rounds: 0 }
    }

    fn update(&mut self, open: &[OpenTransaction], reading: SlotReading) {
        let suspect_xids: HashSet<_> = self.suspects.iter().map(|suspect| suspect.xid).collect();
        let is_first_round = reading.at - self.first.at < ROUND;
        let suspects = open
            .iter()
            .filter(|transaction| is_first_round || suspect_xids.contains(&transaction.xid));
        self.suspects = suspects.cloned().collect();

        if self.suspects.len() < suspect_xids.len() {
            // The slot needs time to advance if the transaction that has ended was the cause.
            self.round = reading;
            self.rounds = 0;
        } else if reading.at - self.round.at >= ROUND && reading.confirmed > self.round.end {
            self.round = reading;
            self.rounds += 1;
        }
    }

    /// Returns the oldest suspect that is known to have written. A single suspect needs no such
    /// evidence after [`CONCLUSIVE_ROUNDS`].
    fn holder(&self) -> Option<&OpenTransaction> {
        match self.suspects.as_slice() {
            [only] if self.rounds >= CONCLUSIVE_ROUNDS => Some(only),
            suspects => suspects.iter().find(|suspect| suspect.has_write_lock),
        }
    }
}

impl WalHolder {
    /// Updates what is known about the transaction that holds back the slot. `end` is the end of
    /// the WAL on the slot's server.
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
        // A threshold of 0 is not set.
        let is_watched =
            thresholds.into_iter().any(|threshold| threshold > 0 && retained >= threshold);
        // The task's own backlog explains the WAL that the slot has not confirmed yet.
        let is_mostly_backlog = delivered < retained / 2;
        if !is_watched || is_mostly_backlog {
            *self = Self::default();
            return;
        }
        if self.looked_at.is_some_and(|at| at.elapsed() < LOOKUP_INTERVAL) {
            return;
        }

        let found = open_transaction::list(primary).await;
        let at = Instant::now();
        let confirmed = slot.confirmed_flush.unwrap_or_default();
        match found {
            Ok(open) => {
                self.record(open, SlotReading { restart_lsn: slot.restart_lsn, confirmed, end, at })
            }
            // The error must not stop the stream.
            Err(fault) => *self = Self { looked_at: Some(at), stall: None, error: Some(fault) },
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

    /// Continues the current stall with the `open` transactions. Begins a new stall if
    /// `restart_lsn` has moved, or no suspect is left.
    fn record(&mut self, open: Vec<OpenTransaction>, reading: SlotReading) {
        self.looked_at = Some(reading.at);
        self.error = None;

        if let Some(stall) = &mut self.stall
            && stall.first.restart_lsn == reading.restart_lsn
        {
            stall.update(&open, reading);
            if !stall.suspects.is_empty() {
                return;
            }
        }
        self.stall = Some(Stall::new(open, reading));
    }

    /// Describes the transaction that holds back the slot, once it has been seen to do so for
    /// `RELEASE_TIMEOUT`.
    pub(super) fn fault(&self) -> Option<Fault> {
        let stall = self.stall.as_ref()?;
        let observed = self.looked_at? - stall.first.at;
        if observed < RELEASE_TIMEOUT {
            return None;
        }

        let transaction = stall.holder()?;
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

    const WRITER: bool = true;
    const NO_LOCK: bool = false;

    /// Returns a function that records a lookup at a second, and returns the transaction that is
    /// named.
    fn observer(wal_per_second: u64) -> impl FnMut(&[(u32, bool)], u64, u64) -> Option<String> {
        let start = Instant::now();
        let mut holder = WalHolder::default();
        move |open, restart, second| {
            let open = open.iter().map(|&(xid, has_write_lock)| OpenTransaction {
                xid: Xid(xid),
                description: xid.to_string(),
                age: None,
                has_write_lock,
                remedy: Remedy::default(),
            });
            let end = Lsn(100 + wal_per_second * second);
            let at = start + Duration::from_secs(second);
            holder.record(
                open.collect(),
                SlotReading { restart_lsn: Some(Lsn(restart)), confirmed: end, end, at },
            );
            holder.fault().map(|fault| fault.to_string())
        }
    }

    #[test]
    fn writer_is_named_only_while_the_slot_stands_still() {
        let mut see = observer(0);
        let open = [(1, NO_LOCK), (2, WRITER), (3, WRITER)];
        assert_eq!([see(&open, 10, 0), see(&open, 10, 29), see(&open, 20, 31)], [None, None, None]);
        assert_eq!(see(&open, 20, 61).unwrap(), "2: has been open for at least 30s");
        assert_eq!(see(&[(1, NO_LOCK), (4, WRITER)], 20, 64), None);
    }

    #[test]
    fn writer_that_begins_soon_after_the_slot_has_stopped_is_named() {
        let mut see = observer(1);
        see(&[(1, NO_LOCK)], 10, 0);
        let named =
            [10, 30, 50, 70, 90].map(|second| see(&[(1, NO_LOCK), (2, WRITER)], 10, second));
        assert!(
            named[1..].iter().all(|fault| fault.as_ref().unwrap().starts_with("2:")),
            "{named:?}"
        );
    }

    #[test]
    fn transaction_without_a_lock_is_named_only_if_nothing_else_explains_the_stall() {
        let after_rounds = |wal_per_second, first: &[(u32, bool)], later: &[(u32, bool)]| {
            let mut see = observer(wal_per_second);
            see(first, 10, 0);
            [20, 40, 60, 80].map(|second| see(later, 10, second).is_some())
        };
        let [one, two] = [(1, NO_LOCK), (2, NO_LOCK)];
        assert_eq!(after_rounds(1, &[one], &[one, (3, WRITER)]), [false, false, false, true]);
        assert_eq!(
            after_rounds(0, &[one], &[one]),
            [false; 4],
            "an idle server does not advance a slot"
        );
        assert_eq!(after_rounds(1, &[one, two], &[one, two]), [false; 4]);
    }
}
