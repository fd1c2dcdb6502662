//! Compares a task's topic with the changes that its oracle slot recorded.

use anyhow::{Context, Result, ensure};
use tidewire_testbed::oracle::expected::{Change, Keys, keys};
use tidewire_testbed::oracle::{Format, Proof, prove};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::wait;
use tidewire_testbed::workload::{Workload, WorkloadOptions};

use super::CdcTask;
use crate::seed;
use crate::task::FaultTarget as _;

impl CdcTask {
    /// Starts the workload at a rate that leaves CPU time for other tests, and waits for delivery.
    pub fn start_load(&self) -> Result<Workload> {
        let options = WorkloadOptions { seed: seed(), rows_per_second: 60, connections: 3 };
        let load = Workload::start(&self.address, &options)?;
        wait::until("the workload has written 100 rows", || load.written().rows > 100)?;
        self.wait_for_more_records()?;
        Ok(load)
    }

    /// Runs `faults` under load, waits for further records, and then calls [`CdcTask::prove`].
    pub fn prove_under_load(
        &mut self,
        faults: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<Proof> {
        let load = self.start_load()?;
        faults(self)?;
        self.wait_for_more_records()?;
        load.stop()?;
        self.prove()
    }

    /// Waits until the task has caught up, and checks that its topic has every change exactly once
    /// and in order.
    pub fn prove(&mut self) -> Result<Proof> {
        let expected = self.expected_changes()?;
        let proof = self.compare(&expected, &self.name, self.format)?;
        ensure!(proof.holds(), "the proof does not hold (seed {})\n{proof}", seed());
        Ok(proof)
    }

    /// Compares a topic with the result of [`CdcTask::expected_changes`]. Differences are no error.
    pub fn compare(
        &self,
        (changes, keys): &(Vec<Change>, Keys),
        topic: &str,
        format: Format,
    ) -> Result<Proof> {
        prove(changes, keys, format, self.partitions, Reader::until_end(&self.kafka, &[topic])?)
    }

    /// Waits until the task has caught up, then returns all changes that the oracle slot has
    /// recorded since the previous call, and the tables' key columns.
    pub fn expected_changes(&mut self) -> Result<(Vec<Change>, Keys)> {
        self.cluster
            .wait(&self.name, "caught-up", self.catch_up_timeout)
            .with_context(|| self.cluster.task(&self.name).unwrap_or_default().to_string())?;
        // A connection that a server restart has closed fails only on its next use.
        self.client = self.address.connect()?;
        let changes = self.oracle.as_mut().context("no oracle slot")?.take(&mut self.client)?;
        let tables: Vec<_> = self.tables.iter().map(String::as_str).collect();
        Ok((changes, keys(&mut self.client, &tables)?))
    }

    /// Starts another task on the same tables. Its topic has its name, and as many partitions.
    pub fn start_sibling(&self, name: &str, format: Format, lines: &str) -> Result<()> {
        self.kafka.create_topic(name, self.partitions, &[])?;
        let document = self.document.clone().format(format.document());
        let document = document.with(&format!("name: {name}\nobjects.0.topic: {name}\n{lines}"));
        self.cluster.apply_and_start(document)
    }
}
