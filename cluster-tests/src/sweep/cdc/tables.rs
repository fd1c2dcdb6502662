//! The scenarios in which a task follows its tables without a command.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;
use tidewire_testbed::wait;
use tidewire_testbed::writer::ProducerRecord;

use super::Fixture;
use crate::cdc::HYPERTABLE;
use crate::items;
use crate::sweep::run::{NoAnswer, Run};

/// A step that takes longer is repeated without its failure.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

impl Fixture<'_> {
    fn wait_for_changes(&self) -> Result<()> {
        let has_all = || anyhow::Ok(self.changes()?.len() >= self.expected.len());
        wait::within(DELIVERY_TIMEOUT, "the rows have arrived", has_all)
            .map_err(|error| anyhow::Error::from(NoAnswer(error.to_string())))?;
        self.check()
    }
}

/// A table that was left out gets a key. Its topic exists, but is too small for its rows.
pub(super) fn join_with_a_large_row(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    fixture.client.batch_execute(
        "CREATE TABLE u (id int PRIMARY KEY);
         ALTER TABLE t DROP CONSTRAINT t_pkey, ALTER note SET DEFAULT repeat('x', 30000)",
    )?;
    fixture.insert(Some('r'))?;
    fixture.target.create_topic(&fixture.topic, 1, &[("max.message.bytes", "20000")])?;
    let lines = format!(
        "objects.0: {{tables: ['public.?'], topic: '{}.public.{{table}}'}}
         snapshot.mode: initial
         unpublishableTables: leave_out
         source.unchangedValues: fetch
         target.createTopics: {{enabled: true, partitions: 1, compactAfter: 7d, raiseSizeLimit: true}}",
        run.name
    );
    run.repeat(|| run.start(fixture.document(&lines)?))?;
    run.repeat(|| run.catch_up())?;

    let mut statement = "ALTER TABLE t ADD PRIMARY KEY (id)";
    run.step(|| {
        fixture.client.batch_execute(std::mem::take(&mut statement))?;
        fixture.wait_for_changes()
    })?;
    fixture.finish()
}

/// Starts a task with a topic for each table of a one-letter name. `schema` runs before that.
fn with_topic_per_table<'a>(run: &'a Run<'a>, schema: &str, lines: &str) -> Result<Fixture<'a>> {
    let mut fixture = Fixture::new(run)?;
    fixture.client.batch_execute(schema)?;
    let document = fixture.document(&format!(
        "objects.0.tables: ['public.?']
         objects.0.topic: '{}.public.{{table}}'
         snapshot.mode: initial
         {lines}",
        run.name
    ))?;
    run.repeat(|| run.start(&document))?;
    run.repeat(|| run.catch_up())?;
    Ok(fixture)
}

/// Sweeps `ddl`, after which the table `t` exists and has one row.
fn become_t(mut fixture: Fixture<'_>, mut ddl: &str) -> Result<()> {
    fixture.expected.push("r0".to_owned());
    fixture.run.step(|| {
        fixture.client.batch_execute(std::mem::take(&mut ddl))?;
        let has_topic = || -> Result<bool> {
            let status = fixture.run.lane.cluster.task(fixture.run.name)?;
            Ok(items(&status["tables"]).any(|table| table["topic"] == *fixture.topic))
        };
        wait::within(DELIVERY_TIMEOUT, "the table has joined", has_topic)
            .map_err(|error| anyhow::Error::from(NoAnswer(error.to_string())))?;
        fixture.wait_for_changes()
    })?;
    fixture.finish()
}

pub(super) fn join_while_streaming(run: &Run<'_>) -> Result<()> {
    let fixture = with_topic_per_table(run, "ALTER TABLE t RENAME TO u", "")?;
    become_t(fixture, "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (0)")
}

pub(super) fn rename_while_streaming(run: &Run<'_>) -> Result<()> {
    let schema = "ALTER TABLE t RENAME TO u; INSERT INTO u VALUES (0)";
    become_t(with_topic_per_table(run, schema, "")?, "ALTER TABLE u RENAME TO t")
}

