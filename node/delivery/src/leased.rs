//! Startup sequence for `at_least_once` delivery, which stores positions in the coordinators' Raft
//! log.
//!
//! ```text
//! ConfirmOwnership ► VerifyTopics ─┬────────────────────────────────────────────► TakeSource ►
//! VerifySource ► Stream
//!                 │  no checkpoint: └ PrepareSource ► FindStart ─┬► CommitClaim ─┘
//!                 └ topics or partitions appeared ───────────────┘
//! ```
//!
//! Producers are not fenced, so only leases prevent two owners from writing concurrently
//! (docs/development/delivery.md). The steps and facts are shared with [`crate::startup`], so that
//! one driver runs both sequences; a checkpoint replaces the claim. The first checkpoint, and any
//! that adds partitions, is stored before records are written or deleted. The next owner resumes
//! from it, and a stale owner cannot store one under its old epoch.

use tidewire_shared::{Epoch, Fault, FaultKind, ShardId};

use super::startup::{
    OwnershipCheck, PinPolicy, PositionEntry, SourcePosition, SourceVerdict, StartupFact,
    StartupStep, StartupStop, StreamStart, TopicPin, check_pins, inherit_pins,
};
use super::transaction::EndVerdict;

/// State machine for one shard startup, from `ConfirmOwnership` to `Stream`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeasedStartup<P> {
    shard: ShardId,
    epoch: Epoch,
    policy: PinPolicy,
    /// The target's bootstrap servers, for remedies.
    brokers: String,
    state: State<P>,
}

/// The step whose result the driver has not reported yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum State<P> {
    Confirming(Option<PositionEntry<P>>),
    VerifyingTopics(Option<PositionEntry<P>>),
    PreparingSource(Vec<TopicPin>),
    FindingStart(Vec<TopicPin>),
    StoringCheckpoint(PositionEntry<P>),
    TakingSource(PositionEntry<P>),
    VerifyingSource(PositionEntry<P>),
    Streaming,
    Stopped,
}

impl<P: SourcePosition> LeasedStartup<P> {
    /// Creates the state machine and returns its first step. `checkpoint` is the latest known
    /// position, or `None` on the first start.
    #[must_use]
    pub fn begin(
        shard: ShardId,
        epoch: Epoch,
        checkpoint: Option<PositionEntry<P>>,
        policy: PinPolicy,
        brokers: String,
    ) -> (Self, StartupStep<P>) {
        (
            Self { shard, epoch, policy, brokers, state: State::Confirming(checkpoint) },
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
            (State::Confirming(checkpoint), StartupFact::Ownership(answer)) => {
                confirm(checkpoint, answer)
            }
            (State::VerifyingTopics(checkpoint), StartupFact::TopicsFetched(observed)) => {
                let pins = checkpoint.as_ref().map_or(&[][..], |entry| &entry.topics);
                match (check_pins(pins, &observed, self.policy, &self.brokers), checkpoint) {
                    (Err(fault), _) => {
                        (State::Stopped, StartupStep::Stop(StartupStop::Fault(fault)))
                    }
                    (Ok(topics), None) => {
                        (State::PreparingSource(topics), StartupStep::PrepareSource)
                    }
                    (Ok(topics), Some(checkpoint)) => {
                        self.take_source(checkpoint.serial, checkpoint.position, topics)
                    }
                }
            }
            (
                State::VerifyingTopics(Some(checkpoint)),
                StartupFact::PositionAmended(observed, position),
            ) => match check_pins(&checkpoint.topics, &observed, self.policy, &self.brokers) {
                Ok(topics) => {
                    self.store_checkpoint(checkpoint.serial.saturating_add(1), position, topics)
                }
                Err(fault) => (State::Stopped, StartupStep::Stop(StartupStop::Fault(fault))),
            },
            (State::PreparingSource(topics), StartupFact::SourcePrepared) => {
                (State::FindingStart(topics), StartupStep::FindStart)
            }
            (State::FindingStart(topics), StartupFact::StartFound(position)) => {
                self.store_checkpoint(1, position, topics)
            }
            (State::FindingStart(topics), StartupFact::StartInherited(position, pins)) => {
                match inherit_pins(topics, &pins, self.policy, &self.brokers) {
                    Ok(topics) => self.store_checkpoint(1, position, topics),
                    Err(fault) => (State::Stopped, StartupStep::Stop(StartupStop::Fault(fault))),
                }
            }
            (State::StoringCheckpoint(entry), StartupFact::ClaimEnded(EndVerdict::Clean)) => {
                (State::TakingSource(entry), StartupStep::TakeSource)
            }
            (State::TakingSource(entry), StartupFact::SourceTaken) => {
                let step = StartupStep::VerifySource(entry.position.clone());
                (State::VerifyingSource(entry), step)
            }
            (State::VerifyingSource(claim), StartupFact::SourceVerified(verdict)) => {
                match verdict {
                    SourceVerdict::Stream(params) => {
                        (State::Streaming, StartupStep::Stream(StreamStart { claim, params }))
                    }
                    SourceVerdict::Stop(fault) => {
                        (State::Stopped, StartupStep::Stop(StartupStop::Fault(fault)))
                    }
                }
            }
            _ => return self.stop("received a result that does not match the current step"),
        };

        self.state = state;
        step
    }

    fn store_checkpoint(
        &self,
        serial: u64,
        position: P,
        topics: Vec<TopicPin>,
    ) -> (State<P>, StartupStep<P>) {
        let entry = PositionEntry { serial, epoch: self.epoch, claim: false, position, topics };
        (State::StoringCheckpoint(entry.clone()), StartupStep::CommitClaim(entry))
    }

