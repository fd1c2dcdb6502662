//! The target's side of a comparison: reads the records of topics, and folds them with the rows of
//! their tables.

use tidewire_cdc::compare::{
    BucketFold, DifferingKey, EntryCollector, KeyEntry, KeyFilter, RowIdentity, TableTally,
    TopicRecord,
};
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_registry::AvroDecoder;
use tidewire_shared::Fault;
use tidewire_shared::documents::spec::{PostgresTask, TableName};

use super::spill::EntrySpill;
use super::target::{ComparisonProgress, ComparisonWindow, TargetCluster};

/// The memory for the keys that are compared at one time.
const FOLD_BYTES_MAX: usize = 32 << 20;
/// The most threads that parse rows and records. More would wait for the one thread that encodes
/// the rows and stores the entries.
const THREADS_MAX: usize = 4;

/// The comparison of one topic. Its tables are added to the collector before it is read.
pub(super) struct TopicComparison {
    pub(super) window: ComparisonWindow,
    pub(super) collector: EntryCollector,
    pub(super) spill: EntrySpill,
    /// Whether retention has removed records that should have been read.
    pub(super) has_expired_records: bool,
    /// The database name and table name, as records show them, of each table that is routed to the
    /// topic.
    neighbours: Vec<(String, TableName)>,
}

impl TopicComparison {
    /// Creates the comparison of a topic. `may_be_exclusive` is whether the caller knows of no
    /// second writer besides the tables of `rules`. The topic is one of `group_size` that are read
    /// together.
    pub(super) fn new(
        task: &PostgresTask,
        rules: &TaskTables,
        window: ComparisonWindow,
        may_be_exclusive: bool,
        group_size: usize,
    ) -> Self {
        let in_topic: Vec<_> = rules
            .iter()
            .filter(|(_, rule)| rules.topic_of(rule).unwrap_or_default() == window.topic)
            .collect();
        let is_exclusive = may_be_exclusive && in_topic.len() <= 1;
        let has_partition_by = in_topic.iter().any(|(_, rule)| !rule.partition_by.is_empty());
        let identity =
            RowIdentity::of(&task.format, task.partition, task.key_change, has_partition_by);

        let neighbours = in_topic.into_iter().map(|(_, rule)| {
            let database = rule.rename.database.as_ref().unwrap_or(&task.source.database);
            (database.clone(), rule.out_name())
        });
        Self {
            window,
            collector: EntryCollector::new(&task.format, identity, is_exclusive)
                .with_threads(threads()),
            spill: EntrySpill::one_of(group_size),
            has_expired_records: false,
            neighbours: neighbours.collect(),
        }
    }

    /// Reads the topics of `group` up to their ends, and keeps the entries that `keys` admits.
    pub(super) fn read_all(
        mut group: Vec<&mut Self>,
        target: &TargetCluster<'_>,
        task: &PostgresTask,
        keys: &mut KeyFilter,
        progress: ComparisonProgress<'_>,
    ) -> Result<(), Fault> {
        for Self { neighbours, collector, .. } in &mut group {
            for (database, name) in neighbours.iter() {
                collector.add_neighbour(database, name);
            }
        }

        let mut entries = Vec::new();
        let mut avro = AvroDecoder::new(&task.format)?;
        let windows: Vec<_> = group.iter().map(|comparison| comparison.window.clone()).collect();
        let trimmed = target.read(&windows, progress, |topic, records| {
            let Self { collector, spill, .. } = &mut *group[topic];
            add_records(collector, &mut avro, records, &mut entries)?;
            entries
                .drain(..)
                .filter(|entry| keys.admits(entry))
                .try_for_each(|entry| spill.push(&entry))
        })?;

        for topic in trimmed {
            group[topic].has_expired_records = true;
        }
        Ok(())
    }

    /// Compares the entries of the rows and the records key by key. Passes the differences that a
    /// repair needs to `on_difference`, and returns the tally of each table.
    pub(super) fn fold(
        mut self,
        progress: ComparisonProgress<'_>,
        on_difference: &mut dyn FnMut(DifferingKey) -> Result<(), Fault>,
    ) -> Result<Vec<TableTally>, Fault> {
        let mut fold = BucketFold::new(self.collector);
        let topic = &self.window.topic;
        loop {
            self.spill.pass(
                &mut fold,
                FOLD_BYTES_MAX,
                &|percent| progress(format!("comparing topic {topic}: {percent}%")),
                on_difference,
            )?;
            if let Some(tallies) = fold.finish_pass() {
                return Ok(tallies);
            }
        }
    }
}

/// Returns the number of threads that parse rows and records.
fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().min(THREADS_MAX))
}

/// Adds records to a comparison, as JSON if they are Avro of a schema registry.
fn add_records(
    collector: &mut EntryCollector,
    avro: &mut AvroDecoder,
    records: &[TopicRecord<'_>],
    entries: &mut Vec<KeyEntry>,
) -> Result<(), Fault> {
    let mut decoded = Vec::with_capacity(records.len());
    for record in records {
        let [key, value] = [record.key, record.value]
            .map(|bytes| bytes.map(|bytes| avro.decode(bytes)).transpose());
        decoded.push((key?, value?));
    }
    let readable = records.iter().zip(&decoded).map(|(record, (key, value))| TopicRecord {
        readable_key: key.as_deref(),
        value: value.as_deref(),
        ..*record
    });
    collector.add_records(&readable.collect::<Vec<_>>(), entries);
    Ok(())
}
