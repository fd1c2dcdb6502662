use std::sync::Arc;

use tidewire_shared::documents::spec::{Operations, StartAt, TableName};
use tidewire_shared::{InTransaction, Xid};

use super::*;
use crate::values::facts::PublishedTable;

struct Fixture {
    position: PgPosition,
    server: ServerFacts,
    history: Vec<TimelineEnd>,
    slot: Option<SlotFacts>,
    publication: Option<PublicationFacts>,
    fingerprint: u64,
}

const SLOT: ExpectedSlot<'static> =
    ExpectedSlot { name: "tidewire_k", database: "shop", managed: true };

fn table() -> TableName {
    TableName { schema: "public".into(), table: "orders".into() }
}

/// Returns a source that can resume from 0/100.
fn healthy() -> Fixture {
    Fixture {
        position: PgPosition {
            system_id: 7,
            timeline: 1,
            lsn: Lsn(0x100),
            delivered: Lsn(0x100),
            inside: None,
            incarnation: 0,
            fingerprint: 5 << 40 | 6,
            next_ordinal: 1,
            publications: Arc::default(),
            slot_restart: Lsn::ZERO,
            tables: None,
            rejected_tables: Default::default(),
            last_version: 0,
        },
        server: ServerFacts {
            system_id: 7,
            timeline: 1,
            flush_lsn: Lsn(0x200),
            version_num: 150_018,
            in_recovery: false,
            wal_level: "logical".into(),
        },
        history: Vec::new(),
        slot: Some(SlotFacts {
            name: "tidewire_k".into(),
            plugin: "pgoutput".into(),
            database: "shop".into(),
            temporary: false,
            two_phase: false,
            restart_lsn: Some(Lsn(0x80)),
            confirmed_flush: Some(Lsn(0x100)),
            wal_status: "reserved".into(),
            invalidation: None,
            active_pid: None,
            active_application: None,
            failover: false,
            synced: false,
        }),
        publication: Some(PublicationFacts {
            oid: 16_400,
            name: "tidewire_k".into(),
            all_tables: false,
            insert: true,
            update: true,
            delete: true,
            truncate: true,
            via_root: false,
            generated_columns: false,
            excepted: Vec::new(),
            tables: vec![PublishedTable {
                name: table(),
                oid: TableOid(2),
                row_filter: None,
                columns: None,
                generated: Vec::new(),
            }],
        }),
        fingerprint: 5 << 40 | 6,
    }
}

impl Fixture {
    fn verdict(&self) -> SourceVerdict<StreamParams> {
        let planned = PublishTable {
            name: table(),
            oid: TableOid(2),
            named: true,
            is_essential: true,
            columns: None,
            row_filter: None,
        };
        let plan = PublicationPlan { tables: vec![planned], publish: Operations::default() };
        ResumeCheck {
            position: &self.position,
            server: &self.server,
            history: &self.history,
            expected_slot: SLOT,
            slot: self.slot.as_ref(),
            publications: &[ExpectedPublication {
                name: "tidewire_k",
                managed: true,
                plan: &plan,
                actual: self.publication.as_ref(),
            }],
            fingerprint: DecodingFingerprint::from(self.fingerprint),
        }
        .verify()
    }

    /// Applies `change` to a healthy source and returns the resulting error.
    fn fault(change: impl FnOnce(&mut Self)) -> Fault {
        let mut fixture = healthy();
        change(&mut fixture);
        match fixture.verdict() {
            SourceVerdict::Stop(fault) => {
                assert!(!fault.remedy.is_empty(), "{fault} has no remedy");
                fault
            }
            stream @ SourceVerdict::Stream(_) => panic!("expected to stop: {stream:?}"),
        }
    }

    fn slot_fault(change: impl FnOnce(&mut SlotFacts)) -> Fault {
        Self::fault(|fixture| change(fixture.slot.as_mut().expect("slot")))
    }

    fn publication_fault(change: impl FnOnce(&mut PublicationFacts)) -> Fault {
        Self::fault(|fixture| change(fixture.publication.as_mut().expect("publication")))
    }

