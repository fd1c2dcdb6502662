//! Decides whether a PostgreSQL snapshot sees a committed transaction.

use tidewire_shared::Xid;

/// The transactions that a snapshot is known to see.
///
/// IDs have the 32 bits that the stream carries. The server keeps all IDs in use within 2³¹ of each
/// other, so they still compare correctly across a wraparound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Visibility {
    xmax: Xid,
    /// Transactions before `xmax` that were still running, sorted.
    running: Vec<Xid>,
    is_lower_bound: bool,
}

impl Visibility {
    /// Parses a result of `txid_current_snapshot()` from a read-only transaction on a primary.
    ///
    /// Returns `None` unless the text follows PostgreSQL's rules: it is `xmin:xmax:xip,…`, and
    /// lists the running transactions before `xmax` in ascending order, beginning with `xmin`.
    /// PolarDB breaks these rules, because it prints a commit sequence number in place of the list.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (xmin, rest) = text.split_once(':')?;
        let (xmax, running) = rest.split_once(':')?;
        let xmin: u64 = xmin.parse().ok()?;
        let ids = running.split_terminator(',').chain([xmax]);
        let ids: Vec<u64> = ids.map(|id| id.parse().ok()).collect::<Option<_>>()?;
        if xmin == 0 || ids.first() != Some(&xmin) || !ids.is_sorted_by(|a, b| a < b) {
            return None;
        }

        let mut running: Vec<Xid> = ids.into_iter().map(without_epoch).collect::<Option<_>>()?;
        let xmax = running.pop()?;
        running.sort_unstable();
        Some(Self { xmax, running, is_lower_bound: false })
    }

    /// Returns what every later snapshot sees. `next` is the first unassigned ID, and `running` has
    /// the transactions that were found running after `next` was read.
    #[must_use]
    pub fn lower_bound(next: Xid, mut running: Vec<Xid>) -> Self {
        running.sort_unstable();

        // As in PostgreSQL's snapshots, the transaction before `xmax` has ended.
        let mut xmax = next;
        while let Ok(index) = running.binary_search(&Xid(xmax.0.wrapping_sub(1))) {
            xmax = running[index];
        }

        running.retain(|xid| xid.precedes(xmax));
        Self { xmax, running, is_lower_bound: true }
    }

    /// Whether the snapshot may also see transactions for which [`Self::sees`] is false.
    #[must_use]
    pub fn is_lower_bound(&self) -> bool {
        self.is_lower_bound
    }

    /// Whether transaction `xid` is known to have ended before the snapshot was taken.
    #[must_use]
    pub fn sees(&self, xid: Xid) -> bool {
        xid.precedes(self.xmax) && self.running.binary_search(&xid).is_err()
    }

    /// Returns what both snapshots see.
    #[must_use]
    pub(crate) fn intersection(mut self, other: &Self) -> Self {
        if other.xmax.precedes(self.xmax) {
            self.xmax = other.xmax;
        }
        self.running.extend(&other.running);
        self.running.sort_unstable();
        self.running.dedup();
        self.is_lower_bound |= other.is_lower_bound;
        self
    }

    /// A transaction ID that follows all those that the snapshot is known to see.
    pub(crate) fn xmax(&self) -> Xid {
        self.xmax
    }
}

/// Returns the low 32 bits of a 64-bit transaction ID.
fn without_epoch(id: u64) -> Option<Xid> {
    u32::try_from(id % (1 << 32)).ok().map(Xid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sees_ended_transactions_before_xmax() {
        let snapshot = Visibility::parse("100:105:100,103").expect("valid");
        let seen: Vec<u32> = (99..107).filter(|xid| snapshot.sees(Xid(*xid))).collect();
        assert_eq!(seen, [99, 101, 102, 104]);
        assert!(Visibility::parse("7:7:").expect("none running").sees(Xid(6)));
    }

    #[test]
    fn text_that_breaks_the_rules_of_postgresql_is_refused() {
        let with_sequence_number = ["573:575:0,8", "573:575:0,574", "575:575:0,8", "573:575:8"];
        let without_xmin = ["573:575:", "573:575:574"];
        let out_of_order = ["575:573:", "573:575:573,575", "573:579:573,576,574", "5:9:5,5"];
        let malformed = ["0:0:", "7:x:", "7:7", "7:7::8", ""];
        for text in [&with_sequence_number[..], &without_xmin, &out_of_order, &malformed].concat() {
            assert_eq!(Visibility::parse(text), None, "{text}");
        }
    }

    #[test]
    fn lower_bound_sees_only_assigned_transactions_that_are_not_running() {
        let bound = Visibility::lower_bound(Xid(106), [107, 105, 101, 104].map(Xid).into());
        let seen: Vec<u32> = (100..109).filter(|xid| bound.sees(Xid(*xid))).collect();
        assert_eq!((seen, bound.xmax()), (vec![100, 102, 103], Xid(104)));
        assert!(Visibility::parse("7:7:").unwrap().intersection(&bound).is_lower_bound());
    }

    #[test]
    fn streamed_ids_compare_across_an_epoch_boundary() {
        let epoch = 5_u64 << 32;
        let text = format!("{0}:{1}:{0}", epoch - 2, epoch + 4);
        let snapshot = Visibility::parse(&text).expect("valid");
        assert!(snapshot.sees(Xid(u32::MAX)) && snapshot.sees(Xid(3)));
        assert!(!snapshot.sees(Xid(u32::MAX - 1)) && !snapshot.sees(Xid(4)));
    }
}
