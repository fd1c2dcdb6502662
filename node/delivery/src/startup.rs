//! The exactly-once startup sequence, which a shard's new owner runs before it produces any output.
//!
//! ```text
//! InitProducer ► ReadPositions ► ConfirmOwnership ► VerifyTopics ─┬──────────────► CommitClaim ►
//! TakeSource
//!      ▲              │ higher epoch: Stop     first start only:  └ PrepareSource ► FindStart ┘  │
//!      └ ConfirmOwnership ◄── claim or any later transaction not ended cleanly ◄── Stream ◄ VerifySource
//! ```
//!
//! A claim is a position record without output that announces the new owner's epoch. A previous
//! owner that has already confirmed its ownership is fenced by the new owner's InitProducerId. One
//! that initializes its producer late fences the new owner instead, but then reads the claim's
//! higher epoch and stops, while the new owner restarts the sequence
//! (docs/development/delivery.md).
//!
//! A restart that reaches no coordinator can continue with the producer of the previous attempt.
//! It runs `ReadPositions ► CommitClaim ► VerifyTopics`, and the commit replaces
//! `ConfirmOwnership`: it succeeds only if no other owner has sent InitProducerId.

mod entry;
mod missing;
mod pins;
mod source;

pub use entry::PositionEntry;
pub use missing::{lost_positions_remedy, missing_record};
pub use pins::{PinPolicy, TopicDifference, TopicPin, accepted_changes, check_pins, inherit_pins};
pub use source::{SourcePartition, SourcePosition, StreamParams};
use tidewire_shared::{Epoch, Fault, FaultKind, PositionHint, ShardId};

use super::transaction::EndVerdict;
use crate::facts::TopicFacts;

/// What the coordinators have recorded about a shard's earlier runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PriorProgress {
    /// No run is recorded, so this may be the first start.
    Nothing,
    /// The shard has streamed before, so a position record must exist.
    Started,
    /// A position record with at least this serial must exist.
    Position(PositionHint),
}

/// The next action for the startup driver, which performs the I/O.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartupStep<P: SourcePosition> {
    /// Replace any existing producer with a new one that uses the shard's `transactional.id`, and
    /// initialize transactions. This fences all previous owners and ends their open transactions.
    InitProducer,
    /// Fetch the `read_uncommitted` end offset of the shard's partition in the positions topic,
    /// then consume up to it with `read_committed`. The last stable offset is not enough, because
    /// another producer's open transaction can hold it below the shard's latest record.
    ReadPositions {
        /// The offset to start at, if the topic ID matches. Otherwise read from the beginning.
        hint: Option<PositionHint>,
    },
    /// Ask the coordinators, with a linearizable read, whether this epoch is current.
    ConfirmOwnership,
    /// Fetch the metadata of all target topics. Carries the shard's position, except on the first
    /// start. A copy task also creates missing target topics and assigns offsets to new partitions
    /// (`tidewire_copy::NewPartitions`).
    VerifyTopics(Option<P>),
    /// First start only: create the required source objects. For PostgreSQL, this is the
    /// publication, unless an existing one is configured.
    PrepareSource,
    /// First start only: determine the start position. For PostgreSQL, create or find the slot and
    /// check its position (`tidewire_cdc::replication::reconnect::first_position`). For Kafka,
    /// fence the predecessor shards and read their positions
    /// (`tidewire_copy::PredecessorPositions`), then resolve `start` for the remaining partitions.
    FindStart,
    /// Commit this record in its own transaction and check that it ended cleanly. Without fencing
    /// ([`crate::leased`]), wait until the coordinators have stored it.
    CommitClaim(PositionEntry<P>),
    /// Acquire exclusive use of the source. For PostgreSQL, terminate sessions of older owners
    /// (`SessionOwner::classify_holder`) until the slot is free. Kafka needs no action.
    TakeSource,
    /// Verify that the source can resume from this position
    /// (`tidewire_cdc::replication::reconnect`).
    VerifySource(P),
    /// Start replication and produce.
    Stream(StreamStart<P>),
    /// Release the shard without further changes.
    Stop(StartupStop),
}

/// The result of a successful startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamStart<P: SourcePosition> {
    /// The claim that this owner committed. The next position record uses the following serial.
    pub claim: PositionEntry<P>,
    /// Parameters for opening the source stream.
    pub params: P::StreamParams,
}

