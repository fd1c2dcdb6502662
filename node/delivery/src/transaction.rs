//! Decides whether a producer is safe to reuse after a Kafka transaction ends.
//!
//! librdkafka retries EndTxn after a transport error or timeout and reports success. The delayed
//! original request can then end the producer's *next* transaction: a late commit exposes
//! uncommitted records, and a late abort drops data whose position is then committed. Only a new
//! producer epoch (InitProducerId) invalidates delayed requests, so the producer is replaced
//! whenever one may still be in flight (docs/development/delivery.md).

/// How a transaction was ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EndKind {
    /// `commit_transaction`.
    Commit,
    /// `abort_transaction`.
    Abort,
}

/// The result of the commit or abort call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CallOutcome {
    /// Success.
    Success,
    /// Retriable `_TIMED_OUT`: the outcome is unknown. The caller may repeat the same commit or
    /// abort before it calls [`TransactionEnd::verdict`]. librdkafka rejects any other call on the
    /// producer.
    TimedOut,
    /// Any other error.
    Failed,
}

/// The end of one transaction, as the producer saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TransactionEnd {
    /// Commit or abort.
    pub kind: EndKind,
    /// What the call returned.
    pub outcome: CallOutcome,
    /// Number of EndTxn requests sent on any connection since the transaction began, counted by the
    /// `on_request_sent` interceptor.
    pub end_requests: u32,
    /// Whether a record was handed to the producer in this transaction.
    pub produced: bool,
}

/// Whether the producer can be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EndVerdict {
    /// No request from this transaction is still in flight, so the next one can begin.
    Clean,
    /// Replace the producer and read the position again ([`crate::startup`]).
    DropProducer,
}

impl TransactionEnd {
    /// Decides whether the transaction ended cleanly.
    ///
    /// A clean end is a successful commit with exactly one EndTxn request, or none if nothing was
    /// produced. An abort always replaces the producer, because aborts are rare and usually have a
    /// serious cause.
    #[must_use]
    pub fn verdict(self) -> EndVerdict {
        let expected = u32::from(self.produced);
        let clean = self.kind == EndKind::Commit
            && self.outcome == CallOutcome::Success
            && self.end_requests == expected;
        if clean { EndVerdict::Clean } else { EndVerdict::DropProducer }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_commit_with_its_one_request_is_clean() {
        for kind in [EndKind::Commit, EndKind::Abort] {
            for outcome in [CallOutcome::Success, CallOutcome::TimedOut, CallOutcome::Failed] {
                for end_requests in 0..4 {
                    for produced in [false, true] {
                        let end = TransactionEnd { kind, outcome, end_requests, produced };
                        let clean = matches!(
                            (kind, outcome, end_requests, produced),
                            (EndKind::Commit, CallOutcome::Success, 1, true)
                                | (EndKind::Commit, CallOutcome::Success, 0, false)
                        );
                        assert_eq!(end.verdict() == EndVerdict::Clean, clean, "{end:?}");
                    }
                }
            }
        }
    }
}
