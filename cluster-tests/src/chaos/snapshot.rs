//! A task whose snapshot lasts for a whole chaos round. It reads in page order on several
//! connections, and fetches the values that updates omit.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use tidewire_testbed::oracle::Format;
use tidewire_testbed::oracle::fold::Fold;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::wait;

use super::account::ROLE;
use super::companion::Companion;
use super::source::ADDED_PATTERN;
use crate::cdc::CdcTask;

const FORMAT: Format = Format::DebeziumJson;

pub(super) struct SnapshotTask(Companion);

impl SnapshotTask {
    pub(super) fn start(main: &CdcTask) -> Result<Self> {
        main.address.connect()?.batch_execute(&format!(
            "CREATE TABLE scanned (id int PRIMARY KEY, n int, doc text);
             ALTER TABLE scanned ALTER doc SET STORAGE EXTERNAL, OWNER TO {ROLE};
             INSERT INTO scanned SELECT g, 0, repeat(g || ' ', CASE WHEN g % 10 = 0 THEN 900 ELSE 80 END)
             FROM generate_series(1, 10000) g"
        ))?;
        let task = Self(Companion { format: FORMAT, name: format!("{}-snapshot", main.name) });
        main.start_sibling(
            &task.0.name,
            FORMAT,
            &format!("{}\nsnapshot.rowsPerSecond: 10", task.keys()),
        )?;
        Ok(task)
    }

    /// Every task of a round must publish the added table.
    fn keys(&self) -> String {
        let name = &self.0.name;
        format!(
            "name: {name}
             objects: [{{tables: [public.scanned], topic: {name}}}, \
                       {{tables: ['{ADDED_PATTERN}'], topic: {name}, operations: [delete]}}]
             source.unchangedValues: fetch
             snapshot.mode: initial
             snapshot.method: auto
             snapshot.parallelism: 3"
        )
    }

    /// Moves some rows to other pages. Those with an odd ID never change.
    pub(super) fn after_fault(&self, main: &CdcTask) -> Result<()> {
        self.0.ensure_streaming(main)?;
        let update = "UPDATE scanned SET n = n + 1 WHERE id % 2 = 0 AND random() < 0.02";
        Ok(main.address.connect()?.batch_execute(update)?)
    }

    /// Lets the snapshot end, and compares the topic with the table.
    pub(super) fn check(&self, main: &CdcTask) -> Result<()> {
        let document = main.document.clone().format(FORMAT.document()).with(&self.keys());
        main.cluster.cli_ok(&["task", "apply", "-f", &main.cluster.file(document)])?;
        self.0.wait_caught_up(main)?;

        let rows =
            main.address.connect()?.query("SELECT id::text, n::text, doc FROM scanned", &[])?;
        let expected: BTreeMap<_, _> = rows
            .iter()
            .map(|row| {
                let values = ["id", "n", "doc"].map(|name| (name.to_owned(), row.get(name)));
                (row.get("id"), BTreeMap::from(values))
            })
            .collect();
        wait::until("the topic of the snapshot has every row", || {
            let fold = Fold::of(FORMAT, &Reader::all(&main.kafka, &[&self.0.name])?)?;
            let is_read_once = |id: i32| fold.snapshot_records.get(&id.to_string()) == Some(&1);
            ensure!(
                (1..10_000).step_by(2).all(is_read_once),
                "an unchanged row is missing or repeated"
            );
            Ok(fold.rows == expected)
        })
    }
}