/// An edit excludes `u`. All tables share the topic of `t`, which would thus show its rows.
pub(super) fn departure_while_streaming(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    fixture.client.batch_execute("CREATE TABLE u (id int PRIMARY KEY)")?;
    let all = fixture.document("objects.0.tables: ['public.?']")?;
    run.repeat(|| run.start(&all))?;
    let edited = all.with("objects.0.exclude: [public.u]");
    run.step(|| run.start(&edited))?;
    fixture.client.batch_execute("INSERT INTO u VALUES (-1)")?;
    fixture.finish()
}

pub(super) fn swap_of_a_listed_table(run: &Run<'_>) -> Result<()> {
    let lines = "objects.0.tables: [public.t, public.v]\nsnapshot.onDrift: repair";
    let schema = "CREATE TABLE v (id int PRIMARY KEY); INSERT INTO t VALUES (-1)";
    let mut fixture = with_topic_per_table(run, schema, lines)?;
    fixture.expected.extend(["r-1", "r0", "d-1"].map(str::to_owned));
    let mut ddl = "CREATE TABLE u_new (LIKE t INCLUDING ALL); INSERT INTO u_new VALUES (0);
                   ALTER TABLE t RENAME TO u; ALTER TABLE u_new RENAME TO t";
    run.step(|| {
        fixture.client.batch_execute(std::mem::take(&mut ddl))?;
        fixture.wait_for_changes()
    })?;
    fixture.finish()
}

pub(super) fn rename_of_an_excluded_table(run: &Run<'_>) -> Result<()> {
    hold_back(run, "ALTER TABLE u RENAME TO v", "ALTER TABLE v RENAME TO u")
}

pub(super) fn copy_of_an_excluded_table(run: &Run<'_>) -> Result<()> {
    let copy = "CREATE TABLE u_new (LIKE u INCLUDING ALL); INSERT INTO u_new TABLE u";
    hold_back(run, copy, "DROP TABLE u_new")
}

/// While the task is paused, `ddl` puts the row of the excluded table `u` under a selected name.
/// All tables share the topic of `t`, which would thus show that row.
fn hold_back(run: &Run<'_>, ddl: &str, undo: &str) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    fixture
        .client
        .batch_execute("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (-1)")?;
    let lines = "objects.0.tables: ['public.?', 'public.?_new']\nobjects.0.exclude: [public.u]\nsnapshot.mode: initial";
    run.repeat(|| run.start(fixture.document(lines)?))?;
    run.repeat(|| run.catch_up())?;

    let is_waiting = || -> Result<bool> {
        let status = run.lane.cluster.task(run.name)?;
        Ok(items(&status["tables"]).any(|table| table["state"] == "waiting"))
    };
    run.rounds(|| {
        run.task("pause --wait")?;
        fixture.client.batch_execute(ddl)?;
        fixture.insert(Some('c'))?;
        run.step(|| {
            run.resume()?;
            fixture.wait_for_changes()?;
            wait::within(DELIVERY_TIMEOUT, "the table waits", is_waiting)
                .map_err(|error| anyhow::Error::from(NoAnswer(error.to_string())))?;
            fixture.check()
        })?;
        fixture.client.batch_execute(undo)?;
        fixture.finish()
    })
}

pub(super) fn new_chunk(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    fixture.client.batch_execute(HYPERTABLE)?;
    let lines = "source.hypertables: true\nsnapshot: {mode: initial, onDrift: repair}";
    run.repeat(|| run.start(fixture.document(lines)?))?;
    run.repeat(|| run.catch_up())?;
    run.rounds(|| {
        fixture.last_id += 1;
        fixture.expected.push(format!("r{}", fixture.last_id));
        let mut statement = format!("CALL chunk({})", fixture.last_id);
        run.step(|| {
            fixture.client.batch_execute(&std::mem::take(&mut statement))?;
            fixture.wait_for_changes()
        })?;
        run.wait_healthy()
    })
}

/// A request that fails must not pass for a difference, and must not end the schedule.
pub(super) fn scheduled_comparison(run: &Run<'_>) -> Result<()> {
    compare(run, 1, "matched")
}

