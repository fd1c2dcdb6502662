//! Debezium's JDBC sink reads a task's topics, also across a takeover from a standalone worker.

use std::collections::BTreeSet;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::connect::WorkerOptions;
use tidewire_testbed::servers::maven::JDBC_SINK_VERSION;
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::servers::{Connect, DebeziumConnector, Registry};
use tidewire_testbed::wait;

const TABLE: &str = "CREATE TABLE items (id serial PRIMARY KEY, note text, amount numeric(8,2), at timestamptz NOT NULL DEFAULT now(), tag uuid)";
const CHANGES: &str = "INSERT INTO items (note, amount, tag) SELECT 'é' || g, g / 4.0, gen_random_uuid() FROM generate_series(1, 30) g;
    UPDATE items SET amount = amount + 1, note = NULL WHERE id % 4 = 0;
    DELETE FROM items WHERE id = (SELECT min(id) FROM items)";

fn sink(name: &str, database: &PostgresAddress, converters: &str) -> String {
    let PostgresAddress { host, port, user, password, database, .. } = database;
    format!(
        "name={name}-sink
         connector.class=io.debezium.connector.jdbc.JdbcSinkConnector
         topics={name}.public.items
         connection.url=jdbc:postgresql://{host}:{port}/{database}
         connection.username={user}
         connection.password={password}
         connection.pool.min_size=1
         connection.pool.max_size=2
         collection.name.format={name}
         insert.mode=upsert
         delete.enabled=true
         primary.key.mode=record_key
         schema.evolution=basic
         {converters}"
    )
}

fn json_converters() -> String {
    ["key", "value"]
        .map(|side| format!("{side}.converter=org.apache.kafka.connect.json.JsonConverter\n"))
        .concat()
}

fn wait_until_equal(client: &mut postgres::Client, sink_table: &str, columns: &str) -> Result<()> {
    let [source, copy] =
        ["items", sink_table].map(|table| format!("SELECT {columns} FROM {table}"));
    let differences = format!("({source} EXCEPT {copy}) UNION ALL ({copy} EXCEPT {source})");
    wait::until("the sink's table equals the source", || {
        anyhow::Ok(client.query(&differences, &[])?.is_empty())
    })
}

fn take_over(connector: &str, connect: &Connect) {
    let (file, worker) = (cluster().file(connector), connect.settings_file());
    let imported = cluster().exits(
        &format!(
            "import {file} --worker {} --from-version 3.7 --take-over --store-secrets",
            worker.display()
        ),
        0,
        &[],
    );
    assert!(!imported.stderr.contains("warning"), "{}", imported.stderr);
    cluster().apply(imported.stdout, "--start --wait");
}

#[test(guarantee = "An unchanged consumer reads JSON and Avro across a takeover")]
fn jdbc_sink_reads_json_and_avro_across_a_takeover_and_an_added_column() -> Result<()> {
    let (registry, database) = (Registry::start()?, postgres().create_database("jdbc_sink")?);
    let mut client = database.connect()?;
    client.batch_execute(&format!("{TABLE}; {CHANGES}; CREATE PUBLICATION sink_json FOR TABLE items; CREATE PUBLICATION sink_avro FOR TABLE items"))?;
    let cases = [("sink_json", json_converters()), ("sink_avro", registry.converters())];
    let properties = [("snapshot.mode", "initial"), ("publication.autocreate.mode", "disabled")];
    let sources = cases.each_ref().map(|(name, converters)| {
        kafka().create_topic(&format!("{name}.public.items"), 4, &[]).unwrap();
        DebeziumConnector {
            name,
            postgres: &database,
            tables: &["public.items"],
            properties: &properties,
        }
        .text()
            + converters
    });
    let mut connect = Connect::with(kafka(), WorkerOptions::default(), &sources)?;
    let options = WorkerOptions { plugin: ("jdbc", JDBC_SINK_VERSION), ..WorkerOptions::default() };
    let sinks = Connect::with(
        kafka(),
        options,
        &cases.each_ref().map(|(name, converters)| sink(name, &database, converters)),
    )?;
    let mut change = |statements: &str, columns: &str| -> Result<()> {
        client.batch_execute(statements)?;
        for (name, _) in &cases {
            wait_until_equal(&mut client, name, columns).map_err(|it| it.context(sinks.log()))?;
        }
        Ok(())
    };
    change("", "id, note, amount, at, tag")?;
    change(CHANGES, "id, note, amount, at, tag")?;

    connect.stop(Signal::TERM);
    database.connect()?.batch_execute(CHANGES)?;
    sources.iter().for_each(|source| take_over(source, &connect));
    change(CHANGES, "id, note, amount, at, tag")?;
    change(
        &format!(
            "ALTER TABLE items ADD city text; {CHANGES}; UPDATE items SET city = 'Köln' WHERE id % 3 = 0"
        ),
        "id, note, amount, at, tag, city",
    )?;

    for (name, _) in &cases {
        let keys = BTreeSet::from_iter(
            kafka()
                .records(&format!("{name}.public.items"))
                .into_iter()
                .map(|it| (it.key, it.partition)),
        );
        assert_eq!(keys.len(), 5 * 30 - 1, "each row of {name} has one key and one partition");
        (cluster(), &*name.replace('_', "-")).run("delete --yes");
    }
    Ok(())
}

#[test]
fn jdbc_sink_ends_with_the_values_that_updates_omit() -> Result<()> {
    let (name, topic) = ("sink_toast", "sink_toast.public.items");
    let schema = "CREATE TABLE items (id int PRIMARY KEY, n int, note text);
                  ALTER TABLE items ALTER note SET STORAGE EXTERNAL";
    let task = CdcTask::named("sink-toast").schema(schema).with(&format!(
        "objects.0: {{tables: [public.items], topic: {topic}}}
         format: {{type: debezium_json, schemas: true}}
         source.unchangedValues: fetch
         target.createTopics: {{enabled: true, partitions: 4, replicationFactor: 1}}"
    ));
    let mut task = task.start();
    let options = WorkerOptions { plugin: ("jdbc", JDBC_SINK_VERSION), ..WorkerOptions::default() };
    let printed = task.run("consumer --for connect");
    let sinks = Connect::with(kafka(), options, &[sink(name, &task.address, &printed)])?;
    task.sql(
        "INSERT INTO items SELECT g, 0, repeat(md5(g::text), 99) FROM generate_series(1, 30) g",
    );
    task.pause();
    task.sql(
        "UPDATE items SET n = 1; UPDATE items SET note = reverse(note) WHERE id % 2 = 0; COMMIT;
         UPDATE items SET id = -id WHERE id % 3 = 0; DELETE FROM items WHERE id % 5 = 0; COMMIT;
         UPDATE items SET n = 2",
    );
    task.resume();
    wait_until_equal(&mut task.client, name, "id, n, note").map_err(|it| it.context(sinks.log()))
}
