//! Takes over from Debezium under load, by following the guide.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use tempfile::TempDir;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::Connect;
use tidewire_testbed::servers::connect::WorkerOptions;
use tidewire_testbed::servers::postgres::PostgresAddress;

use super::{block, follow, follow_when_stopped};

/// The first rows are in the snapshot, and each transaction updates some of them.
const TABLE: &str = "CREATE TABLE orders (id serial PRIMARY KEY, version int NOT NULL DEFAULT 0);
    INSERT INTO orders SELECT FROM generate_series(1, 20)";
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
        let address = postgres().create_database(&format!("takeover_{name}"))?;
        address.connect()?.batch_execute(TABLE)?;
        let (topic, folder) = (format!("takeover-{name}.public.orders"), tempfile::tempdir()?);
        kafka().create_topic(&topic, 6, &[])?;
        kafka().create_topic(&format!("takeover-{name}.message"), 1, &[])?;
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

    /// Runs `steps` while transactions commit, and checks the topic once the task has caught up.
    fn under_load(&self, steps: impl FnOnce()) -> Result<()> {
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut client = self.address.connect().unwrap();
                while !is_done.load(Ordering::Relaxed) {
                    client.batch_execute(TRANSACTION).unwrap();
                    thread::sleep(Duration::from_millis(25));
                }
            });
            let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(steps));
            is_done.store(true, Ordering::Relaxed);
            outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        });
        (cluster(), self.name).catch_up();
        self.assert_each_change_once()?;
        (cluster(), self.name).run("delete --yes");
        Ok(())
    }

    /// Returns the task's document.
    fn take_over(&self) -> String {
        let stderr = follow_when_stopped("Take over", self.folder.path());
        assert!(!stderr.contains("repeat"), "{stderr}");
        self.wait_for_records(self.records() + 200);
        fs::read_to_string(self.folder.path().join("orders.yaml")).unwrap()
    }

    fn assert_each_change_once(&self) -> Result<()> {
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

/// One worker serves the three cases, because starting it takes longer than they do.
#[test]
fn takeover_delivers_each_change_once_however_debezium_stopped() -> Result<()> {
    // Connect's defaults: schemas in keys, and an offset that is stored rarely.
    let settings = "key.converter.schemas.enable=true\nvalue.converter.schemas.enable=true\n\
                    offset.flush.interval.ms=600000\nsession.timeout.ms=6000\nheartbeat.interval.ms=1000";
    let mut connect = Connect::with(
        kafka(),
        WorkerOptions { group: Some("takeover"), settings, ..Default::default() },
        &[],
    )?;

    let clean = Connector::start("orders", &connect, &[])?;
    clean.under_load(|| {
        let step = |heading| follow(heading, clean.folder.path(), &connect.url());
        let (code, stderr) = step("Check the translation");
        assert!(
            code == 0
                && stderr.contains("tasks.max")
                && !stderr.contains(&format!(" {} ", clean.address.password)),
            "{stderr}"
        );
        clean.wait_for_records(200);
        let (code, stderr) = step("Take over");
        assert!(code == 4 && stderr.contains("is still running"), "{stderr}");
        assert_eq!(step("Stop the connector").0, 0);
        assert_mentions(&clean.take_over(), &["alreadyDelivered", "mode: never"]);
    })?;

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
        tidewire_testbed::servers::http(
            "PUT",
            &format!("{}/connectors/interrupted/stop", connect.url()),
            "",
        )
        .unwrap();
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
