//! The scenarios of PostgreSQL to Kafka.

mod changelogs;
mod documents;
mod owners;
mod shapes;
mod standby;
mod tables;

use anyhow::{Result, ensure};
use postgres::Client;
use serde_json::{Value, json};
use tidewire_testbed::document::Document;
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::postgres::imitation;
use tidewire_testbed::wait;
use tidewire_testbed::writer::ProducerRecord;

use super::Scenario;
use super::run::{NoAnswer, Run, StepKind, expect};
use crate::cdc::TABLE;
use crate::servers::{Broker, wait_for_markers};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario::new("cdc-start-now", start_now),
    Scenario::new("cdc-start-v2", start_with_v2_defaults),
    Scenario::new("cdc-start-lsn", start_at_lsn),
    Scenario::new("cdc-resume", resume),
    Scenario::new("cdc-resume-split", resume).with_split_positions(),
    Scenario::new("cdc-reconnect", reconnect),
    Scenario::new("cdc-catch-up", catch_up_by_sql).with_flags("short_intervals,small_backlogs"),
    Scenario::new("cdc-wait", wait_until_caught_up),
    Scenario::new("cdc-rewind", rewind),
    Scenario::new("cdc-snapshot", snapshot),
    Scenario::new("cdc-polardb", snapshot_on_polardb),
    Scenario::new("cdc-small-tables", shapes::small_tables),
    Scenario::new("cdc-key-ranges", shapes::key_ranges).with_flags("short_intervals,small_inputs"),
    Scenario::new("cdc-page-ranges", shapes::page_ranges)
        .with_flags("short_intervals,small_inputs"),
    Scenario::new("cdc-verify-group", shapes::verify_group).on_own_cluster(),
    Scenario::new("cdc-verify", verify).on_own_cluster(),
    Scenario::new("cdc-repair", repair).on_own_cluster(),
    Scenario::new("cdc-release-slot", release_slot),
    Scenario::new("cdc-backlog", keep_backlog),
    Scenario::new("cdc-recover", recover).on_own_cluster(),
    Scenario::new("cdc-fetch", fetch),
    Scenario::new("cdc-changelog", changelogs::snapshot).on_own_cluster(),
    Scenario::new("cdc-changelog-truncate", changelogs::truncate).on_own_cluster(),
    Scenario::new("cdc-changelog-repair", changelogs::repair).on_own_cluster(),
    Scenario::new("cdc-new-table", tables::join_with_a_large_row),
    Scenario::new("cdc-new-table-split", tables::join_with_a_large_row).with_split_positions(),
    Scenario::new("cdc-live-join", tables::join_while_streaming),
    Scenario::new("cdc-live-rename", tables::rename_while_streaming),
    Scenario::new("cdc-live-departure", tables::departure_while_streaming),
    Scenario::new("cdc-swap", tables::swap_of_a_listed_table).on_own_cluster(),
    Scenario::new("cdc-restricted-rename", tables::rename_of_an_excluded_table),
    Scenario::new("cdc-restricted-copy", tables::copy_of_an_excluded_table),
    Scenario::new("cdc-new-chunk", tables::new_chunk).on_own_cluster(),
    Scenario::new("cdc-scheduled-comparison", tables::scheduled_comparison).on_own_cluster(),
    Scenario::new("cdc-sample", tables::sample)
        .with_flags("short_intervals,few_compared_records,target_log_poll=2s,statistics_poll=2s"),
    Scenario::new("cdc-tombstone", tables::tombstone_during_a_pause)
        .with_flags("short_intervals,target_log_poll=2s"),
    Scenario::new("cdc-replaced-keyless", tables::replaced_without_a_key).on_own_cluster(),
    Scenario::new("cdc-consumer", consumer),
    Scenario::new("cdc-takeover", takeover),
    Scenario::new("cdc-takeover-start", start_after_takeover),
    Scenario::new("cdc-compare", compare).on_own_cluster(),
    Scenario::new("cdc-run", documents::run_without_data_directory),
    Scenario::new("cdc-reload", documents::reload_with_a_mask),
    Scenario::new("cdc-owned-topic", owners::precheck),
    Scenario::new("cdc-foreign-rows", owners::repair).on_own_cluster(),
    Scenario::new("cdc-prune", documents::prune).on_own_cluster(),
    Scenario::new("cdc-standby-resume", standby::resume).on_own_cluster(),
    Scenario::new("cdc-standby-recover", standby::recover).on_own_cluster(),
    Scenario::new("cdc-failover-verdict", standby::verdict).on_own_cluster(),
];

