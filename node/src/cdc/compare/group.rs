//! Compares a group of topics with their tables. They share the waits, the connections and the
//! consumer.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidewire_cdc::compare::{Caveat, DifferingKey, KeyFilter};
use tidewire_cdc::snapshot::ChunkLimits;
use tidewire_cdc::snapshot::backfill::ComparisonMode;
use tidewire_postgres::hypertables::has_compressed_chunks;
use tidewire_postgres::snapshot::{TableReader, open_writers};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid};

use super::heap::{self, HeapChunks};
use super::run::{TableVerification, WAIT_INTERVAL, is_comparable};
use super::table::VerifiedTable;
use super::target::ComparisonWindow;
use super::topic::TopicComparison;

const WRITERS_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of tables whose definitions are read at once.
const DEFINITIONS_MAX: usize = 500;

/// Receives each difference that a repair needs, with its table.
pub(super) type DifferenceHandler<'a> =
    &'a mut dyn FnMut(&VerifiedTable, DifferingKey) -> Result<(), Fault>;

/// A topic and its tables.
struct Comparison<'a> {
    topic: TopicComparison,
    tables: &'a mut [VerifiedTable],
}

/// Locates a table: the index of its topic's comparison, and its index within that comparison.
#[derive(Clone, Copy)]
struct Place {
    topic: usize,
    table: usize,
}

