//! Models a node that runs one shard with the production state machines. It can stall indefinitely
//! before any step.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use tidewire_cdc::replication::progress::{CdcProgress, StreamPosition};
use tidewire_delivery::startup::{
    FencedStartup, PinPolicy, PositionEntry, PriorProgress, StartupFact, StartupStep, StreamParams,
    StreamStart,
};
use tidewire_shared::documents::spec::TopicChange;
use tidewire_shared::{Epoch, InTransaction, Lsn, PgPosition, ShardId, Xid};

use super::source::History;

pub(crate) const NOW: Duration = Duration::ZERO;

/// A position that can be hashed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HashablePosition(pub PgPosition);

impl Hash for HashablePosition {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.0.timeline, self.0.lsn).hash(state);
        self.0.inside.map(|inside| (inside.final_lsn, inside.xid, inside.sequence)).hash(state);
    }
}

/// The node's next step.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum NextStep {
    InitProducer,
    FindEnd,
    ReadTo(usize),
    Confirm,
    FindStart,
    Claim(PositionEntry<PgPosition>),
    TakeSource,
    Verify(HashablePosition),
    Stream(Box<Stream>),
}

/// One owner of the shard on a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Run {
    pub(crate) epoch: u64,
    pub(crate) startup: FencedStartup<PgPosition>,
    /// Whether this owner's producer has not been fenced.
    pub(crate) current: bool,
    pub(crate) next_step: NextStep,
}

impl Run {
    pub(crate) fn begin(epoch: u64) -> Self {
        let policy = PinPolicy::Keyed(TopicChange::Stop);
        let (startup, _) = FencedStartup::begin(
            shard(),
            Epoch(epoch),
            PriorProgress::Nothing,
            policy,
            String::new(),
        );
        Self { epoch, startup, current: false, next_step: NextStep::InitProducer }
    }

    /// Passes `fact` to the startup state machine and immediately completes steps that affect no
    /// shared state. Returns `None` if the run stops.
    pub(crate) fn advance(
        mut self,
        fact: StartupFact<PgPosition>,
        history: History,
    ) -> Option<Self> {
        let mut fact = fact;
        loop {
            self.next_step = match self.startup.step(fact) {
                StartupStep::InitProducer => NextStep::InitProducer,
                StartupStep::ReadPositions { .. } => NextStep::FindEnd,
                StartupStep::ConfirmOwnership => NextStep::Confirm,
                StartupStep::FindStart => NextStep::FindStart,
                StartupStep::CommitClaim(entry) => NextStep::Claim(entry),
                StartupStep::TakeSource => NextStep::TakeSource,
                StartupStep::VerifySource(position) => NextStep::Verify(HashablePosition(position)),
                StartupStep::Stream(start) => {
                    NextStep::Stream(Box::new(Stream::new(&start, history)?))
                }
                StartupStep::Stop(_) => return None,
                StartupStep::VerifyTopics(_) => {
                    fact = StartupFact::TopicsFetched(Vec::new());
                    continue;
                }
                StartupStep::PrepareSource => {
                    fact = StartupFact::SourcePrepared;
                    continue;
                }
            };
            return Some(self);
        }
    }

    /// Fences this run's producer and discards its uncommitted progress.
    pub(crate) fn fence(&mut self) {
        self.current = false;
        let epoch = self.epoch;
        if let Some(stream) = self.stream_mut()
            && let Some(rewound) = stream.rewound(epoch)
        {
            *stream = rewound;
        }
    }

    pub(crate) fn stream(&self) -> Option<&Stream> {
        match &self.next_step {
            NextStep::Stream(stream) => Some(stream),
            _ => None,
        }
    }

    pub(crate) fn stream_mut(&mut self) -> Option<&mut Stream> {
        match &mut self.next_step {
            NextStep::Stream(stream) => Some(stream),
            _ => None,
        }
    }
}

pub(crate) fn shard() -> ShardId {
    ShardId { task: "t".parse().expect("id"), index: 0 }
}

/// A replication session and its Kafka transaction. The source may have failed over since the
/// session was opened.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Stream {
    pub(crate) progress: CdcProgress,
    pub(crate) history: History,
    /// Transaction that is being received, and its next row.
    pub(crate) at: (usize, u64),
    /// Whether rows were produced in the open Kafka transaction.
    pub(crate) produced: bool,
    /// Whether the position record was also produced.
    pub(crate) sealed: bool,
}

impl Stream {
    fn new(start: &StreamStart<PgPosition>, history: History) -> Option<Self> {
        Self::from(&start.claim, start.params, history)
    }

    /// Models `START_REPLICATION`, skipping the durable rows of a partly delivered transaction.
    pub(crate) fn from(
        claim: &PositionEntry<PgPosition>,
        params: StreamParams,
        history: History,
    ) -> Option<Self> {
        let progress = CdcProgress::resume(claim, params, Lsn::ZERO, NOW).ok()?;
        let next = history.txns().iter().position(|txn| txn.end_lsn > params.from);
        let next = next.unwrap_or_else(|| history.txns().len());
        let mut row = 1;
        if let (Some(inside), Some(txn)) = (claim.position.inside, history.txns().get(next)) {
            // Like the decoder, resume only inside the same transaction.
            if (inside.final_lsn, inside.xid) != (txn.final_lsn, Xid(txn.xid)) {
                return None;
            }
            row = inside.sequence + 1;
        }
        Some(Self { progress, history, at: (next, row), produced: false, sealed: false })
    }

    /// Returns the next row and its stream position.
    pub(crate) fn peek(&self) -> Option<((u32, u64), StreamPosition)> {
        let txn = self.history.txns().get(self.at.0)?;
        let row = self.at.1;
        let reached = if row == txn.rows {
            StreamPosition::End(txn.end_lsn)
        } else {
            StreamPosition::Inside(InTransaction {
                final_lsn: txn.final_lsn,
                xid: Xid(txn.xid),
                sequence: row,
            })
        };
        Some(((txn.xid, row), reached))
    }

    pub(crate) fn advance(&mut self, reached: StreamPosition) {
        self.at = match reached {
            StreamPosition::End(_) => (self.at.0 + 1, 1),
            StreamPosition::Inside(_) => (self.at.0, self.at.1 + 1),
        };
        self.produced = true;
    }

    /// Restarts the session from its durable position, with the same producer.
    pub(crate) fn rewound(&self, epoch: u64) -> Option<Self> {
        let position = self.progress.durable().position().clone();
        let entry = PositionEntry {
            serial: self.progress.serial(),
            epoch: Epoch(epoch),
            claim: false,
            topics: Vec::new(),
            position,
        };
        let PgPosition { lsn: from, timeline, fingerprint, .. } = entry.position;
        Self::from(&entry, StreamParams { from, timeline, fingerprint }, self.history)
    }
}
