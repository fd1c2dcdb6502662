//! Runs the backfill, the decoder, the merger, the encoder and the comparison against a model of a
//! table, in random orders of writes, reads, errors, crashes and recoveries.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod compare;
mod old_rows;
mod source;
mod steps;
mod task;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Waker};
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestRunner};
use serde_json::json;
use tidewire_cdc::encode::reader::DeliveredColumns;
use tidewire_cdc::encode::reader_for;
use tidewire_cdc::snapshot::backfill::{self, BackfillSettings};
use tidewire_cdc::stream::tracker::TrackerMessage;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::tables::table_state::TableEvent;
use tidewire_cdc::values::change::ChangeOperation;
use tidewire_shared::DriftCause;
use tidewire_shared::documents::spec::{FormatKind, OnDrift};

use self::source::{KEYS, Rows, Source, TABLE, Write};
use self::steps::ModelSteps;
use self::task::Task;
use crate::stream::{rules, set_of};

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
    /// The backfill takes its next step.
    Read,
    /// Its next step reads the table whole, or the range after this key on a second connection.
    ReadEarly(u32),
    /// Its next step at the source fails.
    Fail,
    /// Its messages reach the merger, up to the next chunks.
    Send,
    /// The topic cannot be read for the next truncate.
    FailTruncate,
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
        2 => Just(Write::Truncate),
    ];
    prop_oneof![
        50 => vec(write, 1..4).prop_map(Action::Commit),
        70 => Just(Action::Stream),
        220 => Just(Action::Read),
        5 => Just(Action::Fail),
        30 => (0..KEYS).prop_map(Action::ReadEarly),
        130 => Just(Action::Send),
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
    /// The backfill's messages on their way to the merger.
    mailbox: VecDeque<TrackerMessage>,
    /// The key of the last [`Action::ReadEarly`].
    split: Option<u32>,
    fails_next_step: bool,
    failed_steps: u32,
}

impl World {
    fn new(format: FormatKind, has_changelog: bool) -> Self {
        Self {
            source: Source::new(),
            task: Task::start(format, has_changelog),
            mailbox: VecDeque::new(),
            split: None,
            fails_next_step: false,
            failed_steps: 0,
        }
    }

    /// Performs `actions`, and then lets the task finish undisturbed.
    fn run(self, actions: &[Action]) -> Self {
        let mut document = tidewire_samples::postgres_task();
        document.snapshot.on_drift = OnDrift::Repair;
        document.snapshot.max_repair_rows = Some(KEYS.into());
        let settings = BackfillSettings {
            task: &document,
            limits: tidewire_shared::documents::spec::Limits::default(),
            charset: None,
            repair_pause: Duration::from_secs(60),
            has_small_inputs: false,
        };

        let world = RefCell::new(self);
        let start = || Box::pin(backfill::run(settings, ModelSteps::new(&world)));
        let mut machine = start();
        let calm = [Action::Doubt(None), Action::Stream, Action::Read, Action::Send];
        for action in actions.iter().chain(calm.iter().cycle().take(1_200)) {
            world.borrow_mut().act(action);
            match action {
                Action::Read => assert!(
                    machine.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending()
                ),
                Action::Crash(_) | Action::LoseSlot | Action::RequestSnapshot => {
                    world.borrow_mut().mailbox.clear();
                    machine = start();
                }
                _ => {}
            }
        }

        drop(machine);
        let mut world = world.into_inner();
        world.task.restart(&[]);
        world
    }

    fn act(&mut self, action: &Action) {
        let Self { source, task, .. } = self;
        match action {
            Action::Commit(writes) => source.commit(writes),
            Action::Stream => task.stream(source),
            Action::Read => {}
            Action::ReadEarly(split) => self.split = Some(*split),
            Action::Fail => self.fails_next_step = true,
            Action::FailTruncate => task.fails_next_truncate = true,
            Action::Send => {
                let chunks =
                    self.mailbox.iter().position(|it| matches!(it, TrackerMessage::Chunks(_)));
                let count = chunks.map_or(self.mailbox.len(), |at| at + 1);
                self.mailbox.drain(..count).for_each(|event| task.handle(event));
            }
            Action::Rewrite => source.file += 1,
            Action::Doubt(age) => source.doubtful_age = *age,
            Action::Crash(batches) => task.crash(*batches),
            Action::LoseSlot => task.recover(source),
            Action::RequestSnapshot => task.restart(&[TableEvent::SnapshotRequested]),
        }
    }

    /// Compares the topic with the table. Returns the value of `n` in each record that writes a
    /// row.
    fn check(&mut self) -> Result<Vec<u32>, TestCaseError> {
        let tables = self.task.view().tables;
        let is_broken = tables.changelog(TABLE).is_some_and(|changelog| changelog.is_broken);
        prop_assert!(!is_broken || self.task.unread_truncates > 0, "{tables:?}");
        let warnings: Vec<_> = tables.drift(TABLE).collect();
        prop_assert_eq!(
            warnings,
            is_broken.then_some(DriftCause::ChangelogBroken).as_slice().to_vec()
        );
        prop_assert!(tables.pending.is_empty(), "{tables:?}");

        let (rows, written) = consume(&self.task, !is_broken)?;
        prop_assert_eq!(&rows, &self.source.rows);
        Ok(written)
    }
}

