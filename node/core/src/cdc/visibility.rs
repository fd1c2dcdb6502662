//! Decides whether a PostgreSQL snapshot sees a committed transaction.

use tidewire_shared::Xid;

/// A result of `txid_current_snapshot()`.
///
/// Its 64-bit IDs are cut to the 32 bits that the stream carries. The server keeps all IDs in use
/// within 2³¹ of each other, so they still compare correctly across a wraparound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Visibility {
    xmax: Xid,
    /// Transactions before `xmax` that were still running, sorted.
    running: Vec<Xid>,
}

impl Visibility {
    /// Parses `xmin:xmax:xip,…`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let xid = |text: &str| u32::try_from(text.parse::<u64>().ok()? % (1 << 32)).ok().map(Xid);
        let (_xmin, rest) = text.split_once(':')?;
        let (xmax, running) = rest.split_once(':')?;
        let mut running = running.split_terminator(',').map(xid).collect::<Option<Vec<_>>>()?;
        running.sort_unstable();
        Some(Self { xmax: xid(xmax)?, running })
    }

    /// Whether transaction `xid` had ended when the snapshot was taken.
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
        self
    }

    /// A transaction ID that follows all those that the snapshot sees.
    pub(crate) fn xmax(&self) -> Xid {
        self.xmax
    }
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
        assert_eq!(Visibility::parse("7:x:"), None);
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
