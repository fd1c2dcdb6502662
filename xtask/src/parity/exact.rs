//! Runs connectors and the tasks imported from the same files, each tool with its own broker, and
//! compares every partition of every topic.

mod cases;
mod drawn;

use std::collections::{BTreeMap, BTreeSet};
use std::{fs, thread};

use anyhow::{Context, Result, anyhow};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::connect::WorkerOptions;
use tidewire_testbed::servers::postgres::{POSTGRES_VERSION, WITH_EXTENSIONS};
use tidewire_testbed::servers::{
    Connect, Kafka, KafkaOptions, Postgres, PostgresOptions, Registry,
};
use tidewire_testbed::wait;

use super::compare::{self, Difference};
use super::explained::{Rule, is_at_path};
use super::json::Json;
use super::{fixture, until_streaming};
use crate::{cargo, screen};

/// What may differ; docs/formats/debezium-json.md lists the same.
pub(super) const RULES: &[Rule] = &[
    Rule {
        reason: "processing times",
        matches: |d| {
            d.ours.is_some()
                && d.theirs.is_some()
                && !d.table.starts_with("transaction")
                && is_at_path(d, &["value.ts_ms", "value.ts_us", "value.ts_ns", "value.__ts_ms"])
        },
    },
    Rule {
        reason: "the ID of the run",
        matches: |d| {
            d.path == "headers.__debezium.context.runId" && d.ours.is_some() && d.theirs.is_some()
        },
    },
    Rule {
        reason: "tables are snapshotted in another order, so another one has the rows marked `first` and `last`",
        matches: |d| {
            let [theirs, ours] = [&d.theirs, &d.ours].map(|side| {
                side.as_ref().map(|value| value.to_string().replace("_in_data_collection", ""))
            });
            is_at_path(d, &["value.source.snapshot"]) && theirs == ours
        },
    },
    Rule {
        reason: "`source.sequence` starts with the previous commit that the tool received",
        matches: |d| {
            let [theirs, ours] = [&d.theirs, &d.ours]
                .map(|it| Some(it.as_ref()?.to_string().split_once(',')?.1.to_owned()));
            let is_first = [&d.theirs, &d.ours]
                .into_iter()
                .flatten()
                .any(|it| it.to_string().contains("null"));
            // These connectors take a snapshot, or their publications have other tables than their
            // tasks'.
            let has_other_commits =
                ["avro", "schemas", "masks", "drawn"].iter().any(|it| d.variant.starts_with(it));
            is_at_path(d, &["value.source.sequence"])
                && theirs == ours
                && (is_first || has_other_commits || d.table.starts_with("message"))
        },
    },
    Rule {
        reason: "messages are counted as `LOGICAL_DECODING_MESSAGE`, where Debezium names a Java object",
        matches: |d| d.ours.as_ref().is_some_and(|it| it.is_text("LOGICAL_DECODING_MESSAGE")),
    },
];

/// Each tool takes its own snapshot, at its own time and position.
const SNAPSHOT_FIELDS: [&str; 6] = ["ts_ms", "ts_us", "ts_ns", "lsn", "txId", "sequence"];

