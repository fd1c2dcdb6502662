//! Compares a group of topics with their tables. They share the waits, the connections and the consumer.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidewire_node_core::cdc::snapshot::ChunkLimits;
use tidewire_node_core::cdc::verify::{
    Caveat, Collector, Difference, Entry, Fold, RowIdentity, TopicRecord,
};
use tidewire_postgres::hypertables::has_compressed_chunks;
use tidewire_postgres::snapshot::{TableReader, open_writers};
use tidewire_registry::AvroDecoder;
use tidewire_shared::spec::{PostgresTask, TableName};
use tidewire_shared::{Fault, FaultKind, TableOid};

use super::heap::{self, Chunks};
use super::spill::Spill;
use super::target::{Target, Window};
use super::{Mode, Run, Table, WAIT_INTERVAL, is_comparable, output_name};

const WRITERS_TIMEOUT: Duration = Duration::from_secs(30);
/// The memory for the keys that are compared at one time.
const FOLD_BYTES_MAX: usize = 32 << 20;
/// More threads would wait for the one that encodes the rows and stores the entries.
const THREADS_MAX: usize = 4;
/// The number of tables whose definitions are read at once.
const DEFINITIONS_MAX: usize = 500;

/// Receives each difference that a repair needs, with its table.
pub(super) type Accept<'a> = &'a mut dyn FnMut(&Table, Difference) -> Result<(), Fault>;

/// The comparison of one topic.
struct Comparison<'a> {
    window: &'a Window,
    tables: &'a mut [Table],
    /// The database and the name in the records of each table that has the topic.
    neighbours: Vec<(String, TableName)>,
    collector: Collector,
    spill: Spill,
}

/// The indexes of a table's comparison, and of the table in that.
#[derive(Clone, Copy)]
struct Place {
    topic: usize,
    table: usize,
}