/// A table, and the changes that its topic must have.
struct Fixture<'a> {
    run: &'a Run<'a>,
    client: Client,
    target: &'a Broker,
    topic: String,
    last_id: i32,
    /// Debezium's `op` and the row's ID, such as `c1`.
    expected: Vec<String>,
}

impl<'a> Fixture<'a> {
    /// Removes what the lane's previous run left, and creates an empty table.
    fn new(run: &'a Run<'a>) -> Result<Self> {
        Self::on(run, run.lane.database.connect()?)
    }

    fn on(run: &'a Run<'a>, mut client: Client) -> Result<Self> {
        for publication in client.query("SELECT quote_ident(pubname) FROM pg_publication", &[])? {
            client.batch_execute(&format!("DROP PUBLICATION {}", publication.get::<_, &str>(0)))?;
        }
        client.batch_execute(&format!(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
             WHERE database = current_database() AND NOT active;
             DROP TABLE IF EXISTS t, u, u_new, v CASCADE;
             DROP SCHEMA IF EXISTS _timescaledb_catalog, _timescaledb_internal, timescaledb_information
             CASCADE; {TABLE}"
        ))?;
        let topic = format!("{}.public.t", run.name);
        let target = &run.lane.servers.target;
        Ok(Self { run, client, target, topic, last_id: 0, expected: Vec::new() })
    }

    /// Returns a task that has delivered the rows 1 and 2.
    fn running(run: &'a Run<'a>) -> Result<Self> {
        let mut fixture = Self::new(run)?;
        run.repeat(|| run.start(fixture.document("")?))?;
        fixture.insert(Some('c'))?;
        run.repeat(|| run.catch_up())?;
        Ok(fixture)
    }

    fn document(&self, lines: &str) -> Result<Document> {
        let Run { lane, name, .. } = self.run;
        let document = Document::cdc(name, &lane.database_proxy, &lane.target_proxy.bootstrap()?);
        let document = document.tables(&["t"], &self.topic).format("debezium_json");
        Ok(document.with("target.createTopics: {enabled: true, partitions: 1}").with(lines))
    }

    /// Inserts two rows in two transactions. They must arrive with this `op`, or not at all.
    fn insert(&mut self, op: Option<char>) -> Result<()> {
        for _ in 0..2 {
            self.last_id += 1;
            self.client.execute("INSERT INTO t VALUES ($1)", &[&self.last_id])?;
            self.expected.extend(op.map(|op| format!("{op}{}", self.last_id)));
        }
        Ok(())
    }

    fn wal_end(&mut self) -> Result<String> {
        Ok(self.client.query_one("SELECT pg_current_wal_lsn()::text", &[])?.get(0))
    }

    /// Creates a slot with the task's name, and the publication `theirs`.
    fn create_slot(&mut self) -> Result<()> {
        self.client.batch_execute("CREATE PUBLICATION theirs FOR TABLE t")?;
        let create = "SELECT pg_create_logical_replication_slot($1, 'pgoutput')";
        self.client.execute(create, &[&self.run.name])?;
        Ok(())
    }

    /// Inserts two rows, and deletes the one before them. The task must not stream these changes.
    fn write_missed_changes(&mut self) -> Result<()> {
        self.insert(None)?;
        self.client.execute("DELETE FROM t WHERE id = $1", &[&(self.last_id - 2)])?;
        Ok(())
    }

    fn skip_changes(&mut self) -> Result<()> {
        self.run.task("pause --wait")?;
        self.write_missed_changes()?;
        self.run.repeat(|| self.run.task("rewind --yes --to now"))?;
        self.run.repeat(|| self.run.resume())
    }

    /// Sweeps `repair`, which must restore the missed changes.
    fn restore_changes(&mut self, repair: impl FnMut() -> Result<()>) -> Result<()> {
        let repairs = ['d', 'r', 'r'].iter().zip(self.last_id - 2..);
        self.expected.extend(repairs.map(|(op, id)| format!("{op}{id}")));
        self.deliver_in_any_order(repair)
    }

    fn deliver_in_any_order(&mut self, mut deliver: impl FnMut() -> Result<()>) -> Result<()> {
        self.expected.sort();
        self.run.step(|| {
            deliver()?;
            let mut changes = self.changes()?;
            changes.sort();
            expect("the topic", &changes, &self.expected)
        })?;
        self.expected = self.changes()?;
        self.finish()
    }