impl TableVerification<'_> {
    /// Compares the topic of each window with its `tables`, and passes each difference that a
    /// repair needs to `on_difference`. Stores in each table either its `tally`, or the `obstacle`
    /// that prevented its comparison.
    pub(super) async fn compare<'a>(
        &mut self,
        windows: &'a [ComparisonWindow],
        tables: impl IntoIterator<Item = &'a mut Vec<VerifiedTable>>,
        on_difference: DifferenceHandler<'_>,
    ) -> Result<(), Fault> {
        let mut group: Vec<_> = windows
            .iter()
            .zip(tables)
            .map(|(window, tables)| self.begin(window, tables, windows.len()))
            .collect();
        Box::pin(self.scan_all(&mut group)).await?;
        group.retain(|comparison| is_comparable(comparison.tables));
        if group.is_empty() {
            return Ok(());
        }

        self.wait_for_delivery().await?;
        let topics = group.iter_mut().map(|comparison| &mut comparison.topic).collect();
        TopicComparison::read_all(
            topics,
            self.target,
            self.task,
            self.keys.get_mut(),
            &|activity| self.verification.progress(activity),
        )?;
        group
            .into_iter()
            .try_for_each(|comparison| self.finish_comparison(comparison, on_difference))
    }

    /// Creates the comparison of one of `group_size` topics, with a collector for this
    /// verification's mode.
    fn begin<'a>(
        &self,
        window: &ComparisonWindow,
        tables: &'a mut [VerifiedTable],
        group_size: usize,
    ) -> Comparison<'a> {
        let may_be_exclusive = !self.has_other_task(&window.topic);
        let mut topic = TopicComparison::new(
            self.task,
            &self.set.rules,
            window.clone(),
            may_be_exclusive,
            group_size,
        );
        let shows_keys = self.input.options.as_ref().is_some_and(|options| options.show_keys);
        topic.collector = match self.mode {
            ComparisonMode::Verify if shows_keys => topic.collector.showing_keys(),
            ComparisonMode::Verify => topic.collector,
            ComparisonMode::Check | ComparisonMode::Scheduled => topic.collector.for_repair(),
            ComparisonMode::Repair => topic.collector.for_repair().restoring_values(),
        };
        if matches!(*self.keys.borrow(), KeyFilter::Listing(_)) {
            topic.collector = topic.collector.locating_deletes();
        }
        if self.verification.is_paced() {
            topic.collector = topic.collector.with_threads(1);
        }
        Comparison { topic, tables }
    }

    /// Reads each table that has no obstacle into the comparison of its topic: first the small
    /// tables together, and then the others one by one.
    async fn scan_all(&mut self, group: &mut [Comparison<'_>]) -> Result<(), Fault> {
        let mut unread = BTreeMap::new();
        for (topic, comparison) in group.iter().enumerate() {
            let tables =
                comparison.tables.iter().enumerate().filter(|(_, table)| table.obstacle.is_none());
            unread.extend(tables.map(|(table, compared)| (compared.oid, Place { topic, table })));
        }
        // Other errors are ignored here, because the remaining tables get them again when they are
        // read one by one.
        if unread.len() > 1
            && !self.is_sample()
            && let Err(fault) = self.scan_small(group, &mut unread).await
            && concerns_all_tables(&fault)
        {
            return Err(fault);
        }

        for place in unread.into_values() {
            let table = &mut group[place.topic].tables[place.table];
            if has_compressed_chunks(self.source.reconnect(&mut self.sql).await?, table.oid).await?
            {
                table.obstacle = Some(compressed(&table.name));
                continue;
            }
            let have_writers_ended = self.wait_for_writers(table).await?;
            if !have_writers_ended {
                table.caveats.push(Caveat::OpenWriter);
            }
            let chunks = self.heap(table).read()?;
            self.add_table(group, place, chunks).await?;
        }
        Ok(())
    }

    /// Reads the small tables that have no open writer, and removes them from `unread`.
    async fn scan_small(
        &self,
        group: &mut [Comparison<'_>],
        unread: &mut BTreeMap<TableOid, Place>,
    ) -> Result<(), Fault> {
        // A small table has few rows anyway. A slice's limit on rows would leave only tables of one
        // page, and each other table takes a connection of its own.
        let limits = ChunkLimits { rows: ChunkLimits::default().rows, ..self.chunk_limits() };
        let mut reader = TableReader::open(self.source, &self.set.publication_names()).await?;
        for oids in unread.keys().copied().collect::<Vec<_>>().chunks(DEFINITIONS_MAX) {
            let writers = open_writers(reader.sql(), oids).await?;
            let mut tables = reader.find_small(oids, limits).await?;
            while !tables.is_empty() {
                for chunk in reader.read_small(&mut tables, limits).await? {
                    if !writers.iter().any(|writer| writer.is_missed_by(&chunk))
                        && let Some(place) = unread.remove(&chunk.table())
                    {
                        self.add_table(group, place, heap::whole(chunk, reader.charset())).await?;
                    }
                }
            }
        }
        Ok(())
    }

    async fn add_table(
        &self,
        group: &mut [Comparison<'_>],
        place: Place,
        chunks: HeapChunks,
    ) -> Result<(), Fault> {
        let Comparison { topic: TopicComparison { window, collector, spill, .. }, tables } =
            &mut group[place.topic];
        let table = &mut tables[place.table];
        match self.scan(table, chunks, window, collector, spill).await {
            Err(fault) if concerns_all_tables(&fault) => return Err(fault),
            result => table.obstacle = result.err(),
        }
        Ok(())
    }

    /// Waits for the transactions that have written to the table so far. Returns whether they
    /// ended.
    async fn wait_for_writers(&mut self, table: &VerifiedTable) -> Result<bool, Fault> {
        let sql = self.source.reconnect(&mut self.sql).await?;
        let mut open = open_writers(sql, &[table.oid]).await?;
        let started = Instant::now();
        while !open.is_empty() && started.elapsed() < WRITERS_TIMEOUT {
            self.verification.progress(format!("waiting for writers of table {}", table.name))?;
            tokio::time::sleep(WAIT_INTERVAL).await;
            let now = open_writers(sql, &[table.oid]).await?;
            open.retain(|writer| now.iter().any(|current| current.xid == writer.xid));
        }
        Ok(open.is_empty())
    }

    fn is_sample(&self) -> bool {
        !matches!(*self.keys.borrow(), KeyFilter::All)
    }

    /// Whether a table's records in one partition can end its rows in another.
    fn has_rows_across_partitions(&self, topic: &TopicComparison, table: &VerifiedTable) -> bool {
        // Debezium's format has one truncate record for all partitions.
        let has_truncates = self.task.format.debezium.debezium_version.is_some()
            && self.set.rules.rule(&table.name).is_some_and(|rule| rule.operations.truncate);
        topic.window.partitions() > 1 && (has_truncates || topic.collector.moves_rows())
    }

    /// Compares the rows and the records that have been read for one topic. Stores the tally and
    /// the caveats in each table, and passes each difference to `on_difference`.
    fn finish_comparison(
        &self,
        comparison: Comparison<'_>,
        on_difference: DifferenceHandler<'_>,
    ) -> Result<(), Fault> {
        let Comparison { topic, tables } = comparison;
        let is_trimmed = topic.has_expired_records;
        let keeps_all_keys = is_trimmed && self.target.keeps_all_keys(&topic.window.topic)?;
        for table in tables.iter_mut() {
            // The topic lacks its first records, and its retention does not explain that.
            let is_deleted_early =
                is_trimmed && (keeps_all_keys || table.history.has_deleted_records);
            // Only a part of each partition was read, because of the retention or a sample.
            let is_partial = (is_trimmed && !is_deleted_early) || self.is_sample();
            let is_unordered = is_partial && self.has_rows_across_partitions(&topic, table);
            table.caveats.extend(is_trimmed.then_some(Caveat::Retention));
            table.caveats.extend(is_deleted_early.then_some(Caveat::EarlyDeletion));
            table.caveats.extend(is_unordered.then_some(Caveat::PartialOrder));
        }

        let tallies = topic
            .fold(&|activity| self.verification.progress(activity), &mut |difference| {
                pass_with_table(difference, tables, on_difference)
            })?;
        for table in tables {
            table.tally = table.index.and_then(|index| tallies.get(index)).cloned();
        }
        Ok(())
    }
}

/// Passes a difference to `on_difference`, together with its table. Ignores a difference that
/// belongs to none of `tables`.
fn pass_with_table(
    difference: DifferingKey,
    tables: &[VerifiedTable],
    on_difference: DifferenceHandler<'_>,
) -> Result<(), Fault> {
    match tables.iter().find(|table| table.index == Some(difference.table)) {
        Some(table) => on_difference(table, difference),
        None => Ok(()),
    }
}

/// Whether an error ends the whole comparison, instead of being the obstacle of one table.
fn concerns_all_tables(fault: &Fault) -> bool {
    use FaultKind::{Coordination, NodeState, SourceLogin, SourceUnreachable};
    matches!(fault.kind, Coordination | NodeState | SourceLogin | SourceUnreachable)
}

fn compressed(table: &TableName) -> Fault {
    let message = "has compressed chunks, whose rows cannot be compared";
    Fault::new(FaultKind::SourceState, format!("table {table}"), message).remedy(
        Remedy::from("decompress the chunks")
            .or("deliver all rows again with `tidewire task snapshot`"),
    )
}
