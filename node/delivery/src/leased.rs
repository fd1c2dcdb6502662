//! Startup sequence for `at_least_once` delivery, which stores positions in the coordinators' Raft
//! log.
//!
//! ```text
//! ConfirmOwnership ► VerifyTopics ─┬────────────────────────────────────────────► TakeSource ► VerifySource ► Stream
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
    Fact, Ownership, PinPolicy, PositionEntry, SourcePosition, Start, Step, Stop, TopicPin,
    Verdict, check_pins, inherit_pins,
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
    ) -> (Self, Step<P>) {
        (
            Self { shard, epoch, policy, brokers, state: State::Confirming(checkpoint) },
            Step::ConfirmOwnership,
        )
    }

    /// Consumes the result of the previous step and returns the next step.
    #[must_use = "the step must be executed"]
    pub fn step(&mut self, fact: Fact<P>) -> Step<P> {
        let (state, step) = match (std::mem::replace(&mut self.state, State::Stopped), fact) {
            (State::Stopped, _) => return self.stop("was already stopped"),
            (_, Fact::Failed(fault)) => (State::Stopped, Step::Stop(Stop::Fault(fault))),
            (State::Confirming(checkpoint), Fact::Ownership(answer)) => confirm(checkpoint, answer),
            (State::VerifyingTopics(checkpoint), Fact::TopicsFetched(observed)) => {
                let pins = checkpoint.as_ref().map_or(&[][..], |entry| &entry.topics);
                match (check_pins(pins, &observed, self.policy, &self.brokers), checkpoint) {
                    (Err(fault), _) => (State::Stopped, Step::Stop(Stop::Fault(fault))),
                    (Ok(topics), None) => (State::PreparingSource(topics), Step::PrepareSource),
                    (Ok(topics), Some(checkpoint)) => {
                        self.take_source(checkpoint.serial, checkpoint.position, topics)
                    }
                }
            }
            (
                State::VerifyingTopics(Some(checkpoint)),
                Fact::PositionAmended(observed, position),
            ) => match check_pins(&checkpoint.topics, &observed, self.policy, &self.brokers) {
                Ok(topics) => {
                    self.store_checkpoint(checkpoint.serial.saturating_add(1), position, topics)
                }
                Err(fault) => (State::Stopped, Step::Stop(Stop::Fault(fault))),
            },
            (State::PreparingSource(topics), Fact::SourcePrepared) => {
                (State::FindingStart(topics), Step::FindStart)
            }
            (State::FindingStart(topics), Fact::StartFound(position)) => {
                self.store_checkpoint(1, position, topics)
            }
            (State::FindingStart(topics), Fact::StartInherited(position, pins)) => {
                match inherit_pins(topics, &pins, self.policy, &self.brokers) {
                    Ok(topics) => self.store_checkpoint(1, position, topics),
                    Err(fault) => (State::Stopped, Step::Stop(Stop::Fault(fault))),
                }
            }
            (State::StoringCheckpoint(entry), Fact::ClaimEnded(EndVerdict::Clean)) => {
                (State::TakingSource(entry), Step::TakeSource)
            }
            (State::TakingSource(entry), Fact::SourceTaken) => {
                let step = Step::VerifySource(entry.position.clone());
                (State::VerifyingSource(entry), step)
            }
            (State::VerifyingSource(claim), Fact::SourceVerified(verdict)) => match verdict {
                Verdict::Stream(params) => {
                    (State::Streaming, Step::Stream(Start { claim, params }))
                }
                Verdict::Stop(fault) => (State::Stopped, Step::Stop(Stop::Fault(fault))),
            },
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
    ) -> (State<P>, Step<P>) {
        let entry = PositionEntry { serial, epoch: self.epoch, claim: false, position, topics };
        (State::StoringCheckpoint(entry.clone()), Step::CommitClaim(entry))
    }

    fn take_source(&self, serial: u64, position: P, topics: Vec<TopicPin>) -> (State<P>, Step<P>) {
        let entry = PositionEntry { serial, epoch: self.epoch, claim: false, position, topics };
        (State::TakingSource(entry), Step::TakeSource)
    }

    fn stop(&self, reason: &str) -> Step<P> {
        let object = format!("shard {}", self.shard);
        let fault = Fault::new(FaultKind::Internal, object, format!("startup {reason}"));
        Step::Stop(Stop::Fault(fault))
    }
}