    /// Sweeps a snapshot of all tables. `others` are the IDs in those after `t`. A failure can
    /// change the order of the tables.
    fn snapshot(&mut self, others: &[i32]) -> Result<()> {
        let ids = (1..=self.last_id).chain(others.iter().copied());
        self.expected.extend(ids.map(|id| format!("r{id}")));
        let run = self.run;
        let mut is_requested = false;
        let mut deliver = || {
            if !is_requested {
                run.task("snapshot")?;
                is_requested = true;
            }
            run.catch_up()
        };
        if !others.is_empty() {
            return self.deliver_in_any_order(deliver);
        }
        run.step(|| deliver().and_then(|()| self.check()))?;
        self.finish()
    }

    fn changes(&self) -> Result<Vec<String>> {
        wait_for_markers(self.target, &self.topic)?;
        let records = Reader::all(self.target, &[&self.topic])?;
        let change = |event: Value| {
            let row = if event["op"] == "d" { "before" } else { "after" };
            format!("{}{}", event["op"].as_str().unwrap_or("?"), event[row]["id"])
        };
        Ok(records.iter().filter(|it| it.value.is_some()).map(|it| change(it.json())).collect())
    }

    fn check(&self) -> Result<()> {
        expect("the topic", &self.changes()?, &self.expected)
    }

    /// Checks that the task still delivers, and has no lasting problem.
    fn finish(&mut self) -> Result<()> {
        self.insert(Some('c'))?;
        self.run.repeat(|| self.run.catch_up())?;
        self.check()?;
        self.run.wait_healthy()
    }
}

fn start_now(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    fixture.insert(Some('r'))?;
    run.step_of(StepKind::CdcStart, || run.start(fixture.document("snapshot.mode: initial")?))?;
    run.repeat(|| run.catch_up())?;
    fixture.finish()
}

fn start_with_v2_defaults(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    fixture.insert(Some('r'))?;
    // By default, the runs of a lane would share the topic.
    let dead_letters = format!("onBadRecord.deadLetterTopic: {}.dead-letters", run.name);
    run.step_of(StepKind::CdcStart, || run.start(fixture.document(&dead_letters)?.v2()))?;
    run.repeat(|| run.catch_up())?;
    fixture.finish()
}

fn start_at_lsn(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    fixture.create_slot()?;
    fixture.insert(None)?;
    let lines = format!(
        "source.slot: {{mode: existing, name: {}}}
         source.publication: {{mode: existing, name: theirs}}
         start.lsn: {}",
        run.name,
        fixture.wal_end()?
    );
    fixture.insert(Some('c'))?;
    run.step_of(StepKind::CdcStart, || run.start(fixture.document(&lines)?))?;
    fixture.finish()
}

fn resume(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run)?;
    run.rounds(|| {
        run.task("pause --wait")?;
        fixture.insert(Some('c'))?;
        run.step(|| run.resume())?;
        fixture.finish()
    })
}

/// The source ends the stream, and the owner restarts its pipeline.
fn reconnect(run: &Run<'_>) -> Result<()> {
    const END_STREAM: &str = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots \
        WHERE database = current_database() AND active";
    let mut fixture = Fixture::running(run)?;
    run.rounds(|| {
        run.step(|| {
            fixture.client.batch_execute(END_STREAM)?;
            fixture.insert(Some('c'))?;
            run.catch_up()?;
            fixture.check()
        })?;
        fixture.finish()
    })
}

/// Unpublished WAL makes the backlog long enough for several ranges.
fn catch_up_by_sql(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run)?;
    run.rounds(|| {
        run.task("pause --wait")?;
        for _ in 0..3 {
            fixture.insert(Some('c'))?;
            let padding = "SELECT pg_logical_emit_message(true, 'padding', repeat('x', 20000))";
            fixture.client.batch_execute(padding)?;
        }
        run.step(|| {
            run.resume()?;
            run.catch_up()?;
            let copies = "SELECT FROM pg_replication_slots \
                          WHERE temporary AND database = current_database()";
            wait::until("the task streams", || {
                anyhow::Ok(fixture.client.query(copies, &[])?.is_empty())
            })?;
            fixture.check()
        })?;
        fixture.finish()
    })
}

fn wait_until_caught_up(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run)?;
    run.rounds(|| {
        run.step(|| {
            fixture.insert(Some('c'))?;
            run.catch_up()?;
            fixture.check()
        })?;
        fixture.finish()
    })
}

