//! A pipeline whose batches become durable with their positions, or are lost in a crash.

use std::sync::Arc;

use tidewire_cdc::decode::{
    ChangeDecoder, DecoderNeed, DecoderOptions, TruncateOutcome, TruncatedTable,
};
use tidewire_cdc::encode::{EncodeConfig, EncodedBatch, Encoder};
use tidewire_cdc::snapshot::Chunk;
use tidewire_cdc::stream::batch::{BatchEnd, ChangeBatch};
use tidewire_cdc::stream::tracker::{TrackerMessage, TrackerView};
use tidewire_cdc::tables::table_state::{TableEvent, TableStates};
use tidewire_cdc::values::change::ChangeIdentity;
use tidewire_shared::documents::spec::{FormatKind, LsnMode};
use tidewire_shared::{CatalogEntry, Lsn, TablePositions};

use super::compare::{Scope, collector, fold};
use super::source::{STEP, Source, TABLE, columns, is_within, table, task_table};
use crate::encode::config;
use crate::stream::{ColumnSpec, Stream, options, set_of};

pub(super) struct Record {
    pub(super) identity: ChangeIdentity,
    pub(super) partition: u32,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
}

#[derive(Clone, Default)]
struct Position {
    end: BatchEnd,
    tables: Arc<TablePositions>,
    last_version: u64,
    records: usize,
}

pub(super) struct Task {
    pub(super) config: EncodeConfig,
    pub(super) options: DecoderOptions,
    pub(super) topic: Vec<Record>,
    /// Whether the topic cannot be read for the next truncate.
    pub(super) fails_next_truncate: bool,
    pub(super) unread_truncates: u32,
    /// Whether a restart is followed by an observation of the catalog.
    pub(super) observes_catalog: bool,
    /// The columns that the stream describes after a restart.
    pub(super) columns: [ColumnSpec; 2],
    has_changelog: bool,
    decoder: ChangeDecoder,
    encoder: Encoder,
    position: Position,
    /// The earlier positions to which a crash can return, oldest first.
    uncommitted: Vec<Position>,
}

impl Task {
    pub(super) fn start(format: FormatKind, has_changelog: bool) -> Self {
        let mut config = config(format);
        config.format.debezium.lsn = LsnMode::Rising;
        let mut options = DecoderOptions {
            repairs_truncates: true,
            batch_changes: 2,
            ..options(&[("public", "t", "t")])
        };
        let set = set_of(&mut options);
        set.tables = [task_table()].into();
        set.names = Arc::new([(TABLE, task_table().name)].into());

        let entry = CatalogEntry { keys: table().unique_keys, ..CatalogEntry::default() };
        let catalog = Arc::new([(TABLE, entry.into())].into());
        let tables = Arc::new(TablePositions { catalog, ..TablePositions::default() });
        let end = BatchEnd { lsn: Lsn(STEP), ..BatchEnd::default() };
        let mut task = Self {
            decoder: ChangeDecoder::new(options.clone()),
            encoder: Encoder::new(config.clone()).unwrap(),
            position: Position { end, tables, ..Position::default() },
            uncommitted: Vec::new(),
            topic: Vec::new(),
            fails_next_truncate: false,
            unread_truncates: 0,
            observes_catalog: true,
            columns: columns(),
            config,
            options,
            has_changelog,
        };
        task.restart(&[TableEvent::SnapshotRequested]);
        task
    }

