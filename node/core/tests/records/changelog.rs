//! Runs the decoder, the merger, the encoder and the comparison against a model of a table, in random orders
//! of writes, reads, crashes and recoveries. Every record must continue the previous one of its key.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod old_rows;
mod reader;
mod source;
mod task;

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestRunner};
use tidewire_node_core::cdc::change::Operation;
use tidewire_node_core::cdc::encode::reader::Row;
use tidewire_node_core::cdc::encode::reader_for;
use tidewire_node_core::cdc::table_state::TableEvent;
use tidewire_shared::spec::FormatKind;

use self::reader::Reader;
use self::source::{KEYS, Rows, Source, TABLE, Write};
use self::task::Task;

const FORMATS: [FormatKind; 4] = [
    FormatKind::DebeziumJson,
    FormatKind::CanalJson,
    FormatKind::ShareplexJson,
    FormatKind::DtsAvro,
];

#[derive(Clone, Debug)]
enum Action {
    Commit(Vec<Write>),
    /// The task receives the next transaction.
    Stream,
    /// The reader takes its next step.
    Read,
    /// It reads the table whole, or the range after this key on a second connection.
    ReadEarly(u32),
    /// The reader's oldest chunk reaches the merger.
    Send,
    /// The node dies before this many batches are committed.
    Crash(usize),
    /// The table gets a new file.
    Rewrite,
    LoseSlot,
    RequestSnapshot,
    /// Sets [`Source::doubtful_age`].
    Doubt(Option<u32>),
}

fn action() -> impl Strategy<Value = Action> {
    let write = prop_oneof![
        40 => (0..KEYS).prop_map(Write::Upsert),
        15 => (0..KEYS).prop_map(Write::Delete),
        40 => (0..KEYS, 0..KEYS).prop_map(|(from, to)| Write::Move(from, to)),
        1 => Just(Write::Truncate),
    ];
    prop_oneof![
        50 => vec(write, 1..4).prop_map(Action::Commit),
        70 => Just(Action::Stream),
        120 => Just(Action::Read),
        30 => (0..KEYS).prop_map(Action::ReadEarly),
        70 => Just(Action::Send),
        5 => (0..6_usize).prop_map(Action::Crash),
        2 => Just(Action::Rewrite),
        2 => Just(Action::LoseSlot),
        1 => Just(Action::RequestSnapshot),
        10 => proptest::option::of(1..6_u32).prop_map(Action::Doubt),
    ]
}

struct World {
    source: Source,
    task: Task,
    reader: Reader,
}

impl World {
    fn act(&mut self, action: &Action) {
        let Self { source, task, reader } = self;
        match action {
            Action::Commit(writes) => return source.commit(writes),
            Action::Stream => return task.stream(source),
            Action::Read => return reader.step(source, task),
            Action::ReadEarly(split) => return reader.read_early(source, task, *split),
            Action::Send => return reader.send(task),
            Action::Rewrite => return source.file += 1,
            Action::Doubt(age) => return source.doubtful_age = *age,
            Action::Crash(batches) => task.crash(*batches),
            Action::LoseSlot => task.recover(source),
            Action::RequestSnapshot => task.restart(&[TableEvent::SnapshotRequested]),
        }
        *reader = Reader::default();
    }
}

/// Applies the topic as a consumer that adds new rows and subtracts old ones.
fn consume(task: &Task, format: FormatKind) -> Result<Rows, TestCaseError> {
    let (mut rows, mut versions) = (Rows::new(), BTreeMap::new());
    for value in task.topic.iter().filter_map(|record| record.value.as_ref()) {
        let change = reader_for(format).change(value).unwrap();
        // Some formats have the unchanged columns of an update in only one of its rows.
        let read = |images: [&Row<'_>; 2]| {
            ["id", "n"].map(|name| {
                let (_, value) = images.into_iter().flatten().find(|(it, _)| it == name).unwrap();
                value.as_ref().unwrap().parse::<u32>().unwrap()
            })
        };
        let [id, old] = read([&change.before, &change.after]);
        let [_, new] = read([&change.after, &change.before]);
        prop_assert_eq!(rows.remove(&id), (change.operation != Operation::Insert).then_some(old));
        rows.extend((change.operation != Operation::Delete).then_some((id, new)));

        if format == FormatKind::DebeziumJson {
            let record: serde_json::Value = serde_json::from_slice(value).unwrap();
            let version = record["source"]["lsn"].as_u64().unwrap();
            prop_assert!(versions.insert(id, version) < Some(version), "{record}");
        }
    }
    Ok(rows)
}

fn run(format: FormatKind, has_changelog: bool, actions: &[Action]) -> Result<(), TestCaseError> {
    let task = Task::start(format, has_changelog);
    let mut world = World { source: Source::new(), task, reader: Reader::default() };
    actions.iter().for_each(|action| world.act(action));
    world.act(&Action::Doubt(None));
    world.task.catch_up(&world.source);
    for _ in 0..100 {
        world.act(&Action::Read);
        world.act(&Action::Send);
    }

    prop_assert_eq!(consume(&world.task, format)?, world.source.rows);
    let tables = world.task.view().tables;
    prop_assert!(tables.pending.is_empty() && tables.drift(TABLE).next().is_none(), "{tables:?}");
    Ok(())
}

#[test]
fn every_record_continues_the_previous_one_of_its_key() {
    let config = ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() };
    let inputs = (proptest::sample::select(&FORMATS[..]), vec(action(), 0..300));
    let result =
        TestRunner::new(config).run(&inputs, |(format, actions)| run(format, true, &actions));
    result.unwrap();
}

#[test]
fn model_detects_a_change_before_its_snapshot_record() {
    let actions = [Action::Commit(vec![Write::Upsert(0)])];
    assert!(run(FormatKind::DebeziumJson, false, &[]).is_ok());
    assert!(run(FormatKind::DebeziumJson, false, &actions).is_err());
}