/// The reason why a startup ended without streaming.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartupStop {
    /// The positions topic contains a higher epoch, so this owner is a zombie. The node must report
    /// it (`seen_epoch`): coordinators that do not know the epoch were restored from a backup and
    /// will assign a higher one.
    HigherEpoch(Epoch),
    /// The coordinators have reassigned the shard under this epoch.
    NotOwner(Epoch),
    /// A step failed. The error's kind determines whether to retry.
    Fault(Fault),
}

/// The result of a [`StartupStep`], reported by the startup driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartupFact<P: SourcePosition> {
    /// `init_transactions` returned success.
    ProducerInitialised,
    /// The shard's latest committed record below the fetched end offset, if any.
    PositionsRead(Option<PositionEntry<P>>),
    /// The coordinators' response to the ownership check.
    Ownership(OwnershipCheck),
    /// No quorum responded to the ownership check of a restart, but the driver has an earlier
    /// producer. That producer has passed the check after its InitProducerId, and all of its
    /// transactions have ended cleanly.
    ProducerReused,
    /// Metadata of the target topics, with `None` for a topic that does not exist.
    TopicsFetched(Vec<(String, Option<TopicFacts>)>),
    /// Metadata of the target topics, and the position extended with new source partitions or moved
    /// to an upgraded server. Not valid on a first start.
    PositionAmended(Vec<(String, Option<TopicFacts>)>, P),
    /// The required source objects exist.
    SourcePrepared,
    /// The position for a first start.
    StartFound(P),
    /// The position and topic pins inherited from predecessor shards. A topic may have several
    /// pins.
    StartInherited(P, Vec<TopicPin>),
    /// How the claim's transaction ended.
    ClaimEnded(EndVerdict),
    /// No other session is streaming from the source for this shard.
    SourceTaken,
    /// The result of source verification.
    SourceVerified(SourceVerdict<P::StreamParams>),
    /// The producer is unusable: it was fenced, it failed, or a transaction did not end cleanly.
    /// Valid in any state.
    ProducerLost,
    /// The step failed. Valid in any state.
    Failed(Fault),
}

/// The result of asking the coordinators whether an epoch is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OwnershipCheck {
    /// A linearizable read confirmed the epoch.
    Current,
    /// The shard has been reassigned under this epoch.
    Superseded(Epoch),
    /// No quorum responded. Wait and retry.
    Unreachable,
}

/// State machine for one shard startup, from `InitProducer` to `Stream`. Restarts if the producer
/// is lost.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FencedStartup<P> {
    shard: ShardId,
    epoch: Epoch,
    prior: PriorProgress,
    policy: PinPolicy,
    /// The target's bootstrap servers, for remedies.
    brokers: String,
    state: State<P>,
}

/// The step whose result the driver has not reported yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum State<P> {
    /// Confirming ownership before initializing another producer, so that a zombie cannot fence the
    /// current owner.
    Reentering,
    Initialising,
    Reading,
    /// Reading the positions for a reused producer.
    Rereading,
    /// Committing the claim that shows that a reused producer has not been fenced.
    Reclaiming(PositionEntry<P>),
    Confirming(Option<PositionEntry<P>>),
    VerifyingTopics(Option<PositionEntry<P>>),
    PreparingSource(Vec<TopicPin>),
    FindingStart(Vec<TopicPin>),
    Claiming(PositionEntry<P>),
    TakingSource(PositionEntry<P>),
    VerifyingSource(PositionEntry<P>),
    Streaming,
    Stopped,
}

impl<P: SourcePosition> FencedStartup<P> {
    /// Creates the state machine for a new assignment and returns its first step.
    #[must_use]
    pub fn begin(
        shard: ShardId,
        epoch: Epoch,
        prior: PriorProgress,
        policy: PinPolicy,
        brokers: String,
    ) -> (Self, StartupStep<P>) {
        (
            Self { shard, epoch, prior, policy, brokers, state: State::Initialising },
            StartupStep::InitProducer,
        )
    }

    /// Restarts under the same epoch after a failed startup or a broken stream. The shard may have
    /// been reassigned, so ownership is confirmed before any producer is fenced.
    #[must_use]
    pub fn retry(
        shard: ShardId,
        epoch: Epoch,
        prior: PriorProgress,
        policy: PinPolicy,
        brokers: String,
    ) -> (Self, StartupStep<P>) {
        (
            Self { shard, epoch, prior, policy, brokers, state: State::Reentering },
            StartupStep::ConfirmOwnership,
        )
    }