pub(super) fn compare(version: &str, has_extensions: bool, seed: u64) -> Result<Vec<Difference>> {
    let drawn = drawn::Drawn::new(seed);
    let binary = cargo::build_binary(cargo::Profile::Debug)?;
    let (postgres, [theirs, ours], mut registry) =
        screen::step("start the servers", || servers(has_extensions))?;

    let mut client = postgres.connect()?;
    // The JDBC driver of Debezium 2 refuses the testbed's low iteration count.
    let tidewire_testbed::servers::postgres::PostgresAddress { user, password, .. } =
        postgres.address();
    client.batch_execute(&format!(
        "SET scram_iterations = 4096; ALTER ROLE {user} PASSWORD '{password}'"
    ))?;
    fixture::create(&mut client)?;
    cases::create(&mut client, has_extensions)?;
    client.batch_execute(&drawn.schema)?;

    let connectors = cases::connectors(postgres.address(), &registry, version, &drawn.connectors);
    for (name, _) in &connectors {
        for table in cases::UNPARTITIONED {
            [&theirs, &ours]
                .iter()
                .try_for_each(|it| it.create_topic(&format!("{name}.public.{table}"), 1, &[]))?;
        }
    }
    let connect = screen::step(&format!("start Debezium {version}"), || {
        let options = WorkerOptions { plugin: ("postgres", version), ..WorkerOptions::default() };
        let mut connect = Connect::with(
            &theirs,
            options,
            &connectors.iter().map(|(_, properties)| properties.clone()).collect::<Vec<_>>(),
        )?;
        until_streaming(&mut client, &mut connect, connectors.len()).map(|()| connect)
    })?;

    let cluster =
        Cluster::start(ClusterOptions { binary: Some(binary), ..ClusterOptions::of(1, 1) })?;
    let worker = fs::read_to_string(connect.settings_file())?
        .replace(&theirs.inner_bootstrap(), &ours.bootstrap());
    screen::step("import and start the tasks", || {
        start_tasks(&cluster, &worker, &connectors, version)
    })?;

    // The registry refuses one of two clients that create a subject at the same time.
    let with_avro: Vec<_> = connectors
        .iter()
        .filter(|(_, properties)| properties.contains("Avro"))
        .map(|(name, _)| *name)
        .collect();
    with_avro
        .iter()
        .try_for_each(|name| cluster.cli_ok(&["task", "pause", name, "--wait"]).map(drop))?;
    screen::step("run the SQL workload", || {
        client.batch_execute(&drawn.changes)?;
        cases::change(&mut client, has_extensions).and_then(|()| fixture::change(&mut client))
    })?;

    screen::step("read and compare", || {
        let mut differences = Vec::new();
        for (name, _) in &connectors {
            wait_for_debezium(&theirs, name).with_context(|| connect.log())?;
            if with_avro.contains(name) {
                cluster.cli_ok(&["task", "resume", name])?;
            }
            if let Err(error) = cluster.wait(name, "caught-up", wait::TIMEOUT / 4) {
                // The missing records are reported as differences.
                screen::note(&format!("task {name} stopped: {error:#}"));
            }
            let [theirs, ours] = [&theirs, &ours].map(|kafka| partitions(kafka, name));
            compare_partitions(name, [theirs?, ours?], &mut registry, &mut differences)?;
        }
        Ok(differences)
    })
}

fn wait_for_debezium(kafka: &Kafka, connector: &str) -> Result<()> {
    let last = format!("{connector}.public.finish");
    wait::within(wait::TIMEOUT * 2, &format!("Debezium has written {last}"), || {
        kafka.end_offsets(&last).map(|it| it.stable.values().sum::<u64>() > 0)
    })
}

fn start_tasks(
    cluster: &Cluster,
    worker: &str,
    connectors: &[(&str, String)],
    version: &str,
) -> Result<()> {
    let worker = cluster.document(worker)?;
    let import = |(_, text): &(&str, String)| {
        let file = cluster.document(text)?;
        cluster.cli_ok(&[
            "import",
            &file,
            "--worker",
            &worker,
            "--from-version",
            version,
            "--store-secrets",
        ])
    };
    let documents = cluster
        .document(connectors.iter().map(import).collect::<Result<Vec<_>>>()?.join("---\n"))?;
    cluster
        .cli_ok(&["apply", "-f", &documents, "--start", "--wait=caught-up", "--timeout", "2m"])
        .map(drop)
}

fn servers(has_extensions: bool) -> Result<(Postgres, [Kafka; 2], Registry)> {
    let pairs = |pairs: &[(&str, &str)]| {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect::<Vec<_>>()
    };
    let broker = || {
        let settings = pairs(&[("auto.create.topics.enable", "true"), ("num.partitions", "3")]);
        thread::spawn(|| Kafka::start(KafkaOptions { settings, ..KafkaOptions::default() }))
    };
    let brokers = [broker(), broker()];
    let version = if has_extensions { WITH_EXTENSIONS } else { POSTGRES_VERSION }.to_owned();
    let postgres = Postgres::start(PostgresOptions {
        version,
        settings: pairs(&[
            ("max_connections", "300"),
            ("max_replication_slots", "60"),
            ("max_wal_senders", "60"),
        ]),
    })?;
    let [theirs, ours] =
        brokers.map(|it| it.join().map_err(|_| anyhow!("Kafka startup panicked"))?);
    Ok((postgres, [theirs?, ours?], Registry::start()?))
}

/// Records by `TOPIC/PARTITION`, without the prefix.
type Partitions = BTreeMap<String, Vec<Record>>;

fn partitions(kafka: &Kafka, name: &str) -> Result<Partitions> {
    let (topics, prefix) = (kafka.topics()?, format!("{name}."));
    let own = topics
        .iter()
        .map(String::as_str)
        .filter(|it| it.starts_with(&prefix) || it.ends_with(&format!("heartbeat.{name}")));
    let mut partitions = Partitions::new();
    let mut all = Reader::all(kafka, &own.collect::<Vec<_>>())?;

    // A task writes no boundaries for a transaction without records.
    let xid = |record: &Record| {
        record
            .topic
            .ends_with(".transaction")
            .then(|| {
                record.json()["payload"]["id"].to_string().split(':').next().map(str::to_owned)
            })
            .flatten()
    };
    let empty: Vec<_> = all
        .iter()
        .filter(|it| xid(it).is_some() && it.json()["payload"]["event_count"] == 0)
        .map(xid)
        .collect();
    all.retain(|it| !empty.contains(&xid(it)));

    for record in all {
        let records = partitions
            .entry(format!("{}/{}", record.topic.trim_start_matches(&prefix), record.partition))
            .or_default();
        // The number of heartbeats depends on time.
        if records.is_empty() || !record.topic.contains("heartbeat") {
            records.push(record);
        }
    }
    Ok(partitions)
}

