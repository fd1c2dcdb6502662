use tidewire_samples::position;
use tidewire_shared::documents::spec::TopicChange;
use tidewire_shared::{Lsn, PgPosition, TopicId};

use super::*;

pub(crate) const BROKERS: &str = "kafka1:9092";
pub(crate) const STOP: PinPolicy = PinPolicy::Keyed(TopicChange::Stop);
pub(crate) const PARAMS: StreamParams =
    StreamParams { from: Lsn(100), timeline: 1, fingerprint: 0 };

pub(crate) fn shard() -> ShardId {
    ShardId { task: "k3v9".parse().expect("id"), index: 0 }
}

fn entry(serial: u64, epoch: u64) -> PositionEntry<PgPosition> {
    let position = position(100);
    PositionEntry { serial, epoch: Epoch(epoch), claim: false, position, topics: Vec::new() }
}

/// Runs a startup under epoch 5 until the positions have been read.
fn read(
    prior: PriorProgress,
    newest: Option<PositionEntry<PgPosition>>,
) -> (FencedStartup<PgPosition>, StartupStep<PgPosition>) {
    let (mut startup, first) = FencedStartup::begin(shard(), Epoch(5), prior, STOP, BROKERS.into());
    assert_eq!(first, StartupStep::InitProducer);
    let reading = startup.step(StartupFact::ProducerInitialised);
    assert!(matches!(reading, StartupStep::ReadPositions { .. }));
    let step = startup.step(StartupFact::PositionsRead(newest));
    (startup, step)
}

#[test]
fn first_start_claims_the_new_slots_position() {
    let (mut startup, step) = read(PriorProgress::Nothing, None);
    assert_eq!(step, StartupStep::ConfirmOwnership);
    assert_eq!(
        startup.step(StartupFact::Ownership(OwnershipCheck::Current)),
        StartupStep::VerifyTopics(None)
    );
    assert_eq!(startup.step(StartupFact::TopicsFetched(Vec::new())), StartupStep::PrepareSource);
    assert_eq!(startup.step(StartupFact::SourcePrepared), StartupStep::FindStart);
    let claim = PositionEntry { claim: true, ..entry(1, 5) };
    assert_eq!(
        startup.step(StartupFact::StartFound(position(100))),
        StartupStep::CommitClaim(claim.clone())
    );
    assert_eq!(startup.step(StartupFact::ClaimEnded(EndVerdict::Clean)), StartupStep::TakeSource);
    assert_eq!(startup.step(StartupFact::SourceTaken), StartupStep::VerifySource(position(100)));
    let verdict = SourceVerdict::Stream(PARAMS);
    let start = StreamStart { claim, params: PARAMS };
    assert_eq!(startup.step(StartupFact::SourceVerified(verdict)), StartupStep::Stream(start));
    assert_eq!(startup.state, State::Streaming);
}

#[test]
fn a_later_start_claims_the_newest_position_under_the_next_serial() {
    let (mut startup, _) = read(PriorProgress::Started, Some(entry(8, 4)));
    let _topics = startup.step(StartupFact::Ownership(OwnershipCheck::Current));
    let claim = PositionEntry { claim: true, ..entry(9, 5) };
    assert_eq!(
        startup.step(StartupFact::TopicsFetched(Vec::new())),
        StartupStep::CommitClaim(claim)
    );
}

#[test]
fn claim_includes_new_partitions() {
    let (mut startup, _) = read(PriorProgress::Started, Some(entry(8, 4)));
    let verify = startup.step(StartupFact::Ownership(OwnershipCheck::Current));
    assert_eq!(verify, StartupStep::VerifyTopics(Some(position(100))));
    let claim = PositionEntry { claim: true, position: position(120), ..entry(9, 5) };
    let step = startup.step(StartupFact::PositionAmended(Vec::new(), position(120)));
    assert_eq!(step, StartupStep::CommitClaim(claim));
}

