//! Replays the entries of each key and compares the resulting row with the source row.
//!
//! Kafka orders records only within a partition. A key that can be in several is therefore folded
//! in each separately, and the partition with the latest source position holds its current row.
//! Tables that share a key are folded separately too.
//!
//! The insert of a key change can lack columns, which it inherits from the old key. That key is
//! usually in another bucket, so an extra pass over all buckets collects the old rows first.
//! [`EntryCollector::follows_key_changes`] says when the new key inherits nothing.

use std::collections::{BTreeMap, HashMap};

use super::collect::EntryCollector;
use super::difference::{Correction, DifferingKey};
use super::entry::{KeyEntry, NOT_CARRIED, NULL, RecordEffect, RecordEvent, ValueHash};
use super::report::{Caveat, Mismatch, TableTally};
use crate::encode::reader::ChangePosition;
use crate::tables::changelog::DeliveredRow;
use crate::values::change::RecordAddress;

/// The approximate memory that a key, a partition or an old row takes, without cells and label.
const OVERHEAD_BYTES: usize = 160;
/// The memory limit for the old rows of key changes. Beyond this limit, inherited columns count as
/// unverified.
const OLD_ROWS_BYTES_MAX: usize = 32 << 20;

/// Compares one bucket at a time. In each pass, the caller adds every bucket's entries in the order
/// in which they were collected.
#[derive(Debug)]
pub struct BucketFold {
    collected: EntryCollector,
    /// Whether this pass only collects `old_rows`.
    preparing: bool,
    /// The rows that were deleted at the position of a partial insert.
    old_rows: BTreeMap<ChangePosition, FoldedRow>,
    old_rows_bytes: usize,
    /// The state of each key in each table that has it.
    keyed: HashMap<u128, Vec<Keyed>>,
    keyless: HashMap<u128, Keyless>,
    bucket_bytes: usize,
    differences: Vec<DifferingKey>,
}

#[derive(Clone, Debug)]
struct FoldedRow {
    cells: Vec<ValueHash>,
    /// The position of the insert that created the row.
    inserted_at: Option<ChangePosition>,
}

/// The result of comparing one row: `None` for a match, or the mismatch with the index of the first
/// column that causes it.
type Outcome = Option<(Mismatch, Option<usize>)>;

/// Orders the states of a key in different partitions. At one position, a row follows its absence,
/// because the delete of a split update precedes the insert.
type Version = (ChangePosition, bool);

/// The source row and the folded records of one key in one table.
#[derive(Debug, Default)]
struct Keyed {
    table: usize,
    label: String,
    locator: Vec<Option<String>>,
    source: Option<Vec<ValueHash>>,
    /// Several source rows have this key, because the format drops part of its value.
    ambiguous: bool,
    partitions: Vec<KeyInPartition>,
    /// A record in the window left the key equal to the source.
    matched: bool,
    /// A record in the window left the key equal to the source, except for a column that no record
    /// carries. This is the outcome of that state.
    undetermined: Outcome,
    /// A change in the window moved the row in the heap, so the scan can see it twice or never.
    moved: bool,
}

/// The row that the records of one key in one partition have left.
#[derive(Debug, Default)]
struct KeyInPartition {
    partition: u32,
    row: Option<FoldedRow>,
    position: ChangePosition,
    /// The offset of the last record.
    offset: i64,
    record_key: Option<Vec<u8>>,
    /// See [`KeyEntry::values`].
    values: Vec<Option<String>>,
    /// See [`RecordEvent::has_foreign_key`].
    has_foreign_key: bool,
    /// See [`RecordEvent::has_other_column`].
    has_other_column: bool,
    /// A stray record with the row's key follows the row's last record.
    is_replaced: bool,
    /// The last update kept values of earlier records.
    patched: bool,
    /// The last record lacks a value that the source row has.
    lacks_value: bool,
    /// The version at the start of the window and its outcome, once the window is reached.
    at_window_start: Option<(Version, Outcome)>,
}