fn compare_partitions(
    name: &str,
    mut both: [Partitions; 2],
    registry: &mut Registry,
    into: &mut Vec<Difference>,
) -> Result<()> {
    anyhow::ensure!(both[0].len() > 1, "connector {name} wrote only its last record");
    let is_last = |record: &&Record| {
        record
            .value
            .as_deref()
            .is_some_and(|value| String::from_utf8_lossy(value).contains(r#""snapshot":"last""#))
    };
    let [theirs, ours] = both.each_ref().map(|it| it.values().flatten().filter(is_last).count());
    anyhow::ensure!(
        theirs == ours,
        "{name}: Debezium marks {theirs} rows as the snapshot's last, and the task {ours}"
    );

    for partition in both.iter().flat_map(Partitions::keys).cloned().collect::<BTreeSet<_>>() {
        let [mut theirs, mut ours] =
            both.each_mut().map(|it| it.remove(&partition).unwrap_or_default());
        let mut differ = |record, path: &str, [theirs, ours]: [Json; 2]| {
            into.push(Difference {
                variant: name.to_owned(),
                table: partition.clone(),
                record,
                path: path.to_owned(),
                theirs: Some(theirs),
                ours: Some(ours),
            });
        };

        for (index, (theirs, ours)) in theirs.iter_mut().zip(&mut ours).enumerate() {
            if theirs.key != ours.key {
                differ(
                    index,
                    "key bytes",
                    [&theirs.key, &ours.key].map(|key| {
                        Json::Text(key.as_deref().unwrap_or_default().escape_ascii().to_string())
                    }),
                );
            }
            for [theirs, ours] in
                [[&mut theirs.key, &mut ours.key], [&mut theirs.value, &mut ours.value]]
            {
                let has_own_schema = theirs.as_ref().and_then(|bytes| bytes.get(..5))
                    != ours.as_ref().and_then(|bytes| bytes.get(..5));
                [theirs, ours]
                    .into_iter()
                    .flatten()
                    .try_for_each(|bytes| normalize(bytes, registry, has_own_schema))?;
            }
        }

        compare::topics(name, &partition, &theirs, &ours, into);
    }
    Ok(())
}

/// Turns Avro into JSON, with its schema if that is wanted, and blanks the position of a snapshot
/// row.
fn normalize(bytes: &mut Vec<u8>, registry: &mut Registry, shows_schema: bool) -> Result<()> {
    if let Some((id, payload)) = registry.decode(bytes)? {
        let schema = if shows_schema {
            Some(registry.schema(serde_json::from_value(id.clone())?)?)
        } else {
            None
        };
        *bytes = serde_json::json!({"id": id, "schema": schema, "payload": payload})
            .to_string()
            .into_bytes();
    }
    if let Ok(mut value) = Json::parse(bytes)
        && (blank_snapshot_position(&mut value) || move_message_count_last(&mut value))
    {
        *bytes = serde_json::to_vec(&value)?;
    }
    Ok(())
}

/// Debezium orders the counts of a transaction by the hash of each name. The name of the messages
/// has the identity of a Java object, so their position differs from run to run.
fn move_message_count_last(value: &mut Json) -> bool {
    let Json::Object(members) = value else { return false };
    members.iter_mut().any(|(name, value)| match value {
        Json::List(counts) if name == "data_collections" => {
            counts.sort_by_key(|it| it.to_string().to_lowercase().contains("decoding"));
            true
        }
        _ => name == "payload" && move_message_count_last(value),
    })
}

fn blank_snapshot_position(value: &mut Json) -> bool {
    let Json::Object(members) = value else { return false };
    let is_snapshot = members.iter().any(|(name, value)| name == "op" && value.is_text("r"));
    let mut is_changed = false;
    for (name, value) in members {
        match value {
            Json::Object(source) if is_snapshot && name == "source" => {
                let set = source.iter_mut().filter(|(name, value)| {
                    SNAPSHOT_FIELDS.contains(&name.as_str()) && *value != Json::Null
                });
                set.for_each(|(_, value)| *value = Json::Bool(true));
                is_changed = true;
            }
            _ => is_changed |= name == "payload" && blank_snapshot_position(value),
        }
    }
    is_changed
}