pub(super) fn sample(run: &Run<'_>) -> Result<()> {
    compare(run, 6, "sampled")
}

/// A request that fails must not explain another producer's record, so the next owner reports it.
pub(super) fn tombstone_during_a_pause(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    fixture.insert(Some('r'))?;
    run.repeat(|| run.start(fixture.document("snapshot: {mode: initial, verifyInterval: 1h}")?))?;
    let has_verdict = |result: &str| {
        let status = run.lane.cluster.task(run.name)?;
        anyhow::Ok(status["tables"][0]["verdict"]["result"] == result)
    };
    wait::until("the table matches", || has_verdict("matched"))?;
    run.task("pause --wait")?;
    let key = fixture.target.records(&fixture.topic).remove(0).key;
    fixture.target.send(&fixture.topic, &[ProducerRecord { key, ..ProducerRecord::default() }]);
    run.task("resume")?;
    run.step(|| {
        wait::within(DELIVERY_TIMEOUT, "the table differs", || has_verdict("differs"))
            .map_err(|error| NoAnswer(error.to_string()).into())
    })
}

fn compare(run: &Run<'_>, inserts: usize, result: &str) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    for _ in 0..inserts {
        fixture.insert(Some('r'))?;
    }
    run.repeat(|| run.start(fixture.document("snapshot: {mode: initial, verifyInterval: 1s}")?))?;
    run.repeat(|| run.catch_up())?;
    run.rounds(|| {
        // The first comparison may have begun before the step.
        run.step(|| wait_for_next(run, result).and_then(|()| wait_for_next(run, result)))?;
        fixture.finish()
    })
}

fn wait_for_next(run: &Run<'_>, result: &str) -> Result<()> {
    let table = || -> Result<Value> { Ok(run.lane.cluster.task(run.name)?["tables"][0].clone()) };
    let earlier = table()?["verdict"]["at"].take();
    let is_new = |verdict: &Value| verdict["result"] == result && verdict["at"] != earlier;
    let waited = wait::within(DELIVERY_TIMEOUT, "the table is compared", || {
        table().map(|table| is_new(&table["verdict"]))
    });

    let status = table()?;
    ensure!(items(&status["drift"]).next().is_none(), "a false difference: {status}");
    waited.map_err(|error| anyhow::Error::from(NoAnswer(error.to_string())))?;
    Ok(())
}

/// Consumers end up with only the rows of the new table, unless that has a warning.
pub(super) fn replaced_without_a_key(run: &Run<'_>) -> Result<()> {
    let create = |id: i32| {
        format!(
            "DROP TABLE t; CREATE TABLE t (id int); ALTER TABLE t REPLICA IDENTITY FULL;
             INSERT INTO t VALUES ({id})"
        )
    };
    let mut fixture = Fixture::new(run)?;
    fixture.client.batch_execute(&create(1))?;
    let lines = format!(
        "objects.0: {{tables: ['public.*'], topic: {}}}\nsnapshot: {{mode: initial, method: auto, onDrift: repair}}",
        fixture.topic
    );
    run.repeat(|| run.start(fixture.document(&lines)?))?;
    run.repeat(|| run.catch_up())?;

    let mut statements = create(2);
    run.step(|| {
        fixture.client.batch_execute(&std::mem::take(&mut statements))?;
        let changes = wait::within(DELIVERY_TIMEOUT, "the new row arrives", || {
            let changes = fixture.changes()?;
            anyhow::Ok(changes.contains(&"r2".to_owned()).then_some(changes))
        });
        let changes = changes.map_err(|error| NoAnswer(error.to_string()))?;
        ensure!(changes == ["r1", "d1", "r2"] || was_warned(run), "the topic has {changes:?}");
        Ok(())
    })
}

/// Whether the task has said that it could not delete the rows of a replaced table.
fn was_warned(run: &Run<'_>) -> bool {
    let is_logged = || {
        let log = run.lane.cluster.cli_ok(&["task", "logs", run.name]);
        log.map(|log| log.contains("rows of a replaced table may remain"))
    };
    wait::within(DELIVERY_TIMEOUT, "the task warns", is_logged).is_ok()
}
