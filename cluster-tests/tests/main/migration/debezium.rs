//! Takes over from Debezium under load, by following the guide.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use tempfile::TempDir;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::connect::WorkerOptions;
use tidewire_testbed::servers::postgres::{POSTGRES_VERSION, PostgresAddress};
use tidewire_testbed::servers::{Connect, Postgres, http};
use tidewire_testbed::wait;

use super::{block, follow, follow_when_stopped};

/// The first rows are in the snapshot, and each transaction updates some of them.
const TABLES: &str = "CREATE TABLE orders (id serial PRIMARY KEY, version int NOT NULL DEFAULT 0,
      note text, aggregatetype text DEFAULT 'orders');
    INSERT INTO orders SELECT FROM generate_series(1, 20); CREATE TABLE keyless (id int)";
const TRANSACTION: &str = "INSERT INTO orders SELECT FROM generate_series(1, 3);
    UPDATE orders SET version = version + 1 WHERE id IN (1 + currval('orders_id_seq') % 20, 7);
    DELETE FROM orders WHERE id = currval('orders_id_seq')";
const COPIED_ROWS: u64 = 12_000;

/// The guide's connector, under another name.
struct Connector {
    name: &'static str,
    address: PostgresAddress,
    topic: String,
    folder: TempDir,
}

impl Connector {
    fn start(name: &'static str, connect: &Connect, properties: &[(&str, &str)]) -> Result<Self> {
        Self::start_on(postgres(), name, connect, properties)
    }

    fn start_on(
        server: &Postgres,
        name: &'static str,
        connect: &Connect,
        properties: &[(&str, &str)],
    ) -> Result<Self> {
        let address = server.create_database(&format!("takeover_{name}"))?;
        address.connect()?.batch_execute(TABLES)?;
        let (topic, folder) = (format!("takeover-{name}.public.orders"), tempfile::tempdir()?);
        kafka().create_topic(&topic, 6, &[])?;
        let mut json: Value =
            serde_json::from_str(block("Replacing a Debezium connector", "json"))?;
        let own = [
            ("database.hostname", &address.host),
            ("database.port", &address.port.to_string()),
            ("database.dbname", &address.database),
            ("database.user", &address.user),
            ("database.password", &address.password),
            ("slot.name", &address.database),
            ("topic.prefix", &format!("takeover-{name}")),
        ];
        for (property, value) in
            own.map(|(name, value)| (name, value.as_str())).iter().chain(properties)
        {
            json["config"][property] = json!(value);
        }
        json["name"] = json!(name);
        fs::write(folder.path().join("connector.json"), json.to_string())?;
        fs::copy(connect.settings_file(), folder.path().join("connect-distributed.properties"))?;
        connect.submit(&json.to_string())?;
        let connector = Self { name, address, topic, folder };
        connector.wait_for_records(20);
        Ok(connector)
    }

    fn records(&self) -> u64 {
        kafka().stable_offsets(&self.topic).unwrap()
    }

    fn wait_for_records(&self, count: u64) {
        until("records arrive", || self.records() >= count);
    }

    /// Waits until the topic has the newest row of this moment, or a later one.
    fn wait_until_current(&self) {
        let mut client = self.address.connect().unwrap();
        let newest: i32 = client.query_one("SELECT max(id) FROM orders", &[]).unwrap().get(0);
        let is_current = |record: &Record| {
            let key: Value = serde_json::from_slice(record.key.as_ref().unwrap()).unwrap();
            key["payload"]["id"].as_i64() >= Some(newest.into())
        };
        until("the connector is current", || kafka().records(&self.topic).iter().any(is_current));
    }