/// Counts the copies of one row of a table without a key.
#[derive(Debug, Default)]
struct Keyless {
    table: usize,
    source: u64,
    before_window: u64,
    inserted_in_window: u64,
    deleted_in_window: u64,
    ever_deleted: bool,
    /// Whether the topic has the row under a key that the table no longer has, where a delete
    /// without a key does not remove it.
    is_under_former_key: bool,
    /// The last record that wrote the row, if the table has been truncated.
    last_record: Option<Box<KeyInPartition>>,
}

impl BucketFold {
    /// Starts the first pass.
    #[must_use]
    pub fn new(collected: EntryCollector) -> Self {
        Self {
            preparing: !collected.partial_inserts.is_empty() && collected.follows_key_changes(),
            differences: Vec::new(),
            collected,
            old_rows: BTreeMap::new(),
            old_rows_bytes: 0,
            keyed: HashMap::new(),
            keyless: HashMap::new(),
            bucket_bytes: 0,
        }
    }

    /// Returns the approximate memory that the current bucket takes, or 0 if it has at most one key
    /// and therefore cannot be divided.
    #[must_use]
    pub fn bucket_bytes(&self) -> usize {
        if self.keyed.len() + self.keyless.len() > 1 { self.bucket_bytes } else { 0 }
    }

    /// Adds the next entry of the current bucket.
    pub fn add(&mut self, entry: KeyEntry) {
        if let Some(event) = entry.event.filter(|event| event.effect == RecordEffect::Replace) {
            return self.replace(entry.key, event);
        }
        let KeyEntry {
            table: index,
            key,
            event,
            mut cells,
            old_cells,
            values,
            label,
            locator,
            record_key,
        } = entry;
        let Some(table) = self.collected.tables.get_mut(index) else { return };
        if event.is_some_and(|event| table.is_truncated(event)) {
            return;
        }
        let row_bytes = OVERHEAD_BYTES + table.columns.len() * size_of::<ValueHash>();
        if table.key.is_empty() {
            let state = self.keyless.entry(key).or_insert_with(|| {
                self.bucket_bytes += OVERHEAD_BYTES;
                Keyless { table: index, ..Keyless::default() }
            });
            if let Some(RecordEvent { partition, offset, .. }) = event
                && !values.is_empty()
            {
                let bytes = OVERHEAD_BYTES + size_of_texts(&values);
                let last =
                    KeyInPartition { partition, offset, record_key, values, ..<_>::default() };
                if state.last_record.replace(Box::new(last)).is_none() {
                    self.bucket_bytes += bytes;
                }
            }
            return state.add(event);
        }
        let tables = self.keyed.entry(key).or_default();
        let at = tables.iter().position(|state| state.table == index).unwrap_or_else(|| {
            self.bucket_bytes += row_bytes + label.len() + size_of_texts(&locator);
            tables.reserve_exact(1);
            tables.push(Keyed { table: index, label, ..Keyed::default() });
            tables.len() - 1
        });
        let state = &mut tables[at];
        if state.source.is_none() && !locator.is_empty() {
            state.locator = locator;
        }
        let Some(event) = event else {
            state.ambiguous |= state.source.replace(cells).is_some();
            return;
        };
        if event.effect == RecordEffect::Insert
            && !self.preparing
            && let Some(old) = event.position.and_then(|position| self.old_rows.get(&position))
        {
            inherit(&mut cells, &old.cells);
        }
        let partitions_before = state.partitions.len();
        let partition_bytes = row_bytes + record_key.as_ref().map_or(0, Vec::len);
        let at = state.partition_index(event.partition);
        let previous = &mut state.partitions[at];
        if table.history.changelog.is_some() {
            let row = previous.row.as_ref().map(|row| row.cells.as_slice());
            table.tally.continuity.check(event, &old_cells, row);
        }
        self.bucket_bytes += size_of_texts(&values);
        self.bucket_bytes -= size_of_texts(&previous.values);
        previous.values = values;

        let deleted = state.add(event, cells, record_key);
        self.bucket_bytes += (state.partitions.len() - partitions_before) * partition_bytes;
        if let Some((position, row)) = event.position.zip(deleted) {
            self.keep_old_row(position, row);
        }
    }