    /// Consumes the result of the previous step and returns the next step.
    #[must_use = "the step must be executed"]
    pub fn step(&mut self, fact: StartupFact<P>) -> StartupStep<P> {
        let (state, step) = match (std::mem::replace(&mut self.state, State::Stopped), fact) {
            (State::Stopped, _) => return self.stop("was already stopped"),
            (_, StartupFact::Failed(fault)) => {
                (State::Stopped, StartupStep::Stop(StartupStop::Fault(fault)))
            }
            (_, StartupFact::ProducerLost) => (State::Reentering, StartupStep::ConfirmOwnership),
            (State::Reentering, StartupFact::Ownership(answer)) => self.reenter(answer),
            (State::Reentering, StartupFact::ProducerReused) => {
                (State::Rereading, StartupStep::ReadPositions { hint: self.hint() })
            }
            (State::Rereading, StartupFact::PositionsRead(newest)) => self.reclaim(newest),
            (State::Reclaiming(entry), StartupFact::ClaimEnded(EndVerdict::Clean)) => {
                confirm(Some(entry), OwnershipCheck::Current)
            }
            (State::Initialising, StartupFact::ProducerInitialised) => {
                (State::Reading, StartupStep::ReadPositions { hint: self.hint() })
            }
            (State::Reading, StartupFact::PositionsRead(newest)) => self.check_newest(newest),
            (State::Confirming(newest), StartupFact::Ownership(answer)) => confirm(newest, answer),
            (State::VerifyingTopics(newest), StartupFact::TopicsFetched(observed)) => {
                self.check_topics(newest, &observed)
            }
            (
                State::VerifyingTopics(Some(newest)),
                StartupFact::PositionAmended(observed, position),
            ) => self.check_topics(Some(PositionEntry { position, ..newest }), &observed),
            (State::PreparingSource(topics), StartupFact::SourcePrepared) => {
                (State::FindingStart(topics), StartupStep::FindStart)
            }
            (State::FindingStart(topics), StartupFact::StartFound(position)) => {
                self.claim(0, position, topics)
            }
            (State::FindingStart(topics), StartupFact::StartInherited(position, pins)) => {
                match inherit_pins(topics, &pins, self.policy, &self.brokers) {
                    Ok(topics) => self.claim(0, position, topics),
                    Err(fault) => (State::Stopped, StartupStep::Stop(StartupStop::Fault(fault))),
                }
            }
            (State::Claiming(entry), StartupFact::ClaimEnded(EndVerdict::Clean)) => {
                (State::TakingSource(entry), StartupStep::TakeSource)
            }
            (
                State::Claiming(_) | State::Reclaiming(_),
                StartupFact::ClaimEnded(EndVerdict::DropProducer),
            ) => (State::Reentering, StartupStep::ConfirmOwnership),
            (State::TakingSource(entry), StartupFact::SourceTaken) => {
                let step = StartupStep::VerifySource(entry.position.clone());
                (State::VerifyingSource(entry), step)
            }
            (State::VerifyingSource(entry), StartupFact::SourceVerified(verdict)) => {
                stream(entry, verdict)
            }
            _ => return self.stop("received a result that does not match the current step"),
        };

        self.state = state;
        step
    }

    fn hint(&self) -> Option<PositionHint> {
        match self.prior {
            PriorProgress::Position(hint) => Some(hint),
            PriorProgress::Nothing | PriorProgress::Started => None,
        }
    }

    fn reenter(&self, answer: OwnershipCheck) -> (State<P>, StartupStep<P>) {
        match answer {
            OwnershipCheck::Current => (State::Initialising, StartupStep::InitProducer),
            OwnershipCheck::Superseded(epoch) => {
                (State::Stopped, StartupStep::Stop(StartupStop::NotOwner(epoch)))
            }
            OwnershipCheck::Unreachable => (State::Reentering, StartupStep::ConfirmOwnership),
        }
    }

    fn check_newest(&self, newest: Option<PositionEntry<P>>) -> (State<P>, StartupStep<P>) {
        match self.reason_to_stop(newest.as_ref()) {
            Some(stop) => (State::Stopped, StartupStep::Stop(stop)),
            None => (State::Confirming(newest), StartupStep::ConfirmOwnership),
        }
    }

