use tidewire_shared::Xid;

use super::*;

const NOW: Duration = Duration::from_secs(100);

const PARAMS: StreamParams = StreamParams { from: Lsn(100), timeline: 1, fingerprint: 9 };

fn claim() -> PositionEntry<PgPosition> {
    PositionEntry {
        serial: 4,
        epoch: Epoch(2),
        claim: true,
        position: PgPosition {
            system_id: 7,
            timeline: 1,
            lsn: Lsn(100),
            delivered: Lsn(100),
            inside: None,
            incarnation: 0,
            fingerprint: 0,
            next_ordinal: 11,
            publications: Arc::default(),
            slot_restart: Lsn::ZERO,
            tables: None,
            rejected_tables: Default::default(),
            last_version: 0,
        },
        topics: Vec::new(),
    }
}

fn progress() -> CdcProgress {
    CdcProgress::resume(&claim(), PARAMS, Lsn(90), NOW).expect("resumes")
}

fn inside(final_lsn: u64, sequence: u64) -> StreamPosition {
    StreamPosition::Inside(InTransaction { final_lsn: Lsn(final_lsn), xid: Xid(3), sequence })
}

#[test]
fn only_a_commit_makes_durable_and_only_durable_is_confirmed() {
    let mut progress = progress();
    progress.accept(StreamPosition::End(Lsn(120)), 2).expect("forward");
    assert_eq!(progress.confirmable(), Lsn(100));
    assert!(progress.confirm(Lsn(120)).is_err());
    let entry = progress.seal().expect("first").cloned().expect("something new");
    assert_eq!((entry.serial, entry.claim, entry.position.next_ordinal), (5, false, 13));
    assert_eq!(progress.confirmable(), Lsn(100));
    progress.committed(NOW).expect("sealed");
    assert_eq!(progress.confirm(Lsn(120)).expect("durable").lsn(), Lsn(120));
    assert_eq!(progress.confirm(Lsn(110)).expect("older").lsn(), Lsn(120));
}

#[test]
fn output_after_seal_belongs_to_the_next_transaction() {
    let mut progress = progress();
    progress.accept(StreamPosition::End(Lsn(120)), 1).expect("forward");
    progress.seal().expect("first").expect("new");
    progress.accept(StreamPosition::End(Lsn(130)), 1).expect("forward");
    assert!(progress.seal().is_err());
    progress.committed(NOW).expect("sealed");
    assert_eq!(progress.confirmable(), Lsn(120));
    let next = progress.seal().expect("ended").cloned().expect("new");
    assert_eq!((next.serial, next.position.lsn), (6, Lsn(130)));
}

#[test]
fn a_part_of_a_transaction_is_durable_but_not_confirmed() {
    let mut progress = progress();
    progress.accept(inside(150, 7), 7).expect("forward");
    let entry = progress.seal().expect("first").cloned().expect("new");
    assert_eq!(entry.position.inside.map(|at| at.sequence), Some(7));
    progress.committed(NOW).expect("sealed");
    assert_eq!(progress.confirmable(), Lsn(100));
    assert!(!progress.keepalive(Lsn(140), true, NOW));
    progress.accept(StreamPosition::End(Lsn(160)), 0).expect("forward");
    assert!(progress.has_unsealed());
}

#[test]
fn delivered_lsn_ignores_transactions_without_output() {
    let mut progress = progress();
    let delivered = |progress: &CdcProgress| progress.accepted().position().delivered;
    progress.accept(StreamPosition::End(Lsn(120)), 1).expect("forward");
    assert_eq!(delivered(&progress), Lsn(120));
    progress.accept(StreamPosition::End(Lsn(130)), 0).expect("forward");
    assert_eq!(delivered(&progress), Lsn(120));
    progress.accept(inside(150, 7), 7).expect("forward");
    progress.accept(StreamPosition::End(Lsn(160)), 0).expect("forward");
    assert_eq!(delivered(&progress), Lsn(160), "the rows were accepted before the commit message");
}

#[test]
fn resumes_at_timeline_switch_if_only_idle_wal_was_lost() {
    let params = StreamParams { from: Lsn(95), timeline: 2, fingerprint: 9 };
    let mut progress = CdcProgress::resume(&claim(), params, Lsn(90), NOW).expect("resumes");
    assert_eq!(progress.confirmable(), Lsn(95));
    progress.accept(StreamPosition::End(Lsn(98)), 1).expect("after the timeline switch");
    let position = progress.seal().expect("first").cloned().expect("new").position;
    assert_eq!((position.lsn, position.timeline), (Lsn(98), 2));
}