    fn take_source(
        &self,
        serial: u64,
        position: P,
        topics: Vec<TopicPin>,
    ) -> (State<P>, StartupStep<P>) {
        let entry = PositionEntry { serial, epoch: self.epoch, claim: false, position, topics };
        (State::TakingSource(entry), StartupStep::TakeSource)
    }

    fn stop(&self, reason: &str) -> StartupStep<P> {
        let object = format!("shard {}", self.shard);
        let fault = Fault::new(FaultKind::Internal, object, format!("startup {reason}"));
        StartupStep::Stop(StartupStop::Fault(fault))
    }
}

/// Continues after the ownership check, which is repeated while no quorum responds.
fn confirm<P: SourcePosition>(
    checkpoint: Option<PositionEntry<P>>,
    answer: OwnershipCheck,
) -> (State<P>, StartupStep<P>) {
    match answer {
        OwnershipCheck::Current => {
            let position = checkpoint.as_ref().map(|entry| entry.position.clone());
            (State::VerifyingTopics(checkpoint), StartupStep::VerifyTopics(position))
        }
        OwnershipCheck::Superseded(epoch) => {
            (State::Stopped, StartupStep::Stop(StartupStop::NotOwner(epoch)))
        }
        OwnershipCheck::Unreachable => {
            (State::Confirming(checkpoint), StartupStep::ConfirmOwnership)
        }
    }
}

#[cfg(test)]
mod tests {
    use tidewire_samples::position;
    use tidewire_shared::PgPosition;

    use super::*;
    use crate::startup::tests::{BROKERS, PARAMS, STOP, shard};

    fn entry(serial: u64) -> PositionEntry<PgPosition> {
        let position = position(100);
        PositionEntry { serial, epoch: Epoch(1), claim: false, position, topics: Vec::new() }
    }

    fn run_steps(
        start: &mut LeasedStartup<PgPosition>,
        facts: Vec<StartupFact<PgPosition>>,
    ) -> Vec<StartupStep<PgPosition>> {
        facts.into_iter().map(|fact| start.step(fact)).collect()
    }

    fn source_verified() -> StartupFact<PgPosition> {
        StartupFact::SourceVerified(SourceVerdict::Stream(PARAMS))
    }

    #[test]
    fn resume_from_checkpoint_skips_source_preparation() {
        let (mut start, first) =
            LeasedStartup::begin(shard(), Epoch(2), Some(entry(9)), STOP, BROKERS.into());
        assert_eq!(first, StartupStep::ConfirmOwnership);
        let current = StartupFact::Ownership(OwnershipCheck::Current);
        let facts = vec![
            current,
            StartupFact::TopicsFetched(Vec::new()),
            StartupFact::SourceTaken,
            source_verified(),
        ];
        let steps = run_steps(&mut start, facts);
        let claim = PositionEntry { epoch: Epoch(2), ..entry(9) };
        assert_eq!(
            steps,
            [
                StartupStep::VerifyTopics(Some(position(100))),
                StartupStep::TakeSource,
                StartupStep::VerifySource(position(100)),
                StartupStep::Stream(StreamStart { claim, params: PARAMS }),
            ]
        );
    }

    #[test]
    fn first_start_prepares_source_and_stores_a_checkpoint() {
        let (mut start, _) = LeasedStartup::begin(shard(), Epoch(1), None, STOP, BROKERS.into());
        let facts = vec![
            StartupFact::Ownership(OwnershipCheck::Unreachable),
            StartupFact::Ownership(OwnershipCheck::Current),
            StartupFact::TopicsFetched(Vec::new()),
            StartupFact::SourcePrepared,
            StartupFact::StartFound(position(100)),
        ];
        let steps = run_steps(&mut start, facts);
        let expected = [
            StartupStep::ConfirmOwnership,
            StartupStep::VerifyTopics(None),
            StartupStep::PrepareSource,
            StartupStep::FindStart,
            StartupStep::CommitClaim(PositionEntry { epoch: Epoch(1), ..entry(1) }),
        ];
        assert_eq!(steps, expected);
        assert_eq!(start.step(StartupFact::ClaimEnded(EndVerdict::Clean)), StartupStep::TakeSource);
    }

    #[test]
    fn new_partition_offsets_are_stored_before_writing() {
        let (mut start, _) =
            LeasedStartup::begin(shard(), Epoch(2), Some(entry(9)), STOP, BROKERS.into());
        let _topics = start.step(StartupFact::Ownership(OwnershipCheck::Current));
        let step = start.step(StartupFact::PositionAmended(Vec::new(), position(120)));
        let stored = PositionEntry { epoch: Epoch(2), position: position(120), ..entry(10) };
        assert_eq!(step, StartupStep::CommitClaim(stored));
        assert_eq!(start.step(StartupFact::ClaimEnded(EndVerdict::Clean)), StartupStep::TakeSource);
        assert_eq!(start.step(StartupFact::SourceTaken), StartupStep::VerifySource(position(120)));
    }

    #[test]
    fn ownership_is_confirmed_before_any_other_step() {
        let (mut start, _) =
            LeasedStartup::begin(shard(), Epoch(1), Some(entry(3)), STOP, BROKERS.into());
        let step = start.step(StartupFact::Ownership(OwnershipCheck::Superseded(Epoch(4))));
        assert_eq!(step, StartupStep::Stop(StartupStop::NotOwner(Epoch(4))));
        assert!(matches!(
            start.step(StartupFact::SourceTaken),
            StartupStep::Stop(StartupStop::Fault(_))
        ));
    }
}