    /// Runs `steps` while transactions commit, and then checks the topic.
    fn under_load(&self, steps: impl FnOnce()) -> Result<()> {
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut client = self.address.connect().unwrap();
                while !is_done.load(Ordering::Relaxed) {
                    client.batch_execute(TRANSACTION).unwrap();
                    thread::sleep(Duration::from_millis(200));
                }
            });
            let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(steps));
            is_done.store(true, Ordering::Relaxed);
            outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        });
        self.assert_each_change_once()?;
        (cluster(), self.name).run("delete --yes");
        Ok(())
    }

    /// Takes over without the REST API, and returns the task's document.
    fn take_over(&self) -> String {
        let stderr = follow_when_stopped("Without a running worker", self.folder.path(), "");
        assert!(!stderr.contains("repeat"), "{stderr}");
        self.wait_for_records(self.records() + 80);
        fs::read_to_string(self.folder.path().join("orders.yaml")).unwrap()
    }

    fn stop(&self, connect: &Connect) {
        http("PUT", &format!("{}/connectors/{}/stop", connect.url(), self.name), "").unwrap();
    }

    /// Imports the saved files with `flags`.
    fn import(&self, flags: &str) -> String {
        let folder = self.folder.path().display();
        format!(
            "import {folder}/connector.json --worker {folder}/connect-distributed.properties --from-version 3.7 {flags}"
        )
    }

    fn assert_each_change_once(&self) -> Result<()> {
        let changes = "SELECT 2 * (last_value - count(*)) + last_value + sum(version) FROM orders, orders_id_seq GROUP BY last_value";
        let count: i64 = self.address.connect()?.query_one(changes, &[])?.get(0);
        let count = count.cast_unsigned();
        // Offsets are cheaper to read, but include transaction markers.
        let has_all =
            || self.records() >= count && kafka().records(&self.topic).len() as u64 >= count;
        // After a timeout, the comparison names the missing row.
        drop(wait::until("all records arrive", has_all));
        let mut delivered = BTreeMap::<i64, (Vec<String>, BTreeSet<_>)>::new();
        for record in kafka().records(&self.topic) {
            let key: Value = serde_json::from_slice(record.key.as_ref().unwrap())?;
            let (changes, places) =
                delivered.entry(key["payload"]["id"].as_i64().unwrap()).or_default();
            let value = record.value.is_some().then(|| record.json()["payload"].take());
            changes.push(value.map_or_else(
                || "tombstone".to_owned(),
                |it| format!("{}{}", it["op"].as_str().unwrap(), it["after"]["version"]),
            ));
            places.insert((record.partition, record.key));
        }
        let query = "SELECT g, version FROM generate_series(1, (SELECT last_value FROM orders_id_seq)) g LEFT JOIN orders ON id = g";
        for row in self.address.connect()?.query(query, &[])? {
            let (id, version): (i64, Option<i32>) = (row.get(0), row.get(1));
            let mut expected = vec![if id <= 20 { "r0" } else { "c0" }.to_owned()];
            match version {
                Some(last) => expected.extend((1..=last).map(|it| format!("u{it}"))),
                None => expected.extend(["dnull", "tombstone"].map(str::to_owned)),
            }
            let (changes, places) = delivered.remove(&id).unwrap_or_default();
            assert_eq!(changes, expected, "row {id} of {}", self.name);
            assert_eq!(places.len(), 1, "row {id} has one key and one partition");
        }
        assert!(delivered.is_empty());
        Ok(())
    }
}

/// Has Connect's defaults: schemas in keys, and an offset that is stored rarely.
fn start_worker(group: &str) -> Result<Connect> {
    let settings = "key.converter.schemas.enable=true\nvalue.converter.schemas.enable=true\n\
                    offset.flush.interval.ms=600000\nsession.timeout.ms=20000\nheartbeat.interval.ms=1000";
    Connect::with(
        kafka(),
        WorkerOptions { group: Some(group), settings, ..Default::default() },
        &[],
    )
}