    /// Returns why the shard must not start, given its newest position record: a later owner wrote
    /// the record, or the coordinators know of a record that is missing.
    fn reason_to_stop(&self, newest: Option<&PositionEntry<P>>) -> Option<StartupStop> {
        match newest {
            Some(entry) if entry.epoch > self.epoch => Some(StartupStop::HigherEpoch(entry.epoch)),
            _ => missing_record(&self.shard, self.prior, newest).map(StartupStop::Fault),
        }
    }

    /// Claims the unchanged position. A first start has no position, so it waits for the
    /// coordinators instead.
    fn reclaim(&self, newest: Option<PositionEntry<P>>) -> (State<P>, StartupStep<P>) {
        if let Some(stop) = self.reason_to_stop(newest.as_ref()) {
            return (State::Stopped, StartupStep::Stop(stop));
        }
        let Some(entry) = newest else { return (State::Reentering, StartupStep::ConfirmOwnership) };

        match self.claim(entry.serial, entry.position, entry.topics) {
            (State::Claiming(claim), step) => (State::Reclaiming(claim), step),
            stopped => stopped,
        }
    }

    fn check_topics(
        &self,
        newest: Option<PositionEntry<P>>,
        observed: &[(String, Option<TopicFacts>)],
    ) -> (State<P>, StartupStep<P>) {
        let pins = newest.as_ref().map_or(&[][..], |entry| &entry.topics);
        match (check_pins(pins, observed, self.policy, &self.brokers), newest) {
            (Err(fault), _) => (State::Stopped, StartupStep::Stop(StartupStop::Fault(fault))),
            (Ok(topics), None) => (State::PreparingSource(topics), StartupStep::PrepareSource),
            (Ok(topics), Some(entry)) => self.claim(entry.serial, entry.position, topics),
        }
    }

    /// Returns the step that commits a claim. `previous_serial` is that of the shard's newest
    /// position record, or 0 on the first start.
    fn claim(
        &self,
        previous_serial: u64,
        position: P,
        topics: Vec<TopicPin>,
    ) -> (State<P>, StartupStep<P>) {
        let Some(serial) = previous_serial.checked_add(1) else {
            let fault = Fault::new(
                FaultKind::TargetHistory,
                format!("positions of shard {}", self.shard),
                "the latest record has the maximum possible serial",
            )
            .remedy("another client wrote to the positions topic; restore the topic");
            return (State::Stopped, StartupStep::Stop(StartupStop::Fault(fault)));
        };
        let entry = PositionEntry { serial, epoch: self.epoch, claim: true, position, topics };
        (State::Claiming(entry.clone()), StartupStep::CommitClaim(entry))
    }

    fn stop(&self, reason: &str) -> StartupStep<P> {
        let object = format!("shard {}", self.shard);
        let fault = Fault::new(FaultKind::Internal, object, format!("startup {reason}"));
        StartupStep::Stop(StartupStop::Fault(fault))
    }
}

fn confirm<P: SourcePosition>(
    newest: Option<PositionEntry<P>>,
    answer: OwnershipCheck,
) -> (State<P>, StartupStep<P>) {
    match answer {
        OwnershipCheck::Current => {
            let position = newest.as_ref().map(|entry| entry.position.clone());
            (State::VerifyingTopics(newest), StartupStep::VerifyTopics(position))
        }
        OwnershipCheck::Superseded(epoch) => {
            (State::Stopped, StartupStep::Stop(StartupStop::NotOwner(epoch)))
        }
        OwnershipCheck::Unreachable => (State::Confirming(newest), StartupStep::ConfirmOwnership),
    }
}

fn stream<P: SourcePosition>(
    claim: PositionEntry<P>,
    verdict: SourceVerdict<P::StreamParams>,
) -> (State<P>, StartupStep<P>) {
    match verdict {
        SourceVerdict::Stream(params) => {
            (State::Streaming, StartupStep::Stream(StreamStart { claim, params }))
        }
        SourceVerdict::Stop(fault) => {
            (State::Stopped, StartupStep::Stop(StartupStop::Fault(fault)))
        }
    }
}

/// The result of source verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceVerdict<O> {
    /// Start streaming with these parameters.
    Stream(O),
    /// Stop with this error.
    Stop(Fault),
}

#[cfg(test)]
pub(crate) mod tests;
