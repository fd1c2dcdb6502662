//! Keeps the rows of other writers from being deleted, and from counting as differences.

use std::collections::BTreeMap;

use tidewire_cdc::compare::{Caveat, Correction};
use tidewire_delivery::writers::{ForeignRecords, WritingShards};
use tidewire_kafka::KafkaSettings;
use tidewire_shared::documents::spec::{Delivery, PostgresTask};
use tidewire_shared::{ClusterId, Fault, ShardId};

use super::table::VerifiedTable;
use crate::target::writers;

pub(super) struct ForeignRowCheck<'a> {
    task: &'a PostgresTask,
    cluster: &'a ClusterId,
    shard: &'a ShardId,
    target: &'a KafkaSettings,
    /// The writers of the target, read at the first extra row. The topics have been read by then,
    /// so none of their writers is missed.
    writers: Option<WritingShards>,
    foreign: BTreeMap<String, ForeignRecords>,
}

impl<'a> ForeignRowCheck<'a> {
    pub(super) fn new(
        task: &'a PostgresTask,
        cluster: &'a ClusterId,
        shard: &'a ShardId,
        target: &'a KafkaSettings,
    ) -> Self {
        Self { task, cluster, shard, target, writers: None, foreign: BTreeMap::new() }
    }

    /// Withdraws a delete if the row's last record in `topic` may be another writer's.
    pub(super) fn apply(&mut self, topic: &str, correction: &mut Correction) -> Result<(), Fault> {
        let Correction::Delete { partition, offset } = *correction else { return Ok(()) };
        if self.task.snapshot.delete_foreign_rows {
            return Ok(());
        }

        let foreign = self.foreign_records(topic)?;
        if foreign.contains(partition, offset) {
            *correction = Correction::Keep(match foreign {
                ForeignRecords::Before(_) => Caveat::EarlierRow,
                ForeignRecords::Anywhere => Caveat::ForeignRow,
            });
        }
        Ok(())
    }

    /// Adds a caveat to a table that has only been counted, if any of its extra rows may be another
    /// task's. Only an exactly-once task has the position record that tells.
    pub(super) fn note_foreign_rows(&mut self, table: &mut VerifiedTable) -> Result<(), Fault> {
        if table.tally.as_ref().is_some_and(|tally| tally.extra > 0)
            && self.task.delivery == Delivery::ExactlyOnce
            && !self.task.snapshot.delete_foreign_rows
            && *self.foreign_records(&table.topic)? == ForeignRecords::Anywhere
        {
            table.caveats.push(Caveat::ForeignRow);
        }
        Ok(())
    }

    fn foreign_records(&mut self, topic: &str) -> Result<&ForeignRecords, Fault> {
        let writers = match &self.writers {
            Some(writers) => writers,
            None => {
                self.writers.insert(writers::read(self.target, self.cluster, &self.shard.task)?)
            }
        };
        let foreign = self.foreign.entry(topic.to_owned());
        Ok(foreign.or_insert_with(|| writers.foreign_records(topic, self.task.replaces_debezium())))
    }
}