#[test(
    guarantee = "A takeover from Debezium delivers each change once, under the same key and in \
                 the same partition",
    guarantee = "A rehearsal leaves Debezium undisturbed, `task compare` finds each kind of \
                 difference, and an undo repeats nothing"
)]
fn guide_rehearses_compares_takes_over_and_undoes() -> Result<()> {
    let connect = start_worker("switch")?;
    let connector = Connector::start("orders", &connect, &[])?;
    let step = |heading, expected| {
        let (code, stderr) = follow(heading, connector.folder.path(), &connect.url());
        assert_eq!(code, expected, "{heading}: {stderr}");
        stderr
    };
    assert_mentions(&step("Read", 0), &["tasks.max", "not its position"]);
    step("Rehearse", 0);
    assert_mentions(&step("Compare", 4), &["no change in common"]);
    connector.under_load(|| {
        connector.wait_for_records(100);
        (cluster(), "orders-rehearsal").catch_up();
        step("Compare", 0);
        find_planted_differences(&connector);
        step("Check", 0);
        assert_mentions(&step("Take over", 4), &["is still running"]);
        step("Stop the connector", 0);
        let stderr = follow_when_stopped("Take over", connector.folder.path(), &connect.url());
        assert!(!stderr.contains("warning"), "{stderr}");
        connector.wait_for_records(connector.records() + 80);
        step("Undo", 0);
        connector.wait_for_records(connector.records() + 80);
    })
}

/// Replaces the rehearsal with ones that have other settings.
fn find_planted_differences(connector: &Connector) {
    let (task, topic) = ((cluster(), "orders-rehearsal"), format!("rehearsal.{}", connector.topic));
    let mut records = kafka().records(&topic);
    // A tombstone has no LSN, so a repeated one after the last other tombstone is not compared.
    records.retain(|record| record.value.is_some());
    let Record { partition, key, value, headers, .. } = records.swap_remove(records.len() / 2);
    let original = cluster().query(&connector.import("--rehearse"))["documents"][0].take();
    let plant = |topic: &str, change: &dyn Fn(&mut Value)| {
        let mut document = original.clone();
        change(&mut document);
        task.run("delete --yes");
        cluster().apply(document, "--start --wait");
        let before = kafka().stable_offsets(topic).unwrap();
        until("records arrive", || kafka().stable_offsets(topic).unwrap() > before + 50);
        connector.wait_until_current();
        let output = cluster().exits("task compare orders-rehearsal -o json", 1, &[]);
        serde_json::from_str::<Value>(&output.stdout).unwrap()
    };
    kafka().send(&topic, &[ProducerRecord { partition, key, value, headers, timestamp: None }]);
    let report = plant(&topic, &|document| {
        document["target"]["compression"] = json!("lz4");
        document["format"]["keyEncoding"] = json!("json");
        document["format"]["headers"] = json!("identity");
        document["objects"][0]["masks"] = json!([{"columns": ["note"], "replace": "*"}]);
        document["objects"][0]["operations"] = json!(["insert", "update"]);
    });
    let kinds = Vec::from_iter(report["counts"].as_object().unwrap().keys());
    assert_eq!(
        kinds,
        ["codec", "extra", "headers", "key", "missing", "partition", "value"],
        "{report}"
    );
    assert_mentions(&report["differences"].to_string(), &["after.note", "tw.lsn"]);
    let report = plant("rehearsal.elsewhere", &|it| it["objects"][0]["topic"] = json!("elsewhere"));
    assert!(report["counts"]["topic"].as_u64() > Some(0), "{report}");
    task.run("delete --yes");
}

