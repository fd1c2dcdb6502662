//! Reads the rows that truncated tables have in their topics. It compares the topics with empty
//! tables, and so does not need the source. Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidewire_cdc::catalog::has_predecessor;
use tidewire_cdc::compare::schedule::GROUP_TOPICS_MAX;
use tidewire_cdc::compare::{Caveat, Correction, DifferingKey, KeyFilter};
use tidewire_cdc::decode::TruncatedTable;
use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_cdc::tables::changelog::DeliveredRow;
use tidewire_cdc::tables::objects::may_write_to;
use tidewire_kafka::KafkaSettings;
use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::positions::table_catalog::PartitionOffsets;
use tidewire_shared::{Fault, FaultKind, TableOid, TablePositions};
use tokio_util::sync::CancellationToken;

use super::foreign::ForeignRowCheck;
use super::item_file::{ItemFile, ItemWriter};
use super::target::{ComparisonProgress, ComparisonWindow, TargetCluster};
use super::topic::TopicComparison;

/// The rows that truncated tables still have in their topics.
pub(crate) struct TopicRows {
    pub(crate) file: ItemFile<TruncatedRow>,
    /// The tables that may have further rows, each with the reason.
    pub(crate) caveats: BTreeMap<TableOid, Caveat>,
}

#[derive(bincode::Encode, bincode::Decode)]
pub(crate) struct TruncatedRow {
    /// The OID of its table.
    pub(crate) table: u32,
    pub(crate) row: DeliveredRow,
    pub(crate) copies: u64,
}

#[derive(Default)]
struct Found {
    rows: ItemWriter<TruncatedRow>,
    caveats: BTreeMap<TableOid, Caveat>,
}

#[derive(Clone)]
pub(crate) struct TruncateReader {
    pub(crate) task: PostgresTask,
    pub(crate) set: Arc<TableSet>,
    pub(crate) owner: SessionOwner,
    pub(crate) target: KafkaSettings,
}

impl TruncateReader {
    /// Returns the rows that can be deleted. All earlier records of `tables` must be durable.
    pub(crate) fn rows(
        &self,
        tables: &[TruncatedTable],
        state: &TablePositions,
        other_topics: &[String],
        abandoned: &CancellationToken,
    ) -> Result<TopicRows, Fault> {
        let mut found = Found::default();
        let mut by_topic = BTreeMap::<&str, Vec<_>>::new();
        for table @ TruncatedTable { relation, .. } in tables {
            let topic = self.topic(relation.topic);
            if may_write_to(other_topics, topic) || self.set.rules.has_namesake(relation) {
                found.caveats.insert(relation.oid, Caveat::SharedTopic);
            } else {
                by_topic.entry(topic).or_default().push(table);
            }
        }

        let check = |_| {
            if abandoned.is_cancelled() {
                return Err(Fault::new(FaultKind::TargetBusy, "truncate", "no longer waits"));
            }
            Ok(())
        };
        let target = TargetCluster::new(&self.target)?;
        let topics: Vec<_> = by_topic.keys().copied().collect();
        for group in topics.chunks(GROUP_TOPICS_MAX) {
            let mut comparisons: Vec<_> = target
                .open(group)?
                .into_iter()
                .map(|window| self.begin(&by_topic[&*window.topic], window, state, group.len()))
                .collect();
            TopicComparison::read_all(
                comparisons.iter_mut().collect(),
                &target,
                &self.task,
                &mut KeyFilter::All,
                &check,
            )?;

            let mut deletes = ForeignRowCheck::new(
                &self.task,
                &self.owner.cluster,
                &self.owner.shard,
                &self.target,
            );
            for (topic, comparison) in group.iter().zip(comparisons) {
                found.add(comparison, &by_topic[topic], &mut deletes, &check)?;
            }
        }
        Ok(TopicRows { file: found.rows.finish()?, caveats: found.caveats })
    }

    /// Returns the end of each table's topic, by the index of that topic.
    pub(crate) fn end_offsets(
        &self,
        tables: &[TruncatedTable],
    ) -> Result<BTreeMap<u16, PartitionOffsets>, Fault> {
        let indexes: BTreeSet<_> = tables.iter().map(|table| table.relation.topic).collect();
        let topics: Vec<_> = indexes.iter().map(|index| self.topic(*index)).collect();
        let windows = TargetCluster::new(&self.target)?.open(&topics)?;
        Ok(indexes.into_iter().zip(windows.iter().map(ComparisonWindow::starts)).collect())
    }

    fn topic(&self, index: u16) -> &str {
        &self.set.rules.topics()[usize::from(index)]
    }

    fn begin(
        &self,
        tables: &[&TruncatedTable],
        mut window: ComparisonWindow,
        state: &TablePositions,
        group_size: usize,
    ) -> TopicComparison {
        let published = self
            .set
            .names
            .iter()
            .filter(|(_, name)| {
                self.set.rules.rule(name).is_some_and(|rule| {
                    self.set.rules.topic_of(rule).unwrap_or_default() == window.topic
                })
            })
            .map(|(oid, _)| *oid);
        let in_topic: BTreeSet<_> =
            published.chain(tables.iter().map(|table| table.relation.oid)).collect();

        // Skip earlier records only if the topic has one table, because another table's earlier
        // record may have the key of a row.
        let is_exclusive = in_topic.len() == 1;
        if is_exclusive {
            window.skip_to(&tables[0].since);
        }

        let mut comparison =
            TopicComparison::new(&self.task, &self.set.rules, window, is_exclusive, group_size);
        comparison.collector = comparison.collector.for_repair();
        for TruncatedTable { relation, .. } in tables {
            let has_predecessor = has_predecessor(state, relation.oid, in_topic.iter().copied());
            comparison.collector.add_truncated(
                &self.task.source.database,
                relation,
                has_predecessor,
            );
        }
        comparison
    }
}

impl Found {
    /// Adds the rows of one topic, whose `tables` are in the order in which they were added to
    /// `comparison`.
    fn add(
        &mut self,
        comparison: TopicComparison,
        tables: &[&TruncatedTable],
        deletes: &mut ForeignRowCheck<'_>,
        check: ComparisonProgress<'_>,
    ) -> Result<(), Fault> {
        let topic = comparison.window.topic.clone();
        let has_expired_records = comparison.has_expired_records;
        let tallies = comparison.fold(check, &mut |mut difference: DifferingKey| {
            let relation = &tables[difference.table].relation;
            let copies = difference.copies;
            deletes.apply(&topic, &mut difference.correction)?;
            if let Correction::Keep(caveat) = difference.correction {
                self.caveats.insert(relation.oid, caveat);
            } else if let Some(row) = difference.into_old_row(relation) {
                self.rows.push(&TruncatedRow { table: relation.oid.0, row, copies })?;
            }
            Ok(())
        })?;

        for (table, tally) in tables.iter().zip(tallies) {
            let mut unreadable = [Caveat::Unreadable, Caveat::KeyNotCarried].into_iter();
            if let Some(caveat) = unreadable.find(|caveat| tally.caveats.contains(caveat)) {
                self.caveats.insert(table.relation.oid, caveat);
            } else if has_expired_records {
                self.caveats.entry(table.relation.oid).or_insert(Caveat::Retention);
            }
        }
        Ok(())
    }
}
