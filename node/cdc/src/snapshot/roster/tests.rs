use tidewire_samples::position as position_at;
use tidewire_shared::{CatalogRow, PublicationMark, TableScan};

use super::*;

fn table(oid: u32, name: &str) -> TaskTable {
    let topic = name.to_owned();
    TaskTable {
        oid: TableOid(oid),
        name: TableName { schema: "s".into(), table: topic.clone() },
        topic,
        inserts: true,
        is_outbox: false,
        keys: Vec::new(),
    }
}

fn stored(tables: TablePositions) -> PgPosition {
    PgPosition { tables: Some(Arc::new(tables)), ..position_at(100) }
}

fn oids<'a>(oids: impl IntoIterator<Item = &'a TableOid>) -> Vec<u32> {
    oids.into_iter().map(|oid| oid.0).collect()
}

impl TableRoster<'_> {
    fn resumed(
        &self,
        position: &PgPosition,
        snapshots: &[SnapshotRequest],
        repairs: &[SnapshotRequest],
    ) -> TablePositions {
        let mut state = TableStates::new(self.reconnected(position));
        let requests = TableRequests { snapshots: snapshots.to_vec(), repairs: repairs.to_vec() };
        self.update(&requests, &mut state);
        state.into()
    }
}

#[test]
fn mode_decides_which_tables_get_a_snapshot() {
    let (before, after) = ([table(1, "a")], [table(1, "a"), table(2, "b")]);
    for (mode, expected) in [
        (SnapshotMode::Initial, vec![1, 2]),
        (SnapshotMode::NewTables, vec![2]),
        (SnapshotMode::Never, vec![]),
    ] {
        let first = TableRoster { tables: &before, mode }.first();
        let state = TableRoster { tables: &after, mode }.resumed(&stored(first), &[], &[]);
        assert_eq!(oids(&state.pending), expected, "{mode:?}");
        assert_eq!(oids(state.joining.keys()), [2], "{mode:?}");
    }
}

#[test]
fn restart_keeps_the_cursor_but_a_rename_starts_over() {
    let mode = SnapshotMode::Initial;
    let mut first =
        TableRoster { tables: &[table(1, "a"), table(2, "b"), table(3, "c")], mode }.first();
    first.scans = [1, 2, 3].map(|oid| (TableOid(oid), TableScan::default())).into();
    let state = TableRoster { tables: &[table(1, "a"), table(2, "z")], mode }.resumed(
        &stored(first),
        &[],
        &[],
    );
    assert_eq!((oids(&state.pending), oids(state.scans.keys())), (vec![1, 2], vec![1]));
}

#[test]
fn each_request_runs_once_and_a_cancelled_table_is_incomplete() {
    let roster = TableRoster { tables: &[table(1, "a"), table(2, "b")], mode: SnapshotMode::Never };
    let requests = [
        SnapshotRequest { id: 5, tables: vec![], cancel: false },
        SnapshotRequest { id: 6, tables: vec![2], cancel: true },
    ];
    let mut state = roster.resumed(&stored(roster.first()), &requests, &[]);
    assert_eq!((oids(&state.pending), oids(&state.incomplete)), (vec![1], vec![2]));
    state.pending.clear();
    assert_eq!(roster.resumed(&stored(state.clone()), &requests, &[]), state);
}

#[test]
fn joining_ends_with_a_stream_that_starts_past_the_reconnect_lsn() {
    let roster = TableRoster { tables: &[table(1, "a")], mode: SnapshotMode::Never };
    for (lsn, has_passed) in [(0, false), (100, true), (101, false)] {
        let position =
            stored(TablePositions { joining: [(TableOid(1), Lsn(lsn))].into(), ..roster.first() });
        assert_eq!(awaits_reconnect(&position), has_passed, "{lsn}");
        assert_eq!(roster.resumed(&position, &[], &[]).joining.is_empty(), has_passed, "{lsn}");
    }
}

#[test]
fn position_of_an_earlier_release_knows_the_tables_of_its_marks() {
    let roster =
        TableRoster { tables: &[table(1, "a"), table(2, "b")], mode: SnapshotMode::NewTables };
    assert_eq!(oids(&roster.resumed(&position_at(100), &[], &[]).pending), [0; 0], "no marks");
    let tables = [(1, CatalogRow::default())].into();
    let publications = Arc::new(vec![PublicationMark { tables, ..PublicationMark::default() }]);
    let position = PgPosition { publications, ..position_at(100) };
    assert_eq!(oids(&roster.resumed(&position, &[], &[]).pending), [2]);
}

#[test]
fn shared_topic_has_a_warning_until_it_is_dismissed_or_needs_a_repair() {
    let tables = [table(1, "a"), TaskTable { topic: "a".into(), ..table(2, "b") }, table(3, "c")];
    let roster = TableRoster { tables: &tables, mode: SnapshotMode::Never };
    let collisions = [("a".to_owned(), vec![tables[0].name.clone(), tables[1].name.clone()])];
    let causes = |state: &TableStates| [1, 2, 3].map(|oid| state.drift(TableOid(oid)).next());
    let shared = Some(DriftCause::TopicShared);

    let mut state = TableStates::new(roster.first());
    roster.note_collisions(&collisions, &mut state);
    assert_eq!(causes(&state), [shared, shared, None]);

    state.apply(TableOid(2), TableEvent::Dismissed);
    roster.note_collisions(&collisions, &mut state);
    assert_eq!(causes(&state), [shared, None, None]);

    roster.note_collisions(&[], &mut state);
    assert_eq!(causes(&state), [Some(DriftCause::RecordsLost), None, None]);
}