/// The configuration also has what Debezium accepts, and the precheck of another task would not.
fn take_over_after_a_rejected_record(connect: &Connect) -> Result<()> {
    let properties = [
        ("table.include.list", "public.orders,public.keyless,public.gone"),
        ("producer.override.max.request.size", "5000000"),
        ("skipped.operations", "none"),
        // The large record waits until the next one of its partition is on its way too.
        ("producer.override.linger.ms", "1000"),
    ];
    let keyless = "takeover-rejected.public.keyless";
    kafka().create_topic(keyless, 3, &[("cleanup.policy", "delete")])?;
    let connector = Connector::start("rejected", connect, &properties)?;
    let limit =
        |bytes| kafka().alter_topic_config(&connector.topic, &[("max.message.bytes", bytes)]);
    limit(Some("25000"))?;
    let mut client = connector.address.connect()?;
    client.batch_execute(
        "INSERT INTO keyless VALUES (1), (2);
         INSERT INTO orders (note) SELECT repeat('x', (g = 4)::int * 30000) FROM generate_series(1, 60) g",
    )?;
    let status = format!("{}/connectors/rejected/status", connect.url());
    until("the connector fails", || http("GET", &status, "").unwrap().contains("RecordTooLarge"));
    connector.stop(connect);
    let has_row = |wanted: fn(i64) -> bool| {
        let id = |record: &Record| record.json()["payload"]["after"]["id"].as_i64().unwrap();
        kafka().records(&connector.topic).iter().map(id).any(wanted)
    };
    until("a later row is delivered", || has_row(|id| id > 24));
    assert!(!has_row(|id| id == 24));
    limit(None)?;

    let saved = fs::read_to_string(connector.folder.path().join("connector.json"))?;
    let stale =
        saved.replace("\"tasks.max\"", "\"key.converter\":\"StringConverter\",\"tasks.max\"");
    fs::write(connector.folder.path().join("connector.json"), stale)?;
    let dry_run = connector.import("--take-over --store-secrets --dry-run");
    cluster().exits(&dry_run, 4, &["contradicts", "key.converter"]);
    fs::write(connector.folder.path().join("connector.json"), saved)?;
    connector.under_load(|| {
        cluster().exits(&dry_run, 0, &[]);
        connector.take_over();
        client.batch_execute("INSERT INTO keyless VALUES (3)").unwrap();
        (cluster(), "rejected").catch_up();
        assert_eq!(kafka().records(keyless).len(), 3);
    })
}

/// One worker serves the three cases, because starting it takes longer than they do.
#[test]
fn takeover_delivers_each_change_once_however_debezium_stopped() -> Result<()> {
    let mut connect = start_worker("takeover")?;
    take_over_after_a_rejected_record(&connect)?;

    let small_batches =
        [("max.batch.size", "20"), ("max.queue.size", "40"), ("poll.interval.ms", "10")];
    let interrupted = Connector::start("interrupted", &connect, &small_batches)?;
    let mut client = interrupted.address.connect()?;
    let mut rows = client.copy_in("COPY orders (id) FROM STDIN")?;
    std::io::Write::write_all(
        &mut rows,
        Vec::from_iter((21..21 + COPIED_ROWS).map(|id| format!("{id}\n"))).concat().as_bytes(),
    )?;
    rows.finish()?;
    client.batch_execute("SELECT setval('orders_id_seq', max(id)) FROM orders")?;
    interrupted.under_load(|| {
        interrupted.wait_for_records(500);
        interrupted.stop(&connect);
        interrupted.take_over();
        let records = kafka().records(&interrupted.topic);
        let run = |record: &Record| record.header("__debezium.context.runId");
        let by_debezium = records.iter().filter(|it| run(it) == run(&records[0])).count() as u64;
        assert!(
            (500..COPIED_ROWS).contains(&by_debezium),
            "stopped inside the COPY, at {by_debezium}"
        );
    })?;

    let killed = Connector::start("killed", &connect, &[])?;
    killed.under_load(|| {
        killed.wait_for_records(400);
        connect.stop(Signal::KILL);
        let offsets = kafka().records("takeover-offset");
        assert!(
            offsets.iter().all(|it| !it.key.as_ref().unwrap().starts_with(b"[\"killed")),
            "no offset was stored"
        );
        assert_mentions(&killed.take_over(), &["partition: 5"]);
    })
}

#[test]
fn imported_task_is_checked_against_the_connector_and_its_publication() -> Result<()> {
    let connect = start_worker("checked")?;
    let connector = Connector::start("checked", &connect, &[])?;
    let mut client = connector.address.connect()?;
    let publication: String =
        client.query_one("SELECT pubname::text FROM pg_publication", &[])?.get(0);
    client.batch_execute(&format!(
        "ALTER PUBLICATION {publication} SET (publish = 'insert, update')"
    ))?;
    let insert_and_delete = "INSERT INTO orders DEFAULT VALUES; DELETE FROM orders WHERE id > 20";
    client.batch_execute(insert_and_delete)?;
    connector.wait_for_records(21);

    let beside = cluster().run(&connector.import("--store-secrets"));
    cluster().assert_precheck_fails(&beside, "topic_collision", &["twice"]);
    cluster()
        .run(&format!("task precheck -f {} --override topic_collision", cluster().file(beside)));

    let dry_run = connector.import("--take-over --store-secrets --dry-run");
    let older = dry_run.replace("--from-version 3.7", "--from-version 2.7");
    cluster().exits(&older, 4, &["contradicts", "--from-version 3.7"]);

    connector.stop(&connect);
    let notes = follow_when_stopped("Without a running worker", connector.folder.path(), "");
    assert_mentions(&notes, &["does not publish delete"]);
    client.batch_execute(insert_and_delete)?;
    (cluster(), "checked").catch_up();
    assert_eq!(kafka().records(&connector.topic).len(), 22);
    (cluster(), "checked").run("delete --yes");
    Ok(())
}