#[test]
fn slot_restart_lsn_resets_on_a_new_timeline() {
    let mut progress = progress();
    progress.advance_slot_restart(Lsn(70));
    assert!(!progress.has_unsealed(), "restart_lsn alone triggers no record");
    progress.accept(StreamPosition::End(Lsn(120)), 1).expect("forward");
    progress.advance_slot_restart(Lsn(60));
    let entry = progress.seal().expect("first").cloned().expect("new");
    assert_eq!(entry.position.slot_restart, Lsn(70));
    let resumed = |timeline| {
        let params = StreamParams { from: Lsn(120), timeline, fingerprint: 9 };
        let progress = CdcProgress::resume(&entry, params, Lsn(90), NOW).expect("resumes");
        progress.durable().position().slot_restart
    };
    assert_eq!((resumed(1), resumed(2)), (Lsn(70), Lsn::ZERO));
}

#[test]
fn position_records_the_current_fingerprint() {
    let mut progress = progress();
    progress.accept(StreamPosition::End(Lsn(120)), 1).expect("forward");
    let position = progress.seal().expect("first").cloned().expect("new").position;
    assert_eq!((claim().position.fingerprint, position.fingerprint), (0, 9));
}

#[test]
fn backward_positions_are_rejected() {
    for bad in [StreamPosition::End(Lsn(100)), StreamPosition::End(Lsn(99)), inside(99, 1)] {
        assert!(progress().accept(bad, 1).is_err(), "{bad:?}");
    }
    let mut progress = progress();
    progress.accept(inside(150, 7), 1).expect("forward");
    for bad in [inside(150, 7), inside(160, 8), StreamPosition::End(Lsn(150))] {
        assert!(progress.accept(bad, 1).is_err(), "{bad:?}");
    }
}

#[test]
fn an_idle_position_is_persisted_when_old_far_or_asked_for() {
    let later = NOW + IDLE_INTERVAL;
    for (lsn, reply_requested, now, due) in [
        (110, false, NOW, false),
        (110, true, NOW, true),
        (110, false, later, true),
        (100 + IDLE_BYTES, false, NOW, true),
        (100, true, later, false),
        (90, true, later, false),
    ] {
        let mut progress = progress();
        assert_eq!(
            progress.keepalive(Lsn(lsn), reply_requested, now),
            due,
            "{lsn} {reply_requested} {now:?}"
        );
        assert_eq!(progress.seal().expect("first").is_some(), due);
        assert_eq!(progress.confirmable(), Lsn(100));
    }
}

#[test]
fn keepalive_waits_for_pending_rows_to_commit() {
    let mut progress = progress();
    progress.accept(StreamPosition::End(Lsn(120)), 1).expect("forward");
    assert!(!progress.keepalive(Lsn(130), true, NOW));
    progress.seal().expect("first").expect("new");
    assert!(!progress.keepalive(Lsn(130), true, NOW));
    progress.committed(NOW).expect("sealed");
    assert!(progress.keepalive(Lsn(130), true, NOW));
}

#[test]
fn a_slot_ahead_of_the_claim_is_refused() {
    assert!(CdcProgress::resume(&claim(), PARAMS, Lsn(101), NOW).is_err());
}

#[test]
fn changed_publications_are_durable_with_the_next_record_or_at_once() {
    let publications = Arc::new(vec![PublicationMark { oid: 3, ..PublicationMark::default() }]);
    let renewed = || progress().with_publications(Arc::clone(&publications));
    let mut idle = renewed();
    assert!(idle.keepalive(Lsn(0), false, NOW), "due even without output");
    let entry = idle.seal().expect("first").cloned().expect("new");
    assert_eq!((&entry.position.publications, entry.position.lsn), (&publications, Lsn(100)));
    idle.committed(NOW).expect("sealed");
    assert!(!idle.keepalive(Lsn(100), false, NOW + IDLE_INTERVAL));

    let mut busy = renewed();
    busy.accept(StreamPosition::End(Lsn(120)), 1).expect("forward");
    let entry = busy.seal().expect("first").cloned().expect("new");
    assert_eq!(entry.position.publications, publications);
    let mut same = progress().with_publications(Arc::default());
    assert!(!same.keepalive(Lsn(100), false, NOW));
}