    /// The server switched from timeline 1 to 2 at `switch`.
    fn switched(mut self, switch: u64) -> Self {
        self.server.timeline = 2;
        self.history = vec![TimelineEnd { timeline: 1, switch_lsn: Lsn(switch) }];
        self
    }
}

/// Returns the verdict expected for a healthy source that resumes at `from`.
fn streams(from: Lsn, timeline: u32) -> SourceVerdict<StreamParams> {
    SourceVerdict::Stream(StreamParams { from, timeline, fingerprint: healthy().fingerprint })
}

#[test]
fn same_history_resumes_from_the_position() {
    assert_eq!(healthy().verdict(), streams(Lsn(0x100), 1));
}

#[test]
fn slot_behind_the_position_is_accepted() {
    let mut fixture = healthy();
    fixture.slot.as_mut().expect("slot").confirmed_flush = Some(Lsn(0x40));
    assert_eq!(fixture.verdict(), streams(Lsn(0x100), 1));
}

#[test]
fn another_cluster_is_refused() {
    let fault = Fixture::fault(|fixture| fixture.server.system_id = 8);
    assert_eq!(fault.kind, FaultKind::SourceHistory);
}

#[test]
fn a_standby_may_be_tried_again_later() {
    let fault = Fixture::fault(|fixture| fixture.server.in_recovery = true);
    assert_eq!(fault.kind, FaultKind::SourceBusy);
}

#[test]
fn promoted_server_with_all_delivered_changes_is_accepted() {
    for switch in [0x100, 0x180] {
        let verdict = healthy().switched(switch).verdict();
        assert_eq!(verdict, streams(Lsn(0x100), 2));
    }
}

#[test]
fn promotion_that_lost_only_idle_wal_is_accepted() {
    let mut fixture = healthy().switched(0xC0);
    fixture.position.delivered = Lsn(0xC0);
    fixture.slot.as_mut().expect("slot").confirmed_flush = Some(Lsn(0xC0));
    assert_eq!(fixture.verdict(), streams(Lsn(0xC0), 2));
    // The new timeline may end before the task's position on the old one.
    fixture.server.flush_lsn = Lsn(0xD0);
    assert_eq!(fixture.verdict(), streams(Lsn(0xC0), 2));
    // Changes that the slot confirmed after the switch were never sent to the task.
    fixture.slot.as_mut().expect("slot").confirmed_flush = Some(Lsn(0xC8));
    let SourceVerdict::Stop(fault) = fixture.verdict() else { panic!("resumed across a gap") };
    assert!(fault.message.contains("[0/C0, 0/C8) were not delivered"), "{fault}");
    fixture.position.delivered = Lsn(0xC1);
    assert!(matches!(fixture.verdict(), SourceVerdict::Stop(_)), "delivered changes were lost");
}

#[test]
fn range_delivered_after_the_switch_is_reported() {
    let stopped = |fixture: Fixture| match fixture.verdict() {
        SourceVerdict::Stop(fault) => fault,
        stream @ SourceVerdict::Stream(_) => panic!("expected to stop: {stream:?}"),
    };
    let fault = stopped(healthy().switched(0xFF));
    assert_eq!(fault.kind, FaultKind::SourceHistory);
    assert!(fault.message.contains("any changes delivered in [0/FF, 0/100)"), "{fault}");
    assert!(fault.remedy.text().contains("commit LSN is 0/FF or higher"), "{}", fault.remedy);
    assert!(fault.remedy.text().contains("tidewire task recover <task>"), "{}", fault.remedy);
}

#[test]
fn remedy_for_lost_changes_is_a_recovery() {
    let faults = [
        Fixture::slot_fault(|slot| slot.confirmed_flush = Some(Lsn(0x101))),
        Fixture::fault(|fixture| fixture.server.flush_lsn = Lsn(0xFF)),
        Fixture::fault(|fixture| fixture.slot = None),
        Fixture::slot_fault(|slot| slot.wal_status = "lost".into()),
        Fixture::slot_fault(|slot| slot.plugin = "test_decoding".into()),
        Fixture::fault(|fixture| fixture.server.system_id = 8),
        Fixture::fault(|fixture| (fixture.server.system_id, fixture.slot) = (8, None)),
        Fixture::fault(|fixture| fixture.position.slot_restart = Lsn(0x81)),
        Fixture::fault(|fixture| fixture.publication = None),
        Fixture::fault(|fixture| fixture.fingerprint = 9 << 40),
    ];
    for fault in faults {
        assert!(fault.remedy.text().contains("tidewire task recover <task>"), "{}", fault.remedy);
    }
    let remedy = Fixture::publication_fault(|publication| publication.tables.clear()).remedy;
    assert!(remedy.text().contains("tidewire task rewind <task> --to 0/100 --yes"), "{remedy}");
}