    pub(super) fn restart(&mut self, events: &[TableEvent<'_>]) {
        let mut tables = TableStates::new(Arc::clone(&self.position.tables));
        events.iter().for_each(|event| tables.apply(TABLE, event.clone()));
        if self.has_changelog {
            tables.apply(TABLE, TableEvent::ChangelogEnabled);
            tables.apply(TABLE, TableEvent::SnapshotPlanned { repairs_drift: true });
        }
        self.position.tables = Arc::clone(tables.stored());
        self.uncommitted.clear();

        self.config.context.last_version = self.position.last_version;
        self.encoder = Encoder::new(self.config.clone()).unwrap();
        self.decoder = ChangeDecoder::new(DecoderOptions {
            start: self.position.end.lsn,
            resume: self.position.end.inside,
            table_positions: Arc::clone(tables.stored()),
            ..self.options.clone()
        });
        self.decoder.provide(TABLE, Some(table()));
        self.feed(&Stream::default().relation(TABLE, ("public", "t"), 'f', &self.columns).bytes);
        if self.observes_catalog {
            self.handle(TrackerMessage::Observed(Box::default()));
        }
    }

    pub(super) fn crash(&mut self, lost_batches: usize) {
        if let Some(position) = self.uncommitted.iter().rev().take(lost_batches).next_back() {
            self.position = position.clone();
        }
        self.topic.truncate(self.position.records);
        self.restart(&[]);
    }

    /// Skips to the end of the WAL.
    pub(super) fn recover(&mut self, source: &Source) {
        self.position.end = BatchEnd { lsn: source.end(), ..BatchEnd::default() };
        self.restart(&[TableEvent::ScanDiscarded, TableEvent::ChangesWithheld("")]);
    }

    pub(super) fn stream(&mut self, source: &Source) {
        self.feed(source.transaction_at(self.position.end.lsn));
    }

    /// Delivers and commits all transactions.
    pub(super) fn catch_up(&mut self, source: &Source) {
        while self.position.end.lsn < source.end() {
            self.stream(source);
        }
        self.commit();
    }

    pub(super) fn commit(&mut self) {
        self.uncommitted.clear();
    }

    pub(super) fn durable_tables(&self) -> Arc<TablePositions> {
        Arc::clone(&self.uncommitted.first().unwrap_or(&self.position).tables)
    }

    pub(super) fn view(&mut self) -> TrackerView {
        self.decoder.tracker().view()
    }

    pub(super) fn handle(&mut self, event: TrackerMessage) {
        self.decoder.tracker().handle(event);
        self.feed(&[]);
    }

    /// Encodes a chunk apart from the stream, as a comparison does.
    pub(super) fn encode(&self, chunk: &Chunk) -> (ChangeBatch, EncodedBatch) {
        let (mut changes, mut records) = (ChangeBatch::new(), EncodedBatch::new());
        ChangeDecoder::new(self.options.clone()).decode_chunk(chunk, &mut changes).unwrap();
        Encoder::new(self.config.clone()).unwrap().encode(&changes, 0, &mut records).unwrap();
        (changes, records)
    }

    /// Does what the decode stage does with its input.
    fn feed(&mut self, mut bytes: &[u8]) {
        let mut batch = ChangeBatch::new();
        loop {
            let fed = self.decoder.feed(bytes, &mut batch).unwrap();
            bytes = &bytes[fed.consumed..];
            if let DecoderNeed::KeyOrder(request) = fed.need {
                let mut inside = request.keys.clone();
                inside.retain(|key| is_within(key, &request.interval));
                self.decoder.tracker().provide_order(request, Some(inside));
                continue;
            }
            if fed.need == DecoderNeed::SnapshotRows {
                self.decoder.emit_snapshot(&mut batch).unwrap();
            }
            self.deliver(&std::mem::take(&mut batch));
            match fed.need {
                DecoderNeed::TruncatedRows(tables) => self.delete_rows(&tables[0]),
                DecoderNeed::SnapshotRows | DecoderNeed::NextBatch => {}
                _ => return,
            }
        }
    }

    /// The deletes stay uncommitted, so that a later crash can interrupt them.
    fn delete_rows(&mut self, TruncatedTable { relation, since }: &TruncatedTable) {
        let mut collector = collector(self);
        collector.add_truncated("shop", relation, false);
        let scope = Scope { first_offsets: since.clone(), ..Scope::default() };
        let (mut rows, _) = fold(self, collector, Vec::new(), &scope);
        let problem = std::mem::take(&mut self.fails_next_truncate).then(String::new);
        if problem.is_some() {
            self.unread_truncates += 1;
            rows.clear();
        }

        for row in rows.into_iter().map(|row| row.into_old_row(relation).unwrap()) {
            let mut batch = ChangeBatch::new();
            self.decoder.delete_truncated(TABLE, &row, &mut batch).unwrap();
            self.decoder.end_batch(&mut batch);
            self.deliver(&batch);
        }
        let end = Some([(0, self.topic.len().try_into().unwrap())].into());
        self.decoder
            .finish_truncate(TABLE, TruncateOutcome { end, problem, is_only_expiry: false });
    }

    fn deliver(&mut self, batch: &ChangeBatch) {
        let mut out = EncodedBatch::new();
        self.encoder.encode(batch, 0, &mut out).unwrap();
        self.topic.extend(out.records.iter().map(|record| Record {
            identity: record.identity,
            partition: record.partition.unsigned_abs(),
            key: out.key(record).map(<[u8]>::to_vec),
            value: (!record.tombstone).then(|| out.value(record).to_vec()),
        }));
        let next = Position {
            end: out.end,
            tables: out.tables.unwrap_or_else(|| Arc::clone(&self.position.tables)),
            last_version: out.last_version,
            records: self.topic.len(),
        };
        self.uncommitted.push(std::mem::replace(&mut self.position, next));
    }
}