fn rewind(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run)?;
    run.rounds(|| {
        run.task("pause --wait")?;
        fixture.insert(None)?;
        let lsn = fixture.wal_end()?;
        fixture.insert(Some('c'))?;
        run.step(|| run.task(&format!("rewind --yes --to {lsn}")))?;
        run.repeat(|| run.resume())?;
        fixture.finish()
    })
}

fn snapshot(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run)?;
    run.rounds(|| fixture.snapshot(&[]))
}

fn snapshot_on_polardb(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run)?;
    fixture.client.batch_execute(imitation::POLARDB_SNAPSHOTS)?;
    run.rounds(|| fixture.snapshot(&[]))
}

fn verify(run: &Run<'_>) -> Result<()> {
    Fixture::running(run)?.skip_changes()?;
    run.rounds(|| {
        run.step(|| {
            let tables = run.verify("", "tables")?;
            let found: Vec<_> =
                tables.iter().map(|it| json!([it["result"], it["missing"], it["extra"]])).collect();
            let expected = json!([["differs", 2, 1]]);
            expect("the verdict", &json!(found).to_string(), &expected.to_string())
        })
    })
}

/// A lookup that fails must not change the columns or the key of a definition.
fn consumer(run: &Run<'_>) -> Result<()> {
    Fixture::running(run)?;
    let define = || run.command(&format!("task consumer {} --for flink", run.name));
    let expected = run.repeat(define)?;
    run.rounds(|| run.step(|| expect("the definition", &define()?, &expected)))
}

fn repair(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run)?;
    run.rounds(|| {
        fixture.skip_changes()?;
        fixture.restore_changes(|| run.task("verify --repair --yes"))
    })
}

fn release_slot(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run)?;
    run.rounds(|| {
        fixture.insert(Some('c'))?;
        run.step(|| {
            run.task("pause --release-slot")?;
            let left = "SELECT FROM pg_replication_slots WHERE database = current_database()
                        UNION ALL SELECT FROM pg_publication";
            expect("slots and publications", &fixture.client.query(left, &[])?.len(), &0)?;
            fixture.check()
        })?;
        run.repeat(|| run.recover())?;
        fixture.finish()
    })
}

/// A count that fails must not pass for an empty backlog.
fn keep_backlog(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run)?;
    run.rounds(|| {
        run.task("pause --wait")?;
        fixture.insert(Some('c'))?;
        run.step(|| {
            let output = run.output(&format!("task pause --release-slot {}", run.name));
            ensure!(output.code != 0, "the slot is released without a confirmation");
            ensure!(output.stderr.contains("discards 2 undelivered"), NoAnswer(output.stderr));
            Ok(())
        })?;
        run.repeat(|| run.resume())?;
        fixture.finish()
    })
}

fn recover(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run)?;
    run.rounds(|| {
        run.repeat(|| run.task("pause --release-slot"))?;
        fixture.write_missed_changes()?;
        fixture.restore_changes(|| run.recover())
    })
}

fn fetch(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    let note = "n".repeat(3_000);
    fixture.client.batch_execute(&format!(
        "ALTER TABLE t ADD n serial, ALTER note SET STORAGE EXTERNAL; INSERT INTO t VALUES (1, '{note}')"
    ))?;
    run.repeat(|| run.start(fixture.document("source.unchangedValues: fetch")?))?;
    run.rounds(|| {
        run.step(|| {
            let update = "UPDATE t SET n = DEFAULT RETURNING n";
            let n: i32 = fixture.client.query_one(update, &[])?.get(0);
            run.catch_up()?;
            let records = Reader::all(fixture.target, &[&fixture.topic])?;
            let mut row = records.last().map(|it| it.json()["after"].take()).unwrap_or_default();
            let is_pending = row["n"] != n || row["note"] == "__debezium_unavailable_value";
            ensure!(!is_pending, NoAnswer("the complete row has not arrived".to_owned()));
            expect("the value", &row["note"].take(), &json!(note))
        })?;
        run.wait_healthy()
    })
}