#[test]
fn remedy_for_unmanaged_slot_includes_sql() {
    let theirs = ExpectedSlot { managed: false, ..SLOT };
    let fault = confirmed_lsn(theirs, None, Some(Lsn(0x100))).expect_err("there is none");
    let statement = "SELECT pg_create_logical_replication_slot('tidewire_k', 'pgoutput');";
    assert!(fault.remedy.text().contains(statement), "{}", fault.remedy);
    assert!(fault.remedy.ends_with_recovery(), "{}", fault.remedy);
    let lost = SlotFacts { wal_status: "lost".into(), ..healthy().slot.expect("a slot") };
    let fault = confirmed_lsn(theirs, Some(&lost), None).expect_err("is lost");
    let first = &fault.remedy.steps()[0].choices[0];
    assert_eq!(first.commands, ["SELECT pg_drop_replication_slot('tidewire_k');"]);
    assert!(is_lost(Some(&lost)) && is_lost(None) && !is_lost(healthy().slot.as_ref()));
}

#[test]
fn newest_descendant_is_selected_as_primary() {
    let position = healthy().position;
    let server = |timeline, switches: &[(u32, u64)]| {
        let end =
            |(timeline, at): &(u32, u64)| TimelineEnd { timeline: *timeline, switch_lsn: Lsn(*at) };
        let facts = ServerFacts { timeline, ..healthy().server };
        (facts, switches.iter().map(end).collect::<Vec<_>>())
    };
    let old = server(1, &[]);
    let promoted = server(2, &[(1, 0x180)]);
    let diverged = server(2, &[(1, 0x80)]);
    let foreign = (ServerFacts { system_id: 8, timeline: 9, ..healthy().server }, Vec::new());
    let cases = [
        (
            vec![old.clone(), promoted.clone()],
            1,
            "a promoted server outranks the restarted former primary",
        ),
        (vec![promoted.clone(), old.clone()], 0, "list order is irrelevant"),
        (
            vec![old.clone(), diverged],
            1,
            "a diverged server is selected, so that the loss is reported",
        ),
        (vec![foreign, old.clone()], 1, "a server of another cluster is skipped"),
        (vec![old.clone(), old.clone()], 0, "the first server wins a tie"),
    ];
    for (servers, expected, reason) in cases {
        assert_eq!(select_primary(Some(&position), &servers), Some(expected), "{reason}");
    }
    let on_third = PgPosition { timeline: 3, ..position };
    let descends = server(3, &[(1, 0x80), (2, 0x90)]);
    let servers = [promoted.clone(), descends, server(4, &[(1, 0x70)])];
    assert_eq!(select_primary(Some(&on_third), &servers), Some(1), "a fork is not a descendant");
    assert_eq!(
        select_primary(None, &[old, promoted]),
        Some(1),
        "without a position, the highest timeline wins"
    );
    assert_eq!(select_primary(None, &[]), None);
}

#[test]
fn a_partly_delivered_transaction_must_have_survived_the_switch() {
    for (switch, resumes) in [(0x110, false), (0x111, true)] {
        let mut fixture = healthy().switched(switch);
        fixture.position.inside =
            Some(InTransaction { final_lsn: Lsn(0x110), xid: Xid(3), sequence: 9 });
        assert_eq!(matches!(fixture.verdict(), SourceVerdict::Stream(_)), resumes);
    }
}

#[test]
fn the_first_switch_after_our_timeline_counts() {
    let mut fixture = healthy().switched(0x90);
    fixture.server.timeline = 3;
    fixture.history.push(TimelineEnd { timeline: 2, switch_lsn: Lsn(0x150) });
    assert!(matches!(fixture.verdict(), SourceVerdict::Stop(_)));
}