#[test(guarantee = "An imported outbox repeats no event of its running connector")]
fn imported_outbox_repeats_no_event_beside_its_connector() -> Result<()> {
    let connect = start_worker("outbox")?;
    let router = [
        ("transforms", "outbox"),
        ("transforms.outbox.type", "io.debezium.transforms.outbox.EventRouter"),
        ("transforms.outbox.table.field.event.key", "id"),
        ("transforms.outbox.table.field.event.payload", "aggregatetype"),
        ("transforms.outbox.route.topic.replacement", "takeover-outbox.public.${routedByValue}"),
    ];
    let connector = Connector::start("outbox", &connect, &router)?;
    let mut client = connector.address.connect()?;
    let streams = "SELECT FROM pg_replication_slots WHERE database = current_database() AND active";
    until("the connector streams", || !client.query(streams, &[]).unwrap().is_empty());

    let beside = cluster().run(&connector.import("--store-secrets"));
    cluster().exits(&format!("task apply -f {} --start --wait", cluster().file(&beside)), 5, &[]);
    cluster().assert_precheck_fails(&beside, "topic_collision", &[&connector.topic, "twice"]);
    (cluster(), "outbox").run("delete --yes");

    let rehearsal = cluster().run(&connector.import("--rehearse --store-secrets"));
    cluster().assert_precheck(&rehearsal, "topic_collision", "pass", &[]);
    cluster().apply(&rehearsal, "--start --wait");
    client.batch_execute("INSERT INTO orders DEFAULT VALUES")?;
    (cluster(), "outbox-rehearsal").catch_up();
    connector.wait_for_records(21);
    assert_eq!(kafka().records(&format!("rehearsal.{}", connector.topic)).len(), 1);
    assert_eq!(kafka().records(&connector.topic).len(), 21);
    (cluster(), "outbox-rehearsal").run("delete --yes");
    Ok(())
}

/// The broker creates no topics, so one logical message would stall the connector.
#[test]
fn debezium_is_undisturbed_by_init_and_run_on_its_database() -> Result<()> {
    let server = dedicated_postgres(POSTGRES_VERSION, &[("autovacuum", "off")]);
    let connect = start_worker("beside")?;
    let connector = Connector::start_on(&server, "beside", &connect, &[])?;
    let PostgresAddress { host, port, user, password, database, .. } = &connector.address;
    let mut machine = Machine::default();
    machine.variables.push(("PGPASSWORD", password.clone()));
    let init = format!(
        "init --source postgres://{user}@{host}:{port}/{database} --brokers {}",
        kafka().bootstrap()
    );
    machine.write("tasks.yaml", &machine.exits(&init, 0)[0]);
    let _run = machine.run("");
    machine.catch_up("takeover-beside");

    let mut client = connector.address.connect()?;
    let mut next_xid = || -> i64 {
        client.query_one("SELECT txid_snapshot_xmax(txid_current_snapshot())", &[]).unwrap().get(0)
    };
    // Six heartbeats take more than a minute.
    for _ in 0..6 {
        let before = next_xid();
        until("a heartbeat is written", || next_xid() > before);
    }
    client.batch_execute(TRANSACTION)?;
    connector.assert_each_change_once()?;
    machine.catch_up("takeover-beside");
    assert_eq!(kafka().records("takeover_beside.public.orders").len() as u64, connector.records());
    Ok(())
}