fn confirm<P: SourcePosition>(
    checkpoint: Option<PositionEntry<P>>,
    answer: Ownership,
) -> (State<P>, Step<P>) {
    match answer {
        Ownership::Current => {
            let position = checkpoint.as_ref().map(|entry| entry.position.clone());
            (State::VerifyingTopics(checkpoint), Step::VerifyTopics(position))
        }
        Ownership::Superseded(epoch) => (State::Stopped, Step::Stop(Stop::NotOwner(epoch))),
        Ownership::Unreachable => (State::Confirming(checkpoint), Step::ConfirmOwnership),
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
        facts: Vec<Fact<PgPosition>>,
    ) -> Vec<Step<PgPosition>> {
        facts.into_iter().map(|fact| start.step(fact)).collect()
    }

    fn source_verified() -> Fact<PgPosition> {
        Fact::SourceVerified(Verdict::Stream(PARAMS))
    }

    #[test]
    fn resume_from_checkpoint_skips_source_preparation() {
        let (mut start, first) =
            LeasedStartup::begin(shard(), Epoch(2), Some(entry(9)), STOP, BROKERS.into());
        assert_eq!(first, Step::ConfirmOwnership);
        let current = Fact::Ownership(Ownership::Current);
        let facts =
            vec![current, Fact::TopicsFetched(Vec::new()), Fact::SourceTaken, source_verified()];
        let steps = run_steps(&mut start, facts);
        let claim = PositionEntry { epoch: Epoch(2), ..entry(9) };
        assert_eq!(
            steps,
            [
                Step::VerifyTopics(Some(position(100))),
                Step::TakeSource,
                Step::VerifySource(position(100)),
                Step::Stream(Start { claim, params: PARAMS }),
            ]
        );
    }

    #[test]
    fn first_start_prepares_source_and_stores_a_checkpoint() {
        let (mut start, _) = LeasedStartup::begin(shard(), Epoch(1), None, STOP, BROKERS.into());
        let facts = vec![
            Fact::Ownership(Ownership::Unreachable),
            Fact::Ownership(Ownership::Current),
            Fact::TopicsFetched(Vec::new()),
            Fact::SourcePrepared,
            Fact::StartFound(position(100)),
        ];
        let steps = run_steps(&mut start, facts);
        let expected = [
            Step::ConfirmOwnership,
            Step::VerifyTopics(None),
            Step::PrepareSource,
            Step::FindStart,
            Step::CommitClaim(PositionEntry { epoch: Epoch(1), ..entry(1) }),
        ];
        assert_eq!(steps, expected);
        assert_eq!(start.step(Fact::ClaimEnded(EndVerdict::Clean)), Step::TakeSource);
    }

    #[test]
    fn new_partition_offsets_are_stored_before_writing() {
        let (mut start, _) =
            LeasedStartup::begin(shard(), Epoch(2), Some(entry(9)), STOP, BROKERS.into());
        let _topics = start.step(Fact::Ownership(Ownership::Current));
        let step = start.step(Fact::PositionAmended(Vec::new(), position(120)));
        let stored = PositionEntry { epoch: Epoch(2), position: position(120), ..entry(10) };
        assert_eq!(step, Step::CommitClaim(stored));
        assert_eq!(start.step(Fact::ClaimEnded(EndVerdict::Clean)), Step::TakeSource);
        assert_eq!(start.step(Fact::SourceTaken), Step::VerifySource(position(120)));
    }

    #[test]
    fn ownership_is_confirmed_before_any_other_step() {
        let (mut start, _) =
            LeasedStartup::begin(shard(), Epoch(1), Some(entry(3)), STOP, BROKERS.into());
        let step = start.step(Fact::Ownership(Ownership::Superseded(Epoch(4))));
        assert_eq!(step, Step::Stop(Stop::NotOwner(Epoch(4))));
        assert!(matches!(start.step(Fact::SourceTaken), Step::Stop(Stop::Fault(_))));
    }
}