#[test]
fn unrelated_timeline_is_rejected() {
    for (ours, theirs) in [(3, 2), (2, 3)] {
        let fault = Fixture::fault(|fixture| {
            fixture.position.timeline = ours;
            fixture.server.timeline = theirs;
            fixture.history = vec![TimelineEnd { timeline: 1, switch_lsn: Lsn(0x500) }];
        });
        assert_eq!(fault.kind, FaultKind::SourceHistory);
    }
}

#[test]
fn a_server_that_ends_before_our_position_lost_its_log() {
    let fault = Fixture::fault(|fixture| fixture.server.flush_lsn = Lsn(0xFF));
    assert_eq!(fault.kind, FaultKind::SourceHistory);
    assert!(fault.message.contains("0/100"), "{fault}");
}

#[test]
fn restored_server_is_detected_by_restart_lsn() {
    let fault = Fixture::fault(|fixture| fixture.position.slot_restart = Lsn(0x81));
    assert_eq!(fault.kind, FaultKind::SourceHistory);
    assert!(fault.message.contains("restart_lsn is 0/80 but had reached 0/81"), "{fault}");

    let resumes = |change: fn(&mut Fixture)| {
        let mut fixture = healthy();
        fixture.position.slot_restart = Lsn(0x81);
        change(&mut fixture);
        assert!(matches!(fixture.verdict(), SourceVerdict::Stream(_)), "{:?}", fixture.verdict());
    };
    resumes(|fixture| fixture.position.slot_restart = Lsn(0x80));
    // In this version, `restart_lsn` can move backward without a restore.
    resumes(|fixture| fixture.server.version_num = 150_009);
    // A promoted standby has an older copy of the slot.
    resumes(|fixture| {
        fixture.server.timeline = 2;
        fixture.history = vec![TimelineEnd { timeline: 1, switch_lsn: Lsn(0x180) }];
    });
}

#[test]
fn restart_lsn_is_on_disk_after_the_next_confirmation() {
    let before = healthy().slot.expect("a slot");
    let later = |confirmed| SlotFacts { confirmed_flush: Some(Lsn(confirmed)), ..before.clone() };
    assert_eq!(restart_on_disk(&before, &later(0x100)), None);
    assert_eq!(restart_on_disk(&before, &later(0x101)), Some(Lsn(0x80)));
}

#[test]
fn a_slot_that_ran_ahead_names_the_gap() {
    let fault = Fixture::slot_fault(|slot| slot.confirmed_flush = Some(Lsn(0x101)));
    assert_eq!(fault.kind, FaultKind::SourceHistory);
    assert!(fault.message.contains("[0/100, 0/101)"), "{fault}");
}

#[test]
fn a_slot_that_cannot_be_streamed_from_is_refused() {
    let faults = [
        Fixture::fault(|fixture| fixture.slot = None),
        Fixture::slot_fault(|slot| slot.plugin = "test_decoding".into()),
        Fixture::slot_fault(|slot| slot.plugin = String::new()),
        Fixture::slot_fault(|slot| slot.database = "other".into()),
        Fixture::slot_fault(|slot| slot.temporary = true),
        Fixture::slot_fault(|slot| slot.two_phase = true),
        Fixture::slot_fault(|slot| slot.wal_status = "lost".into()),
        Fixture::slot_fault(|slot| slot.confirmed_flush = None),
    ];
    for fault in faults {
        assert_eq!(fault.kind, FaultKind::SourceState, "{fault}");
        assert_eq!(fault.object, "slot tidewire_k");
    }
}

#[test]
fn invalidated_slot_reports_reason_and_remedy() {
    for reason in ["wal_removed", "rows_removed", "wal_level_insufficient", "idle_timeout"] {
        let fault = Fixture::slot_fault(|slot| slot.invalidation = Some(reason.into()));
        assert_eq!(fault.kind, FaultKind::SourceState);
        assert_eq!(fault.object, "slot tidewire_k");
        assert_eq!(fault.message, format!("was invalidated by the server: {reason}"));
        assert!(fault.remedy.ends_with_recovery(), "{fault:?}");
    }
}