/// Applies the topic as a consumer that adds new rows and subtracts old ones.
fn consume(task: &Task, is_changelog: bool) -> Result<(Rows, Vec<u32>), TestCaseError> {
    let format = task.config.format.kind;
    let mut written = Vec::new();
    let (mut rows, mut versions) = (Rows::new(), BTreeMap::new());
    for value in task.topic.iter().filter_map(|record| record.value.as_ref()) {
        let change = reader_for(format).change(value).unwrap();
        // Some formats have the unchanged columns of an update in only one of its rows.
        let read = |images: [&DeliveredColumns<'_>; 2]| {
            ["id", "n"].map(|name| {
                let (_, value) = images.into_iter().flatten().find(|(it, _)| it == name).unwrap();
                value.as_ref().unwrap().parse::<u32>().unwrap()
            })
        };
        let [id, old] = read([&change.before, &change.after]);
        let [_, new] = read([&change.after, &change.before]);
        let previous = rows.remove(&id);
        if is_changelog {
            prop_assert_eq!(previous, (change.operation != ChangeOperation::Insert).then_some(old));
        }
        written.extend((change.operation != ChangeOperation::Delete).then_some(new));
        rows.extend((change.operation != ChangeOperation::Delete).then_some((id, new)));

        if format == FormatKind::DebeziumJson {
            let record: serde_json::Value = serde_json::from_slice(value).unwrap();
            let version = record["source"]["lsn"].as_u64().unwrap();
            prop_assert!(versions.insert(id, version) < Some(version), "{record}");
        }
    }
    Ok((rows, written))
}

fn for_all(
    action: impl Strategy<Value = Action>,
    test: impl Fn(World, &[Action]) -> Result<(), TestCaseError>,
) {
    let config = ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() };
    let inputs = (proptest::sample::select(&FORMATS[..]), vec(action, 0..450));
    TestRunner::new(config)
        .run(&inputs, |(format, actions)| test(World::new(format, true), &actions))
        .unwrap();
}

#[test]
fn every_record_continues_the_previous_one_of_its_key() {
    let failed_steps = Cell::new(0);
    for_all(action(), |world, actions| {
        let mut world = world.run(actions);
        failed_steps.set(failed_steps.get() + world.failed_steps);
        world.check().map(drop)
    });
    assert!(failed_steps.get() > 100);
}

#[test]
fn snapshot_of_a_task_with_masks_waits_for_the_catalog() {
    let has_snapshot = |masks, observes_catalog| {
        let mut rules = rules(&[("public", "t", "t")]);
        rules[0].masks = serde_json::from_value(masks).unwrap();

        let mut world = World::new(FormatKind::DebeziumJson, false);
        set_of(&mut world.task.options).rules = TaskTables::new(&rules).unwrap();
        world.task.observes_catalog = observes_catalog;
        world.task.restart(&[]);
        world.run(&[]).task.view().tables.pending.is_empty()
    };
    let masks = json!([{"matching": [".*email"], "replace": "***"}]);

    assert!(has_snapshot(json!([]), false));
    assert!(!has_snapshot(masks.clone(), false));
    assert!(has_snapshot(masks, true));
}

#[test]
fn every_change_after_the_first_snapshot_has_exactly_one_record() {
    // A recovery has a gap, and the snapshot of a broken changelog repeats its rows.
    let without_gaps = action().prop_map(|action| match action {
        Action::LoseSlot | Action::RequestSnapshot => Action::FailTruncate,
        action => action,
    });
    let unread_truncates = Cell::new(0);
    for_all(without_gaps, |world, actions| {
        let mut world = world.run(&[]).run(actions);
        unread_truncates.set(unread_truncates.get() + world.task.unread_truncates);

        // Only the two halves of a key change share an identity.
        let records = world.task.topic.iter().filter(|record| record.value.is_some());
        let identities: Vec<_> =
            records.map(|it| (it.identity.commit_lsn, it.identity.sequence)).collect();
        prop_assert!(
            identities.is_sorted() && identities.chunk_by(PartialEq::eq).all(|it| it.len() <= 2)
        );

        let mut written = world.check()?;
        written.retain(|n| *n > 0);
        prop_assert_eq!(written, world.source.written);
        Ok(())
    });
    assert!(unread_truncates.get() > 10);
}

#[test]
fn model_detects_a_change_before_its_snapshot_record() {
    let check = |actions| World::new(FormatKind::DebeziumJson, false).run(actions).check();
    let actions = [Action::Commit(vec![Write::Upsert(0)])];
    assert!(check(&[]).is_ok());
    assert!(check(&actions).is_err());
}
