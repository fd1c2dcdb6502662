//! The tables or source topics of a sabotaged task, and the acts on their target topics.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use anyhow::{Context as _, Result, bail, ensure};
use postgres::Client;
use tidewire_testbed::document::Document;
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::wait;
use tidewire_testbed::writer::ProducerRecord;

use crate::cluster::TestCluster;
use crate::copy::ViewedTopic;
use crate::explore::servers::RunServers;
use crate::servers::{Broker, wait_for_markers};

/// The function exists from PostgreSQL 15.
const FLUSH_STATISTICS: &str = "DO $$ BEGIN PERFORM pg_stat_force_next_flush();
    EXCEPTION WHEN undefined_function THEN NULL; END $$";

/// The numbers of the tables or topics. No drawn script damages the last one.
pub(super) const OBJECTS: RangeInclusive<u32> = 1..=5;
/// The rows or records of one write.
const ROWS: u32 = 300;
const PARTITIONS: u32 = 2;
const CLEANUP_POLICY: &str = "cleanup.policy";

pub(super) struct Victim<'e> {
    task: String,
    kafka: &'e Broker,
    /// The source, unless that is Kafka.
    database: Option<Client>,
}

impl<'e> Victim<'e> {
    /// Creates the source of a task, and returns the task's document too.
    pub(super) fn create(
        route: &str,
        servers: RunServers<'e>,
        task: &str,
    ) -> Result<(Self, Document)> {
        let mut victim = Self { task: task.to_owned(), kafka: servers.kafka, database: None };
        let brokers = servers.kafka.bootstrap();
        let document = match route {
            "postgres" => {
                let address = servers.postgres.create_database(task)?;
                let client = victim.database.insert(address.connect()?);
                for object in OBJECTS {
                    client.batch_execute(&format!(
                        "CREATE TABLE t_{object} (id serial PRIMARY KEY, n int DEFAULT 0)"
                    ))?;
                }
                let document = Document::cdc(task, &address, &brokers).v2();
                document.with(&format!(
                    "objects: [{{tables: ['public.*'], topic: '{task}-{{table}}'}}]"
                ))
            }
            "kafka" => {
                for object in OBJECTS {
                    servers.kafka.create_topic(&victim.name(object), PARTITIONS, &[])?;
                }
                let names: Vec<_> = OBJECTS.map(|object| victim.name(object)).collect();
                let rule = format!("topics: [{{match: {names:?}, rename: '{{topic}}.copy'}}]");
                Document::copy(task, &brokers, &brokers).with(&rule)
            }
            _ => bail!("the route is `postgres` or `kafka`"),
        };
        Ok((victim, document))
    }

    /// Returns the name of a table or source topic.
    pub(super) fn name(&self, object: u32) -> String {
        match self.database {
            Some(_) => format!("public.t_{object}"),
            None => format!("{}-{object}", self.task),
        }
    }

    fn target(&self, object: u32) -> String {
        match self.database {
            Some(_) => format!("{}-t_{object}", self.task),
            None => format!("{}.copy", self.name(object)),
        }
    }

    /// Writes to the source. In a table, the first new row is then updated and the second deleted.
    pub(super) fn write(&mut self, object: u32) -> Result<()> {
        if let Some(client) = &mut self.database {
            return Ok(client.batch_execute(&format!(
                "INSERT INTO t_{object} (n) SELECT 0 FROM generate_series(1, {ROWS});
                 UPDATE t_{object} SET n = 1 WHERE id % {ROWS} = 1 AND n = 0;
                 DELETE FROM t_{object} WHERE id % {ROWS} = 2;
                 {FLUSH_STATISTICS}"
            ))?);
        }
        let records = (0..ROWS).map(|number| ProducerRecord {
            partition: number % PARTITIONS,
            key: Some(number.to_string().into_bytes()),
            ..ProducerRecord::value(format!("{number} {}", rand::random::<u64>()))
        });
        self.kafka.send(&self.name(object), &records.collect::<Vec<_>>());
        Ok(())
    }

    /// Compares the lists of a copy's topics and groups with the broker. The task has no
    /// `syncGroups`, so a group must have its lag, and must not be ready.
    pub(super) fn check_views(&self, cluster: &TestCluster) -> Result<()> {
        if self.database.is_some() {
            return Ok(());
        }
        let task = self.task.as_str();
        for object in OBJECTS {
            let name = self.name(object);
            let copy = self.target(object);
            let viewed =
                ViewedTopic { source: self.kafka, name: &name, target: self.kafka, copy: &copy };
            wait::until("the topic is listed as copied", || {
                viewed.check_topic(&cluster.json(&["task", "topics", task, "--topic", &name])?)
            })?;

            if object == *OBJECTS.end() {
                Reader::as_group(self.kafka, (task, true), &name, 1)?;
                let group = wait::until("the group is listed", || -> Result<Option<_>> {
                    let report = cluster.json(&["task", "groups", task])?;
                    let group = viewed.check_group(&report, task)?;
                    Ok(group["sourceLag"].is_u64().then_some(group))
                })?;
                ensure!(group["state"] == "unknown", "{group}");
            }
        }
        Ok(())
    }

    pub(super) fn purge(&self, object: u32) -> Result<()> {
        let topic = self.target(object);
        let ends = self.kafka.end_offsets(&topic)?.written;
        // Kafka refuses to delete the records of a topic that is only compacted.
        let policy = self.kafka.config_overrides(&topic)?.remove(CLEANUP_POLICY);
        self.kafka.alter_topic_config(&topic, &[(CLEANUP_POLICY, Some("compact,delete"))])?;
        for (partition, end) in ends {
            // The broker applies the policy some time after the controller has accepted it.
            wait::until("the records are deleted", || {
                self.kafka.delete_records(&topic, partition, end / 2).map(Some)
            })?;
        }
        self.kafka.alter_topic_config(&topic, &[(CLEANUP_POLICY, policy.as_deref())])
    }

    pub(super) fn overwrite(&self, object: u32) -> Result<()> {
        self.repeat_record(object, 0)
    }

    pub(super) fn add(&self, object: u32) -> Result<()> {
        if self.database.is_some() {
            return self.repeat_record(object, 1);
        }
        self.kafka.send(&self.target(object), &[ProducerRecord::value("added")]);
        Ok(())
    }

    /// Appends a copy of the first record of a key. In a table's topic, that is the insert of the
    /// row that was updated if `index` is 0, and of the one that was deleted if it is 1. Records
    /// are repeated instead of invented, so that they are valid in every format.
    fn repeat_record(&self, object: u32, index: usize) -> Result<()> {
        let topic = self.target(object);
        wait_for_markers(self.kafka, &topic)?;
        let mut by_key = BTreeMap::<_, Vec<Record>>::new();
        for record in Reader::all(self.kafka, &[&topic])? {
            by_key.entry(record.key.clone()).or_default().push(record);
        }

        // Both rows have several records, and the key of the updated one sorts first.
        let mut keys: Vec<_> = by_key.into_values().collect();
        keys.sort_by_key(|records| (records.len() == 1, records[0].key.as_ref().map(Vec::len)));
        let Record { partition, key, value, .. } =
            keys.get(index).map(|records| records[0].clone()).context("the topic is empty")?;
        self.kafka
            .send(&topic, &[ProducerRecord { partition, key, value, ..ProducerRecord::default() }]);
        Ok(())
    }
}