#[test]
fn a_publication_that_changed_is_refused() {
    let faults = [
        Fixture::fault(|fixture| fixture.publication = None),
        Fixture::publication_fault(|publication| publication.delete = false),
        Fixture::publication_fault(|publication| publication.tables.clear()),
        Fixture::publication_fault(|publication| {
            publication.tables[0].row_filter = Some("id > 1".into());
        }),
        Fixture::publication_fault(|publication| publication.tables[0].columns = Some(Vec::new())),
        Fixture::fault(|fixture| {
            fixture.fingerprint = 9 << 40 | 6;
        }),
    ];
    for fault in faults {
        assert_eq!(fault.kind, FaultKind::SourceState, "{fault}");
        assert_eq!(fault.object, "publication tidewire_k");
    }
}

#[test]
fn decoding_may_change_between_transactions_but_not_inside_one() {
    let mut fixture = healthy();
    fixture.fingerprint = 5 << 40 | 7;
    assert!(matches!(fixture.verdict(), SourceVerdict::Stream(_)));
    fixture.position.inside =
        Some(InTransaction { final_lsn: Lsn(0x110), xid: Xid(3), sequence: 9 });
    assert!(
        matches!(fixture.verdict(), SourceVerdict::Stop(fault) if fault.kind == FaultKind::SourceHistory)
    );
}

#[test]
fn first_start_uses_slot_position_or_configured_lsn() {
    let fixture = healthy();
    let begin = |start: StartAt| {
        let first = FirstSlot {
            server: &fixture.server,
            expected: SLOT,
            origin: SlotOrigin::Found(fixture.slot.clone().expect("a slot")),
            start,
            fingerprint: DecodingFingerprint::from(5),
            publications: Arc::default(),
        };
        first_position(&first).map(|position| position.lsn)
    };
    assert_eq!(begin(StartAt::Now), Ok(Lsn(0x100)));
    for start in [Lsn(0x100), Lsn(0x180), Lsn(0x200)] {
        assert_eq!(begin(StartAt::Lsn(start)), Ok(start));
    }
    for outside in [Lsn(0xFF), Lsn(0x201)] {
        let fault = begin(StartAt::Lsn(outside)).expect_err("out of range");
        assert_eq!(fault.kind, FaultKind::SourceState);
        assert!(fault.message.contains("from 0/100 to 0/200"), "{fault}");
        assert!(fault.remedy.text().contains("start: now"), "{fault}");
    }
}

#[test]
fn table_missing_from_unmanaged_publication_may_be_renamed() {
    let planned = PublishTable {
        name: table(),
        oid: TableOid(2),
        named: true,
        is_essential: true,
        columns: None,
        row_filter: None,
    };
    let plan = PublicationPlan { tables: vec![planned], publish: Operations::default() };
    let mut fixture = healthy().publication.expect("publication");
    fixture.tables[0].name.table = "renamed".into();
    let of = |managed| {
        let expected =
            ExpectedPublication { name: "p", managed, plan: &plan, actual: Some(&fixture) };
        expected.verify(None).expect_err("not there")
    };
    assert!(of(false).remedy.text().contains("rename it back"), "{}", of(false).remedy);
    assert!(
        !of(false).message.contains("are lost"),
        "data loss is not certain: {}",
        of(false).message
    );
    assert!(of(true).message.contains("are lost"));
}

#[test]
fn restored_copy_is_told_from_the_server_of_the_task() {
    let is_copy = |has_same_host, change: fn(&mut Fixture)| {
        let mut fixture = healthy();
        change(&mut fixture);
        let Fixture { position, server, history, slot, .. } = &fixture;
        let candidate = CandidateServer {
            server,
            history,
            slot: slot.as_ref(),
            has_same_host,
            expects_slot_loss: false,
        };
        candidate.sign_of_copy(position).is_some()
    };
    assert!(!is_copy(Some(false), |_| {}), "a new address");
    assert!(is_copy(Some(true), |it| it.slot = None), "another localhost");
    assert!(is_copy(None, |it| it.slot = None), "a base backup");
    assert!(is_copy(Some(true), |it| it.server.flush_lsn = Lsn(0x90)), "an older state");
    assert!(is_copy(Some(false), |it| it.position.delivered = Lsn(0x180)), "a disk snapshot");
}