    /// Applies a stray record to the rows that have its key. One in the window is left to the next
    /// comparison.
    fn replace(&mut self, key: u128, event: RecordEvent) {
        let tables = self.keyed.get_mut(&key).into_iter().flatten();
        for state in tables.flat_map(|table| &mut table.partitions) {
            state.is_replaced |= !event.in_window;
        }
    }

    /// Keeps a row that was deleted at `position`, if an insert at that position lacks columns.
    /// Does nothing after the first pass, or beyond the memory limit.
    fn keep_old_row(&mut self, position: ChangePosition, row: FoldedRow) {
        if self.preparing
            && self.collected.partial_inserts.contains(position)
            && self.old_rows_bytes < OLD_ROWS_BYTES_MAX
        {
            self.old_rows.entry(position).or_insert_with(|| {
                self.old_rows_bytes += OVERHEAD_BYTES + size_of_val(row.cells.as_slice());
                row
            });
        }
    }

    /// Forgets the current bucket, so that the caller can add it again in smaller parts.
    pub fn discard_bucket(&mut self) {
        (self.keyed, self.keyless, self.bucket_bytes) = Default::default();
    }

    /// Evaluates the keys of the current bucket.
    pub fn finish_bucket(&mut self) {
        for tables in std::mem::take(&mut self.keyed).into_values() {
            for state in &tables {
                if self.preparing {
                    state.moved_across().for_each(|(at, row)| self.keep_old_row(at, row.clone()));
                } else if self.collected.tables[state.table].is_scanned {
                    self.evaluate(state, tables.iter().filter(|other| other.table != state.table));
                }
            }
        }
        if !self.preparing {
            for state in self.keyless.values() {
                let table = &mut self.collected.tables[state.table];
                state.count(&mut table.tally);
                self.differences.extend(state.remaining_copies(&table.source_columns));
            }
        }
        self.discard_bucket();
    }

