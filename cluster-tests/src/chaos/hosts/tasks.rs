//! The tasks of a round on hosts, their load, and the comparison of their output.

use anyhow::{Context, Result, ensure};
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::document::Document;
use tidewire_testbed::network::Network;
use tidewire_testbed::oracle::expected::keys;
use tidewire_testbed::oracle::{CopyProof, Format};
use tidewire_testbed::servers::Postgres;
use tidewire_testbed::servers::postgres::PostgresOptions;
use tidewire_testbed::workload::{TABLES, Workload, WorkloadOptions};

use super::members::{ADMIN, NODES};
use crate::cdc::CdcTask;
use crate::chaos::Verdict;
use crate::deployment::Cli;
use crate::servers::{Broker, wait_for_markers};

/// The task with the workload, and its topic.
pub(super) const CDC: &str = "changes";
/// The copy, and its target topic.
const COPY: &str = "copies";
/// The task with oversized rows.
const LARGE: &str = "large";
pub(super) const NAMES: [&str; 3] = [CDC, COPY, LARGE];

const ORIGINALS: &str = "originals";
const DEAD_LETTERS: &str = "dead-letters";
/// Half of the copy's shards stay empty.
const PARTITIONS: u32 = 3;

pub(super) struct Tasks {
    workload: Workload,
    copy_load: CopyLoad,
    cdc: CdcTask,
    large: CdcTask,
    oversized_rows: usize,
    kafka: Broker,
    _postgres: Postgres,
}

impl Tasks {
    pub(super) fn start(network: &Network, cli: &Cli<'_>, seed: u64) -> Result<Self> {
        let kafka = Broker::lease();
        let postgres = Postgres::start(PostgresOptions::default())?;
        for port in [kafka.broker_ports()[0], postgres.address().port] {
            NODES.iter().try_for_each(|node| network[*node].forward(port, port))?;
        }
        kafka.create_topic(ORIGINALS, PARTITIONS, &[])?;
        kafka.create_topic(DEAD_LETTERS, 1, &[])?;

        let task = |name| CdcTask::named(name).server(&postgres).kafka(&kafka);
        let cdc = task(CDC).workload().try_create()?;
        let large = task(LARGE).with(&format!("onBadRecord.deadLetterTopic: {DEAD_LETTERS}"));
        let large = large.try_create()?;
        let copy = Document::copy(COPY, &kafka.bootstrap(), &kafka.bootstrap())
            .with(&format!("topics: [{{match: [{ORIGINALS}], rename: {COPY}}}]"));
        for document in [&cdc.document, &large.document, &copy] {
            network[ADMIN].write("/run/task.yaml", &document.to_string())?;
            cli.run("apply -f /run/task.yaml --start --wait --timeout 2m")?;
        }

        let options = WorkloadOptions { seed, rows_per_second: 100, ..Default::default() };
        Ok(Self {
            workload: Workload::start(&cdc.address, &options)?,
            copy_load: CopyLoad::start(&kafka, ORIGINALS, PARTITIONS, 50)?,
            cdc,
            large,
            oversized_rows: 0,
            kafka,
            _postgres: postgres,
        })
    }

    /// Returns the last stable offset of each partition that has a load.
    pub(super) fn offsets(&self) -> Result<Vec<u64>> {
        let copies = self.kafka.end_offsets(COPY)?.stable.into_values();
        Ok(copies.chain([self.kafka.stable_offsets(CDC)?]).collect())
    }

    /// Fails unless each of [`Self::offsets`] has grown by more than a transaction marker.
    pub(super) fn check_delivery_since(&self, before: &[u64]) -> Result<()> {
        let now = self.offsets()?;
        let has_grown = now.iter().zip(before).all(|(now, before)| *now > before + 1);
        ensure!(has_grown, "the offsets were {before:?} and are {now:?}");
        Ok(())
    }

    pub(super) fn end_walsenders(&mut self) -> Result<()> {
        let statement = "SELECT pg_terminate_backend(pid) FROM pg_stat_replication";
        Ok(self.cdc.client.batch_execute(statement)?)
    }

    pub(super) fn insert_oversized_row(&mut self) -> Result<()> {
        self.oversized_rows += 1;
        let id = self.oversized_rows;
        let statement = format!("INSERT INTO t VALUES ({id}, repeat('0123456789', 30000000))");
        Ok(self.large.client.batch_execute(&statement)?)
    }

    /// Ends the load, and compares the topics with their sources.
    pub(super) fn prove(mut self, cli: &Cli<'_>) -> Result<Verdict> {
        self.workload.stop()?;
        self.copy_load.finish()?;
        for name in NAMES {
            cli.run(&format!("task wait {name} --for caught-up --timeout 2m"))?;
            wait_for_markers(&self.kafka, name)?;
        }

        let changes = self.cdc.oracle.as_mut().context("no oracle")?.take(&mut self.cdc.client)?;
        let expected = (changes, keys(&mut self.cdc.client, &TABLES)?);
        let changes = self.cdc.compare(&expected, CDC, Format::DtsAvro)?;
        let mut copies = CopyProof::default();
        copies.compare(ORIGINALS, &self.kafka.records(ORIGINALS), &self.kafka.records(COPY));
        let letters = self.kafka.records(DEAD_LETTERS).len();

        let rows = self.oversized_rows;
        Ok(Verdict {
            holds: changes.holds() && copies.holds() && letters == rows,
            report: format!(
                "{changes}\n{copies}\n{letters} dead letters for {rows} oversized rows"
            ),
        })
    }
}
