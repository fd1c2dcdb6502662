//! Keeps repairs and truncates from deleting the rows of other writers.

use std::collections::BTreeMap;

use tidewire_cdc::checks::verify::{Caveat, Correction};
use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_delivery::writers::{ForeignRecords, WritingShards};
use tidewire_kafka::KafkaSettings;
use tidewire_shared::Fault;
use tidewire_shared::documents::spec::PostgresTask;

use crate::runtime::writers;

pub(super) struct DeleteCheck<'a> {
    task: &'a PostgresTask,
    owner: &'a SessionOwner,
    target: &'a KafkaSettings,
    /// The writers of the target, read at the first delete. The topics have been read by then, so
    /// none of their writers is missed.
    writers: Option<WritingShards>,
    foreign: BTreeMap<String, ForeignRecords>,
}

impl<'a> DeleteCheck<'a> {
    pub(super) fn new(
        task: &'a PostgresTask,
        owner: &'a SessionOwner,
        target: &'a KafkaSettings,
    ) -> Self {
        Self { task, owner, target, writers: None, foreign: BTreeMap::new() }
    }

    /// Withdraws a delete if the row's last record in `topic` may be another writer's.
    pub(super) fn apply(&mut self, topic: &str, correction: &mut Correction) -> Result<(), Fault> {
        let Correction::Delete { partition, offset } = *correction else { return Ok(()) };
        if self.task.snapshot.delete_foreign_rows {
            return Ok(());
        }

        let SessionOwner { cluster, shard, .. } = self.owner;
        let writers = match &self.writers {
            Some(writers) => writers,
            None => self.writers.insert(writers::read(self.target, cluster, &shard.task)?),
        };
        let foreign = self
            .foreign
            .entry(topic.to_owned())
            .or_insert_with(|| writers.foreign_records(topic, self.task.replaces_debezium()));
        if foreign.contains(partition, offset) {
            *correction = Correction::Keep(match foreign {
                ForeignRecords::Before(_) => Caveat::EarlierRow,
                ForeignRecords::Anywhere => Caveat::ForeignRow,
            });
        }
        Ok(())
    }
}