    /// Compares a table's row. A mismatch becomes a [`DifferingKey`] in a repair, and is otherwise
    /// counted in the table's tally. `others` are the tables that have used the same key.
    fn evaluate<'k>(&mut self, state: &Keyed, mut others: impl Iterator<Item = &'k Keyed>) {
        let outcome = state.outcome();
        let tables = &self.collected.tables;
        let is_deleted_by_other = outcome.is_none()
            && self.collected.deletes_by_address()
            && others.any(|other| other.deletes_row_of(state));
        let outcome =
            outcome.or_else(|| is_deleted_by_other.then_some((Mismatch::Unverified, None)));

        // A row whose folded values match still differs if its last record lacks a TOAST value, has
        // a column that the rule now excludes, or if its key is listed for a changelog's repair.
        let is_partial = self.collected.restores_values
            && state.latest().is_some_and(|latest| latest.lacks_value);
        let is_outdated = state.source.is_some()
            && state.latest().is_some_and(|latest| latest.row.is_some() && latest.has_other_column);
        let changelog = tables[state.table].history.changelog.as_ref();
        let is_listed = state.source.is_some()
            && changelog.is_some_and(|changelog| changelog.listed.contains(&state.locator));
        let outcome = outcome.or_else(|| {
            (is_partial || is_outdated || is_listed).then_some((Mismatch::Different, None))
        });

        let Some((mismatch, column)) = outcome else { return };
        let may_have_moved =
            state.moved || changelog.is_some_and(|changelog| changelog.is_withheld);
        // Rows whose different keys the format writes alike are counted instead of repaired,
        // because no record can tell them apart.
        if self.collected.repairs && (!state.ambiguous || may_have_moved) {
            let is_in_source = state.source.is_some();
            let correction = match state.latest() {
                None => Correction::Write,
                Some(latest) if is_in_source && latest.row.is_some() => Correction::Overwrite,
                Some(_) if is_in_source => Correction::Write,
                Some(_) if others.any(|other| other.is_alive(tables[other.table].is_scanned)) => {
                    Correction::Keep(Caveat::SharedKey)
                }
                Some(latest) if latest.has_foreign_key => Correction::Keep(Caveat::SharedKey),
                Some(_) if state.locator.is_empty() => Correction::Keep(Caveat::KeyNotCarried),
                Some(latest)
                    if latest.record_key.is_none() && self.collected.deletes_need_key() =>
                {
                    Correction::Keep(Caveat::KeyNotCarried)
                }
                Some(latest) => {
                    Correction::Delete { partition: latest.partition, offset: latest.offset }
                }
            };

            let delivered = match state.latest() {
                Some(latest) if correction.is_for_extra_row() || !latest.values.is_empty() => {
                    Some(latest.delivered(&tables[state.table].source_columns))
                }
                _ => None,
            };
            let locator = state.locator.clone();
            return self.differences.push(DifferingKey {
                table: state.table,
                mismatch: if state.is_in_window() { Mismatch::Unverified } else { mismatch },
                correction,
                locator,
                delivered,
                copies: 1,
            });
        }

        let table = &mut self.collected.tables[state.table];
        table.tally.count(mismatch, 1, state.label.clone());
        table.tally.columns.extend(column.and_then(|at| table.columns.get(at)).cloned());
        table.tally.caveats.extend(is_deleted_by_other.then_some(Caveat::SharedKey));
    }

    /// Takes the differences of the finished buckets. The tallies of a repair do not count them.
    pub fn take_differences(&mut self) -> Vec<DifferingKey> {
        std::mem::take(&mut self.differences)
    }

    /// Ends a pass. Returns the tallies by table index, or `None` if another pass is needed.
    pub fn finish_pass(&mut self) -> Option<Vec<TableTally>> {
        if std::mem::take(&mut self.preparing) {
            // In position order, each old row inherits from one that is already complete.
            for (position, mut row) in std::mem::take(&mut self.old_rows) {
                if let Some(earlier) = row.inserted_at.and_then(|at| self.old_rows.get(&at)) {
                    inherit(&mut row.cells, &earlier.cells);
                }
                self.old_rows.insert(position, row);
            }
            return None;
        }
        let unreadable = self.collected.has_unreadable.then_some(Caveat::Unreadable);
        let tallies = self.collected.tables.drain(..).map(|mut table| {
            table.tally.caveats.extend(unreadable);
            table.tally.stray_records = self.collected.stray_records;
            if table.key.is_empty() {
                table.tally.max_surplus.get_or_insert(0);
            }
            // Only a snapshot or a rewind repeats rows, and there has been none since the number in
            // the history was counted.
            let known = table.history.repeated_rows.unwrap_or(u64::MAX);
            let unexplained = table.tally.surplus.saturating_sub(known);
            table.tally.unverified -= unexplained;
            table.tally.extra += unexplained;
            table.tally
        });
        Some(tallies.collect())
    }
}

impl Keyed {
    /// Returns the index of a partition's state, which it adds if necessary.
    fn partition_index(&mut self, partition: u32) -> usize {
        self.partitions.iter().position(|state| state.partition == partition).unwrap_or_else(|| {
            self.partitions.reserve_exact(1);
            self.partitions.push(KeyInPartition { partition, ..<_>::default() });
            self.partitions.len() - 1
        })
    }

    /// Applies a record. Returns the row that it deletes, if any.
    fn add(
        &mut self,
        event: RecordEvent,
        mut cells: Vec<ValueHash>,
        record_key: Option<Vec<u8>>,
    ) -> Option<FoldedRow> {
        let index = self.partition_index(event.partition);
        let state = &mut self.partitions[index];
        let source = self.source.as_deref();
        if event.in_window && state.at_window_start.is_none() {
            state.at_window_start = Some((state.version(), state.compare(source)));
        }

        state.position = event.position.unwrap_or(state.position);
        state.offset = event.offset;
        state.is_replaced = false;
        state.record_key = record_key;
        state.has_foreign_key = event.has_foreign_key;
        state.has_other_column = event.has_other_column;
        state.patched = event.effect == RecordEffect::Update && cells.contains(&NOT_CARRIED);
        let mut values = cells.iter().zip(source.unwrap_or_default());
        state.lacks_value = !event.has_old_row
            && values.any(|(cell, source)| *cell == NOT_CARRIED && *source > NULL);
        self.moved |= event.in_window && event.effect != RecordEffect::Insert;

        let previous = state.row.take();
        state.row = match (event.effect, &previous) {
            (RecordEffect::Delete | RecordEffect::Replace, _) => None,
            (RecordEffect::Insert, _) => Some(FoldedRow { cells, inserted_at: event.position }),
            (RecordEffect::Update, None) => Some(FoldedRow { cells, inserted_at: None }),
            (RecordEffect::Update, Some(previous)) => {
                inherit(&mut cells, &previous.cells);
                Some(FoldedRow { cells, inserted_at: previous.inserted_at })
            }
        };

        if event.in_window {
            match state.compare(source) {
                None => self.matched = true,
                outcome @ Some((Mismatch::Unverified, _)) => self.undetermined = outcome,
                Some(_) => {}
            }
        }
        if event.effect == RecordEffect::Delete { previous } else { None }
    }

