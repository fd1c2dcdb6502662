//! Reads that may see more transactions than is known, and tables with a hidden row ID.

use tidewire_cdc::decode::encoding_state;
use tidewire_cdc::values::facts::POLARDB_ROWID;
use tidewire_shared::Xid;

use super::*;

/// Transaction 5 was still running shortly before the read.
fn without_5() -> Visibility {
    Visibility::lower_bound(Xid(10), vec![Xid(5)])
}

#[test]
fn change_that_a_read_may_have_seen_does_not_undo_a_later_one() {
    for is_announced in [false, true] {
        let mut task = Task::new();
        if is_announced {
            task.handle(TrackerMessage::Visible(without_5()));
        }
        task.update(5, None, "1 11 a");
        task.update(5, None, "2 21 ~");
        task.update(6, None, "1 12 a");

        task.send(Chunk { visibility: without_5(), ..task.chunk(&["1 12 a", "2 21 b"]) });
        assert_eq!(task.emitted(), ["1 12 a", "2 21 b"]);
    }
}

#[test]
fn result_is_the_same_whether_or_not_the_read_saw_a_doubtful_transaction() {
    for rows in [["1 1 a", "2 2 b", "3 3 c"], ["1 11 a", "4 4 d", "8 3 c"]] {
        let mut task = Task::new();
        task.update(5, None, "1 11 ~");
        task.update(5, Some("3"), "8 3 ~");
        task.commit(5, |it| {
            it.delete(TABLE, b'K', &cells("2 - -")).insert(TABLE, &cells("4 4 d"));
        });

        task.send(Chunk { visibility: without_5(), ..task.chunk(&rows) });
        assert_eq!(task.emitted(), ["1 11 a"]);
        assert_eq!(task.reread_keys(), ["8"]);
    }
}

fn with_rowid() -> Vec<ColumnSpec> {
    let mut columns = columns();
    columns.insert(1, described(false, POLARDB_ROWID, 20));
    columns
}

#[test]
fn changes_are_merged_whether_or_not_the_stream_has_the_row_id() {
    for (streamed, update) in [(columns(), "1 11 ~"), (with_rowid(), "1 901 11 ~")] {
        let table = facts(TABLE, name("public", "t"), &with_rowid(), vec![primary_key(&["id"])]);
        let mut task = Task::with(table, &["id"], |_| {});
        task.describe(&streamed);
        task.update(10, None, update);

        task.send(task.chunk(&["1 901 1 a", "2 902 2 b"]));
        assert_eq!(task.emitted(), ["1 11 a", "2 2 b"]);
    }
}

#[test]
fn delete_without_the_row_id_finds_its_row_in_a_table_without_a_key() {
    let table = facts(TABLE, name("public", "t"), &with_rowid(), Vec::new());
    let mut task = Task::with(TableFacts { identity: ReplicaIdentity::Full, ..table }, &[], |_| {});
    task.commit(10, |it| {
        it.delete(TABLE, b'O', &cells("1 1 a"));
    });

    task.send(task.chunk(&["1 901 1 a", "2 902 2 b"]));
    assert_eq!(task.emitted(), ["2 2 b"]);
}

#[test]
fn row_id_is_delivered_as_the_key_on_request_and_after_earlier_records_with_it() {
    let deliver = |key: &str, change: &dyn Fn(&mut DecoderOptions)| {
        let table = facts(TABLE, name("public", "t"), &with_rowid(), vec![primary_key(&[key])]);
        let mut task = Task::with(table, &[key], change);
        task.send(task.chunk(&["1 901 1 a"]));
        assert_eq!(task.emitted(), ["1 901 1 a"]);
        task.state
    };
    deliver(POLARDB_ROWID, &|_| {});

    let state = deliver("id", &|options| {
        let mut rules = rules(&[("public", "t", "t")]);
        rules[0].columns.include = with_rowid().into_iter().map(|column| column.name).collect();
        set_of(options).rules = TaskTables::new(&rules).expect("rules");
    });
    deliver("id", &|options| options.table_positions = Arc::clone(&state));
    deliver("id", &|options| {
        Arc::make_mut(&mut options.table_positions).catalog =
            Arc::clone(&encoding_state(&state).catalog);
    });
}