#[test]
fn retry_confirms_ownership_before_fencing() {
    let retry = || {
        FencedStartup::<PgPosition>::retry(
            shard(),
            Epoch(5),
            PriorProgress::Nothing,
            STOP,
            BROKERS.into(),
        )
    };
    let (mut startup, first) = retry();
    assert_eq!(first, StartupStep::ConfirmOwnership);
    let unreachable = StartupFact::Ownership(OwnershipCheck::Unreachable);
    assert_eq!(startup.step(unreachable), StartupStep::ConfirmOwnership);
    assert_eq!(
        startup.step(StartupFact::Ownership(OwnershipCheck::Current)),
        StartupStep::InitProducer
    );
    let (mut zombie, _) = retry();
    let stop = zombie.step(StartupFact::Ownership(OwnershipCheck::Superseded(Epoch(6))));
    assert_eq!(stop, StartupStep::Stop(StartupStop::NotOwner(Epoch(6))));
}

#[test]
fn a_higher_epoch_in_the_target_stops_the_zombie() {
    let (_, step) = read(PriorProgress::Nothing, Some(entry(8, 6)));
    assert_eq!(step, StartupStep::Stop(StartupStop::HigherEpoch(Epoch(6))));
}

#[test]
fn record_known_to_the_coordinators_must_exist() {
    let hint = PositionHint { topic_id: TopicId(1, 2), partition: 3, offset: 40, serial: 8 };
    let at = PriorProgress::Position(hint);
    for (prior, newest) in [(PriorProgress::Started, None), (at, None), (at, Some(entry(7, 4)))] {
        let (_, step) = read(prior, newest);
        assert!(
            matches!(&step, StartupStep::Stop(StartupStop::Fault(f)) if f.kind == FaultKind::TargetHistory && !f.remedy.is_empty()),
            "{step:?}"
        );
    }
    assert_eq!(read(at, Some(entry(8, 4))).1, StartupStep::ConfirmOwnership);
}

#[test]
fn lost_producer_confirms_ownership_before_restarting() {
    let (mut startup, _) = read(PriorProgress::Started, Some(entry(8, 4)));
    assert_eq!(startup.step(StartupFact::ProducerLost), StartupStep::ConfirmOwnership);
    let unreachable = StartupFact::Ownership(OwnershipCheck::Unreachable);
    assert_eq!(startup.step(unreachable), StartupStep::ConfirmOwnership);
    assert_eq!(
        startup.step(StartupFact::Ownership(OwnershipCheck::Current)),
        StartupStep::InitProducer
    );
}

#[test]
fn a_claim_that_did_not_end_cleanly_starts_over() {
    let (mut startup, _) = read(PriorProgress::Started, Some(entry(8, 4)));
    let _topics = startup.step(StartupFact::Ownership(OwnershipCheck::Current));
    let _claim = startup.step(StartupFact::TopicsFetched(Vec::new()));
    let unclean = StartupFact::ClaimEnded(EndVerdict::DropProducer);
    assert_eq!(startup.step(unclean), StartupStep::ConfirmOwnership);
    let superseded = StartupFact::Ownership(OwnershipCheck::Superseded(Epoch(6)));
    assert_eq!(startup.step(superseded), StartupStep::Stop(StartupStop::NotOwner(Epoch(6))));
}

#[test]
fn out_of_order_result_stops_the_startup() {
    let (mut startup, _) = read(PriorProgress::Nothing, None);
    let step = startup.step(StartupFact::SourceTaken);
    assert!(
        matches!(step, StartupStep::Stop(StartupStop::Fault(f)) if f.kind == FaultKind::Internal)
    );
    let step = startup.step(StartupFact::ProducerInitialised);
    assert!(matches!(step, StartupStep::Stop(StartupStop::Fault(_))));
}

#[test]
fn reused_producer_changes_nothing_before_it_has_committed() {
    let newest = entry(9, 5);
    for (verdict, next) in [
        (EndVerdict::Clean, StartupStep::VerifyTopics(Some(newest.position.clone()))),
        (EndVerdict::DropProducer, StartupStep::ConfirmOwnership),
    ] {
        let (mut startup, _) =
            FencedStartup::retry(shard(), Epoch(5), PriorProgress::Started, STOP, BROKERS.into());
        assert_eq!(
            startup.step(StartupFact::ProducerReused),
            StartupStep::ReadPositions { hint: None }
        );

        let claim = PositionEntry { claim: true, ..entry(10, 5) };
        let step = startup.step(StartupFact::PositionsRead(Some(newest.clone())));
        assert_eq!(step, StartupStep::CommitClaim(claim));
        assert_eq!(startup.step(StartupFact::ClaimEnded(verdict)), next);
    }
}