    /// Returns the rows whose delete is in another partition, with the position of that delete. An
    /// update that changes the key is written only to the new key's partition under `keyChange:
    /// keep`.
    fn moved_across(&self) -> impl Iterator<Item = (ChangePosition, &FoldedRow)> {
        self.partitions.iter().filter(|state| state.row.is_none()).filter_map(|delete| {
            let earlier = self.partitions.iter().filter(|state| state.position < delete.position);
            Some((delete.position, earlier.max_by_key(|state| state.version())?.row.as_ref()?))
        })
    }

    /// Compares the key with its source row. The key matches if it equals that row at the start of
    /// the window, or after any record in the window. Otherwise its latest state decides.
    fn outcome(&self) -> Outcome {
        if self.ambiguous && !self.moved {
            return Some((Mismatch::Unverified, None));
        }
        let source = self.source.as_deref();
        let first_states = self.partitions.iter().map(|state| {
            state.at_window_start.unwrap_or_else(|| (state.version(), state.compare(source)))
        });
        let first_outcome = first_states
            .max_by_key(|(version, outcome)| (*version, outcome.is_none()))
            .map(|(_, outcome)| outcome);
        if self.matched || first_outcome == Some(None) {
            return None;
        }
        // The scan may have read a state that the records describe only in part. The later states
        // of the key then prove nothing.
        if let Some(outcome @ Some((Mismatch::Unverified, _))) = first_outcome {
            return outcome;
        }
        if self.undetermined.is_some() {
            return self.undetermined;
        }
        let Some(latest) = self.latest() else {
            return Some((Mismatch::Missing, None));
        };
        match latest.compare(source) {
            Some((Mismatch::Extra, _)) if self.moved => {
                // The scan can miss a row that moves in the heap, so the row counts as a match. It
                // is unverified if its records lack a column.
                let unknown =
                    latest.row.as_ref()?.cells.iter().position(|cell| *cell == NOT_CARRIED);
                unknown.map(|column| (Mismatch::Unverified, Some(column)))
            }
            // The kept value may have been updated while the row was in another partition.
            Some((Mismatch::Different, column)) if latest.patched && self.has_copies() => {
                Some((Mismatch::Unverified, column))
            }
            outcome => outcome,
        }
    }

    fn latest(&self) -> Option<&KeyInPartition> {
        self.partitions.iter().max_by_key(|state| state.version())
    }

    /// Whether the table may have a row with this key.
    fn is_alive(&self, is_scanned: bool) -> bool {
        let is_delivered = self.latest().is_some_and(|latest| latest.row.is_some());
        self.source.is_some() || (is_delivered && (self.is_in_window() || !is_scanned))
    }

    fn is_in_window(&self) -> bool {
        self.partitions.iter().any(|state| state.at_window_start.is_some())
    }

    /// Whether this table's last record is a delete that follows a row of `other`.
    fn deletes_row_of(&self, other: &Self) -> bool {
        self.latest().zip(other.latest()).is_some_and(|(own, other)| {
            own.row.is_none() && other.row.is_some() && own.offset > other.offset
        })
    }

    /// Whether the key has a row in more than one partition.
    fn has_copies(&self) -> bool {
        self.partitions.iter().filter(|state| state.row.is_some()).count() > 1
    }
}

