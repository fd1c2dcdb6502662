//! The tables of a task: their selection, changes to their definitions, and their existing rows.

mod children;
mod objects;
mod replica_identity;
mod schema_changes;
mod snapshot_faults;
mod snapshots;
mod verify;

use std::collections::BTreeMap;

use postgres::SimpleQueryMessage;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::oracle::fold::{Fold, FoldedRow};

const PUBLISHED: &str = "SELECT tablename::text FROM pg_publication_tables ORDER BY 1";

/// Returns the rows of a query by `id`, without their NULLs.
fn table_rows(task: &mut CdcTask, query: &str) -> BTreeMap<String, FoldedRow> {
    let rows = task.client.simple_query(query).unwrap().into_iter().filter_map(|message| {
        let SimpleQueryMessage::Row(row) = message else { return None };
        let value = |name: &str| Some((name.to_owned(), Some(row.get(name)?.to_owned())));
        let values = row.columns().iter().filter_map(|column| value(column.name()));
        Some((row.get("id")?.to_owned(), values.collect()))
    });
    rows.collect()
}

/// Waits until the task has caught up, and asserts that the records of `topic` fold to the rows of
/// `query`.
#[track_caller]
fn assert_folds_to(task: &mut CdcTask, format: Format, topic: &str, query: &str) -> Fold {
    task.catch_up();
    let mut fold = Fold::of(format, &task.kafka.records(topic)).unwrap();
    // A column that was added later is absent from earlier records.
    fold.rows.values_mut().for_each(|row| row.retain(|_, value| value.is_some()));
    let expected = table_rows(task, query);
    let differs =
        expected.keys().chain(fold.rows.keys()).find(|id| expected.get(*id) != fold.rows.get(*id));
    assert_eq!(differs.map(|id| (expected.get(id), fold.rows.get(id))), None, "in {topic}");
    fold
}