/// Production has the same records, but does not compress them.
fn compare(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    let production =
        std::mem::replace(&mut fixture.topic, format!("rehearsal.{}.public.t", run.name));
    run.repeat(|| run.start(fixture.document("")?))?;
    fixture.finish()?;
    let copy =
        |it: Record| ProducerRecord { key: it.key, value: it.value, ..ProducerRecord::default() };
    let records: Vec<_> =
        Reader::all(fixture.target, &[&fixture.topic])?.into_iter().map(copy).collect();
    fixture.target.create_topic(&production, 1, &[("compression.type", "uncompressed")])?;
    fixture.target.send(&production, &records);
    run.rounds(|| {
        run.step(|| {
            let output = run.output(&format!("task compare {} -o json", run.name));
            ensure!([0, 1].contains(&output.code), NoAnswer(output.stderr));
            let report: Value = serde_json::from_str(&output.stdout)?;
            expect(
                "the counts",
                &json!([report["equal"], report["counts"]]),
                &json!([2, {"codec": 1}]),
            )
        })
    })
}

fn takeover(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    let document = run.import(&run_debezium(&mut fixture)?)?;
    run.repeat(|| run.start(&document))?;
    fixture.finish()
}

/// The task reads Debezium's last records when it starts.
fn start_after_takeover(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    let import = format!("import {} --take-over", run_debezium(&mut fixture)?);
    let document = run.repeat(|| run.command(&import))?;
    run.step_of(StepKind::CdcStart, || run.start(&document))?;
    fixture.finish()
}

/// Leaves what a killed connector leaves. Returns the arguments that import it.
fn run_debezium(fixture: &mut Fixture<'_>) -> Result<String> {
    let Run { lane, name, .. } = fixture.run;
    fixture.create_slot()?;
    fixture.insert(Some('c'))?;
    let offsets = format!("{name}-offsets");
    deliver_as_debezium(fixture, &offsets)?;
    fixture.insert(Some('c'))?;

    let database = &lane.database_proxy;
    let connector = json!({"name": name, "config": {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "database.hostname": database.host,
        "database.port": database.port.to_string(),
        "database.dbname": database.database,
        "database.user": database.user,
        "database.password": database.password,
        "plugin.name": "pgoutput",
        "slot.name": name,
        "publication.name": "theirs",
        "topic.prefix": name,
        "table.include.list": "public.t",
    }});

    let worker = format!(
        "bootstrap.servers={}
         group.id={name}
         offset.storage.topic={offsets}
         key.converter=org.apache.kafka.connect.json.JsonConverter
         value.converter=org.apache.kafka.connect.json.JsonConverter
         key.converter.schemas.enable=false
         value.converter.schemas.enable=false",
        lane.target_proxy.bootstrap()?
    );

    let [connector, worker] = [connector.to_string(), worker].map(|text| lane.cluster.file(text));
    Ok(format!("{connector} --worker {worker} --from-version 3.7.0 --store-secrets"))
}

/// Writes the records of the two inserts in the slot, but stores only the offset of the first.
fn deliver_as_debezium(fixture: &mut Fixture<'_>, offsets: &str) -> Result<()> {
    let name = fixture.run.name;
    let inserts_and_commits = "SELECT (lsn - '0/0')::bigint, xid::text::bigint
        FROM pg_logical_slot_peek_binary_changes($1, NULL, NULL, 'proto_version', '1', 'publication_names', 'theirs')
        WHERE chr(get_byte(data, 0)) IN ('I', 'C')";
    let messages = fixture.client.query(inserts_and_commits, &[&name])?;

    let record = |key: Value, value: Value| ProducerRecord {
        key: Some(key.to_string().into()),
        ..ProducerRecord::value(value.to_string())
    };
    let mut events = Vec::new();
    let mut commits = Vec::<i64>::new();
    for (id, transaction) in (1..).zip(messages.chunks(2)) {
        let [lsn, xid]: [i64; 2] = [0, 1].map(|column| transaction[0].get(column));
        let sequence = json!([commits.last().map(ToString::to_string), lsn.to_string()]);
        let source = json!({
            "connector": "postgresql", "name": name, "txId": xid, "lsn": lsn,
            "sequence": sequence.to_string(),
        });
        let row = json!({"id": id});
        events.push(record(row.clone(), json!({"op": "c", "after": row, "source": source})));
        commits.push(transaction[1].get(0));
    }

    let offset = json!({"lsn": commits[0], "lsn_commit": commits[0], "messageType": "COMMIT"});
    let stored = vec![record(json!([name, {"server": name}]), offset)];
    for (topic, records) in [(fixture.topic.as_str(), events), (offsets, stored)] {
        fixture.target.create_topic(topic, 1, &[])?;
        fixture.target.send(topic, &records);
    }
    Ok(())
}