impl KeyInPartition {
    fn delivered(&self, columns: &[String]) -> DeliveredRow {
        let values = columns.iter().zip(&self.values);
        DeliveredRow {
            address: RecordAddress { partition: self.partition, key: self.record_key.clone() },
            values: values
                .filter_map(|(name, value)| Some((name.clone(), value.clone()?)))
                .collect(),
            is_partial: false,
        }
    }

    fn version(&self) -> Version {
        (self.position, self.row.is_some())
    }

    /// Compares the folded row with the `source` row. A column that no record has carried matches
    /// NULL, and is unverified against any other value.
    fn compare(&self, source: Option<&[ValueHash]>) -> Outcome {
        let (source, target) = match (source, &self.row) {
            (None, None) => return None,
            (Some(_), None) => return Some((Mismatch::Missing, None)),
            (None, Some(_)) => return Some((Mismatch::Extra, None)),
            (Some(_), Some(_)) if self.is_replaced => return Some((Mismatch::Different, None)),
            (Some(source), Some(target)) => (source, &target.cells),
        };
        let mut outcome = None;
        for (column, cells) in source.iter().zip(target).enumerate() {
            match cells {
                (source, target) if source == target => {}
                (&NULL, &NOT_CARRIED) => {}
                (&NOT_CARRIED, _) | (_, &NOT_CARRIED) => {
                    outcome.get_or_insert((Mismatch::Unverified, Some(column)));
                }
                _ => return Some((Mismatch::Different, Some(column))),
            }
        }
        outcome
    }
}

impl Keyless {
    /// Counts a record, or a source row if `event` is `None`.
    fn add(&mut self, event: Option<RecordEvent>) {
        let Some(event) = event else {
            self.source += 1;
            return;
        };

        let is_delete = event.effect == RecordEffect::Delete;
        if is_delete && event.in_window {
            self.deleted_in_window += 1;
        } else if is_delete {
            self.before_window = self.before_window.saturating_sub(1);
        } else if event.in_window {
            self.inserted_in_window += 1;
        } else {
            self.before_window += 1;
        }
        self.ever_deleted |= is_delete;

        if event.has_foreign_key {
            self.is_under_former_key = !is_delete;
        }
    }

    /// Returns the copies of the row that a truncate has to delete.
    fn remaining_copies(&self, columns: &[String]) -> Option<DifferingKey> {
        let last = self.last_record.as_ref()?;
        (self.before_window > 0).then(|| DifferingKey {
            table: self.table,
            mismatch: Mismatch::Extra,
            correction: Correction::Delete { partition: last.partition, offset: last.offset },
            locator: Vec::new(),
            delivered: Some(last.delivered(columns)),
            copies: self.before_window,
        })
    }

    /// Adds the missing and the surplus copies of the row to `tally`. Snapshots and replays repeat
    /// rows, so a surplus by itself proves a difference only for a row that is absent from the
    /// source and was never deleted.
    fn count(&self, tally: &mut TableTally) {
        let missing = self.source.saturating_sub(self.before_window + self.inserted_in_window);
        let copies = self.before_window.max(self.is_under_former_key.into());
        let surplus = copies.saturating_sub(self.deleted_in_window + self.source);
        tally.count(Mismatch::Missing, missing, String::new());
        if self.source == 0 && !self.ever_deleted {
            return tally.count(Mismatch::Extra, surplus, String::new());
        }
        tally.count(Mismatch::Unverified, surplus, String::new());
        tally.surplus += surplus;
        let max_surplus = (copies + self.inserted_in_window).saturating_sub(self.source);
        *tally.max_surplus.get_or_insert(0) += max_surplus;
    }
}

fn size_of_texts(values: &[Option<String>]) -> usize {
    size_of_val(values) + values.iter().flatten().map(String::len).sum::<usize>()
}

/// Fills each cell that a record does not carry from the `earlier` row.
fn inherit(cells: &mut [ValueHash], earlier: &[ValueHash]) {
    for (cell, earlier) in cells.iter_mut().zip(earlier).filter(|(cell, _)| **cell == NOT_CARRIED) {
        *cell = *earlier;
    }
}