impl Run<'_> {
    /// Gives the `tables` of each window a tally or an obstacle.
    pub(super) async fn compare<'a>(
        &mut self,
        target: &Target<'_>,
        windows: &'a [Window],
        tables: impl IntoIterator<Item = &'a mut Vec<Table>>,
        accept: Accept<'_>,
    ) -> Result<(), Fault> {
        let begin = |(window, tables): (_, &'a mut Vec<_>)| {
            self.begin(window, tables, Spill::one_of(windows.len()))
        };
        let mut group = Vec::from_iter(windows.iter().zip(tables).map(begin));
        Box::pin(self.scan_all(&mut group)).await?;
        group.retain(|it| is_comparable(it.tables));
        if group.is_empty() {
            return Ok(());
        }
        for Comparison { neighbours, collector, .. } in &mut group {
            neighbours.iter().for_each(|(database, name)| collector.add_neighbour(database, name));
        }

        self.wait_for_delivery().await?;
        let mut entries = Vec::new();
        let mut avro = AvroDecoder::new(&self.task.format)?;
        let windows = Vec::from_iter(group.iter().map(|it| it.window));
        let trimmed = target.read(&windows, self.verification, |topic, records| {
            let Comparison { collector, spill, .. } = &mut group[topic];
            add_records(collector, &mut avro, records, &mut entries)?;
            entries.drain(..).try_for_each(|entry| spill.push(&entry))
        })?;
        for topic in trimmed {
            group[topic].tables.iter_mut().for_each(|table| table.caveats.push(Caveat::Retention));
        }
        group.into_iter().try_for_each(|comparison| self.fold(comparison, accept))
    }

    fn begin<'a>(
        &self,
        window: &'a Window,
        tables: &'a mut [Table],
        spill: Spill,
    ) -> Comparison<'a> {
        let all = self.objects.tables();
        let topic = &window.topic;
        let index = tables.first().and_then(|table| all.rule(&table.name)).map(|rule| rule.topic);
        let in_topic = Vec::from_iter(all.iter().filter(|(_, it)| Some(it.topic) == index));
        let exclusive = in_topic.len() == 1 && !self.has_other_task(topic);
        let has_partition_by = in_topic.iter().any(|(_, rule)| !rule.partition_by.is_empty());
        let PostgresTask { format, partition, key_change, source, .. } = self.task;
        let identity = RowIdentity::of(format, *partition, *key_change, has_partition_by);
        let neighbours = Vec::from_iter(in_topic.into_iter().map(|(name, rule)| {
            let database = rule.rename.database.as_ref().unwrap_or(&source.database).clone();
            (database, output_name(name, rule))
        }));
        let collector = Collector::new(format, identity, exclusive).with_threads(threads());
        let collector = match self.mode {
            Mode::Verify if self.request.show_keys => collector.showing_keys(),
            Mode::Verify => collector,
            Mode::Check => collector.for_repair(),
            Mode::Repair => collector.for_repair().restoring_values(),
        };
        Comparison { window, tables, neighbours, collector, spill }
    }

    async fn scan_all(&mut self, group: &mut [Comparison<'_>]) -> Result<(), Fault> {
        let mut unread = BTreeMap::new();
        for (topic, comparison) in group.iter().enumerate() {
            let tables =
                comparison.tables.iter().enumerate().filter(|(_, it)| it.obstacle.is_none());
            unread.extend(tables.map(|(table, it)| (it.oid, Place { topic, table })));
        }
        // The remaining tables get any other error again when they are read by themselves.
        if unread.len() > 1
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
            if !self.wait_for_writers(table).await? {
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
        let limits = ChunkLimits::default();
        let mut reader = TableReader::open(&self.source, &self.objects.names()).await?;
        for oids in Vec::from_iter(unread.keys().copied()).chunks(DEFINITIONS_MAX) {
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
        chunks: Chunks,
    ) -> Result<(), Fault> {
        let Comparison { window, tables, collector, spill, .. } = &mut group[place.topic];
        let table = &mut tables[place.table];
        match self.scan(table, chunks, window, collector, spill).await {
            Err(fault) if concerns_all_tables(&fault) => return Err(fault),
            result => table.obstacle = result.err(),
        }
        Ok(())
    }

    /// Waits for the transactions that have written to the table so far. Returns whether they ended.
    async fn wait_for_writers(&mut self, table: &Table) -> Result<bool, Fault> {
        let sql = self.source.reconnect(&mut self.sql).await?;
        let mut open = open_writers(sql, &[table.oid]).await?;
        let started = Instant::now();
        while !open.is_empty() && started.elapsed() < WRITERS_TIMEOUT {
            self.verification.progress(format!("waiting for writers of table {}", table.name))?;
            tokio::time::sleep(WAIT_INTERVAL).await;
            let now = open_writers(sql, &[table.oid]).await?;
            open.retain(|writer| now.iter().any(|it| it.xid == writer.xid));
        }
        Ok(open.is_empty())
    }

    fn fold(&self, comparison: Comparison<'_>, accept: Accept<'_>) -> Result<(), Fault> {
        let Comparison { window: Window { topic, .. }, tables, collector, mut spill, .. } =
            comparison;
        let mut fold = Fold::new(collector);
        let progress =
            |percent| self.verification.progress(format!("comparing topic {topic}: {percent}%"));
        let mut accept = |difference: Difference| {
            let table = tables.iter().find(|it| it.index == Some(difference.table));
            table.map_or(Ok(()), |table| accept(table, difference))
        };
        let tallies = loop {
            spill.pass(&mut fold, FOLD_BYTES_MAX, &progress, &mut accept)?;
            if let Some(tallies) = fold.finish_pass() {
                break tallies;
            }
        };
        for table in tables {
            table.tally = table.index.and_then(|index| tallies.get(index)).cloned();
        }
        Ok(())
    }
}

fn concerns_all_tables(fault: &Fault) -> bool {
    use FaultKind::{Coordination, NodeState, SourceLogin, SourceUnreachable};
    matches!(fault.kind, Coordination | NodeState | SourceLogin | SourceUnreachable)
}

fn compressed(table: &TableName) -> Fault {
    let message = "has compressed chunks, whose rows cannot be compared";
    Fault::new(FaultKind::SourceState, format!("table {table}"), message)
        .remedy("decompress them, or deliver all rows again with `tidewire task snapshot`")
}

/// Returns the number of threads that parse rows and records.
fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().min(THREADS_MAX))
}

/// Adds records to a comparison, as JSON if they are Avro of a schema registry.
fn add_records(
    collector: &mut Collector,
    avro: &mut AvroDecoder,
    records: &[TopicRecord<'_>],
    entries: &mut Vec<Entry>,
) -> Result<(), Fault> {
    let mut decoded = Vec::with_capacity(records.len());
    for record in records {
        let [key, value] =
            [record.key, record.value].map(|bytes| bytes.map(|it| avro.decode(it)).transpose());
        decoded.push((key?, value?));
    }
    let readable = records.iter().zip(&decoded).map(|(record, (key, value))| TopicRecord {
        readable_key: key.as_deref(),
        value: value.as_deref(),
        ..*record
    });
    collector.add_records(&Vec::from_iter(readable), entries);
    Ok(())
}
