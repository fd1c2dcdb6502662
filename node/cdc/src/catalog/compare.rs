//! Decides which differences between a catalog entry and the source are drift.

use std::collections::BTreeSet;

use tidewire_shared::positions::table_catalog::{
    ColumnDefinition, HiddenColumn, LayoutColumn, TableDefinition,
};
use tidewire_shared::{CatalogEntry, Drift, DriftCause};

use super::ObservedTable;
use crate::tables::relation::RelationPurpose;
use crate::values::facts::RelationKind;

/// How many former partitions are remembered. A detached partition joins the task long before this
/// many further partitions have left.
const FORMER_PARTITIONS_MAX: usize = 256;
/// `text` and `varchar`, between which a column can change without a new representation.
const STRING_TYPES: [u32; 2] = [25, 1043];
const NUMERIC: u32 = 1700;

impl ObservedTable {
    /// Returns the drift that has occurred since `entry` was written. The task delivers `money`
    /// with `money_scale` decimal places. A table whose inserts are not delivered has no drift,
    /// because its topic is not meant to have its rows.
    pub(crate) fn drift(&self, entry: &CatalogEntry, money_scale: u32) -> Vec<Drift> {
        if !self.rule.operations.insert {
            return Vec::new();
        }

        let column = match &entry.definition {
            Some(before) if entry.has_records => self.column_change(entry, before),
            _ => None,
        };
        // A topic without deletes is not meant to lose rows when its table does.
        let loses_rows = self.rule.operations.delete;
        let rewrite = if self.rule.purpose == RelationPurpose::Table {
            self.rewrite_warning(entry)
        } else {
            None
        };

        let has_lost_partition =
            entry.occupied.iter().any(|partition| !self.definition.files.contains_key(partition));
        let has_returned = self.has_reattached_partition(entry);

        let (attached, removed) = match self.kind {
            RelationKind::Hypertable => (
                "a new chunk got rows before it was published",
                "a chunk with rows was dropped, or was not published for a time",
            ),
            _ => (
                "a partition with rows was attached",
                "a partition with rows was detached or dropped",
            ),
        };

        let messages = [
            (DriftCause::ColumnChanged, if rewrite.is_none() { column.clone() } else { None }),
            (
                DriftCause::Rewritten,
                rewrite.map(|message| column.unwrap_or_else(|| message.to_owned())),
            ),
            (
                DriftCause::PartitionAttached,
                self.has_attached_rows(entry).then(|| attached.to_owned()),
            ),
            (
                DriftCause::PartitionRemoved,
                (has_returned || (has_lost_partition && entry.has_records && loses_rows))
                    .then(|| removed.to_owned()),
            ),
            (DriftCause::MoneyScale, self.money_mismatch(entry, money_scale)),
            (DriftCause::ChunkCompressed, self.compression_warning(entry)),
        ];
        messages
            .into_iter()
            .filter_map(|(cause, message)| Some(Drift { cause, message: message? }))
            .collect()
    }

    /// Whether a partition with rows was detached and attached again since `entry` was written.
    fn has_reattached_partition(&self, entry: &CatalogEntry) -> bool {
        let Some(before) = &entry.definition else { return false };
        before.attached_by.iter().any(|(partition, by)| {
            self.definition.attached_by.get(partition).is_some_and(|now| now != by)
                && (entry.occupied.contains(partition) || self.storage.occupied.contains(partition))
        })
    }

    /// Brings `entry` up to date. `hidden` is the result of [`Self::hidden_columns`].
    pub(crate) fn update(self, entry: &mut CatalogEntry, hidden: Vec<HiddenColumn>) {
        let before = entry.definition.take().unwrap_or_default();
        entry.hidden = hidden;
        if !entry.hidden.is_empty() {
            let former = &mut entry.former_partitions;
            let partitions: BTreeSet<_> = before.files.keys().chain(&entry.occupied).collect();
            former.extend(
                partitions
                    .into_iter()
                    .filter(|partition| !self.definition.files.contains_key(partition)),
            );
            former.drain(..former.len().saturating_sub(FORMER_PARTITIONS_MAX));
        }
        if entry.has_records {
            let dropped = before.columns.into_iter().filter(|old| {
                old.is_delivered
                    && self.definition.columns.iter().all(|column| column.name != old.name)
            });
            entry.dropped_columns.extend(dropped.map(|column| column.name));
        }
        entry.occupied.extend(
            self.storage.occupied.iter().filter(|partition| !before.files.contains_key(partition)),
        );
        entry.occupied.retain(|partition| self.definition.files.contains_key(partition));
        entry.definition = Some(self.definition);
        entry.keys = self.keys;
        entry.first_xid = None;
    }

    /// Returns a warning if the table may have been truncated or rewritten since `entry` was
    /// written. Both give the table or a partition a new `relfilenode`. A truncate that was
    /// delivered needs no warning, unless its transaction or a later one has altered the table.
    fn rewrite_warning(&self, entry: &CatalogEntry) -> Option<&'static str> {
        if entry.truncated_by.is_some()
            && self.storage.altered_by == entry.truncated_by
            && self.storage.columns_altered_by != entry.truncated_by
        {
            return None;
        }

        let is_altered = entry
            .first_xid
            .zip(self.storage.altered_by)
            .is_some_and(|(first, ddl)| first.precedes(ddl));
        if is_altered {
            return Some("was altered or truncated before the task had first read its definition");
        }
        let before = &entry.definition.as_ref()?.files;
        // A relation's first `relfilenode` equals its OID, so the OID stands in for the earlier
        // file of a relation that `entry` does not know.
        let has_new_file = self.definition.files.iter().any(|(relation, file)| {
            before.get(relation).unwrap_or(&relation.0) != file
                && !self.storage.compressed.contains(relation)
        });
        let message = if self.kind.has_partitions() {
            "a partition was truncated or rewritten"
        } else {
            "was truncated or rewritten"
        };
        has_new_file.then_some(message)
    }

    /// Returns a warning if TimescaleDB has compressed a chunk since `entry` was written.
    /// Compression truncates the chunk, so a newly compressed chunk has a new file.
    fn compression_warning(&self, entry: &CatalogEntry) -> Option<String> {
        let has_new_compressed_chunk = self.storage.compressed.iter().any(|chunk| {
            let before =
                entry.definition.as_ref().and_then(|definition| definition.files.get(chunk));
            before != self.definition.files.get(chunk)
        });
        let message = "has a compressed chunk, whose changes the stream does not carry reliably";
        has_new_compressed_chunk.then(|| message.to_owned())
    }

    /// Whether a new partition has rows, and was attached instead of being created as a partition.
    /// The stream does not have the rows that it held before.
    fn has_attached_rows(&self, entry: &CatalogEntry) -> bool {
        let mut attached = self.storage.occupied.difference(&self.storage.native);
        let before = entry.definition.as_ref();
        attached.any(|partition| {
            before.is_some_and(|definition| !definition.files.contains_key(partition))
        })
    }

    /// Describes the first column whose existing values differ from those that were delivered.
    fn column_change(&self, entry: &CatalogEntry, before: &TableDefinition) -> Option<String> {
        let has_new_file = before.files.iter().any(|(relation, file)| {
            self.definition.files.get(relation).is_some_and(|now| now != file)
        });

        self.definition.columns.iter().filter(|column| column.is_delivered).find_map(|column| {
            let name = &column.name;
            let change = match before.columns.iter().find(|old| old.number == column.number) {
                Some(old) if !old.is_delivered => "is newly selected".to_owned(),
                Some(old) if old.name != *name => format!("was renamed from {}", old.name),
                Some(old) if has_other_type(old, column) => "has another type".to_owned(),
                Some(old) if !keeps_labels(old, column) => "has a renamed enum label".to_owned(),
                Some(old)
                    if old.fields_hash.is_some_and(|hash| column.fields_hash != Some(hash)) =>
                {
                    "has a composite type whose fields have changed".to_owned()
                }
                Some(_) => return None,
                None if self.storage.filled_columns.contains(name)
                    || (has_new_file && self.defaulted_columns.contains(name)) =>
                {
                    "was added with a value for the existing rows".to_owned()
                }
                None if entry.dropped_columns.contains(name)
                    || before.columns.iter().any(|old| old.name == *name) =>
                {
                    "replaces an earlier column of that name".to_owned()
                }
                None if !self.is_delivered_as_defined(entry, before, column) => {
                    "may have changed since its first records".to_owned()
                }
                None => return None,
            };
            Some(format!("column {name} {change}"))
        })
    }

    /// Whether the records so far agree with the current definition of `column`, which is new since
    /// `before`. The column may have been delivered, and then renamed or altered.
    fn is_delivered_as_defined(
        &self,
        entry: &CatalogEntry,
        before: &TableDefinition,
        column: &ColumnDefinition,
    ) -> bool {
        let delivered = entry.layout.as_ref().map_or(&[][..], |layout| &layout.columns);
        let is_named = |field: &LayoutColumn, column: &ColumnDefinition| {
            field.name == self.rule.out_column(&column.name)
        };
        match delivered.iter().find(|field| is_named(field, column)) {
            Some(field) => {
                !self.storage.relabeled_columns.contains(&column.name)
                    && (column.base.is_some() || column.type_modifier == Some(field.type_modifier))
            }
            None => delivered.iter().all(|field| {
                before
                    .columns
                    .iter()
                    .chain(&self.definition.columns)
                    .any(|known| is_named(field, known))
            }),
        }
    }

    /// Returns a warning if the database's `money` has another number of decimal places than the
    /// `delivered` one. Each such number is reported once, at the first observation that shows it.
    fn money_mismatch(&self, entry: &CatalogEntry, delivered: u32) -> Option<String> {
        let before = entry.definition.as_ref().and_then(|definition| definition.money_scale);
        let scale = self
            .definition
            .money_scale
            .filter(|scale| *scale != delivered && before != Some(*scale))?;
        Some(format!(
            "money has {scale} decimal places under the database's lc_monetary, but this task \
             delivers it with {delivered}, so its amounts are off by a power of ten"
        ))
    }
}

/// Whether a change of a column's type or type modifier can change how its values are encoded.
fn has_other_type(old: &ColumnDefinition, new: &ColumnDefinition) -> bool {
    let [old_type, new_type] =
        [old, new].map(|column| column.base.as_ref().map_or(column.type_oid, |base| base.oid));
    // Compare the part of the type modifier that affects the encoding. The modifier of a time type
    // selects the unit. The modifier of a numeric has the scale in its lower 16 bits.
    let encoding = |modifier: i32| if new_type == NUMERIC { modifier & 0xFFFF } else { modifier };
    let modifiers = old.type_modifier.map(encoding).zip(new.type_modifier.map(encoding));
    let are_both_strings = STRING_TYPES.contains(&old_type) && STRING_TYPES.contains(&new_type);
    (old_type != new_type || modifiers.is_some_and(|(old, new)| old != new)) && !are_both_strings
}

/// Whether no enum label has been renamed. Labels can only be added or renamed, so without a rename
/// `new` has all labels of `old` in the same order.
fn keeps_labels(old: &ColumnDefinition, new: &ColumnDefinition) -> bool {
    let mut labels = new.base.iter().flat_map(|base| &base.labels);
    old.base.iter().flat_map(|base| &base.labels).all(|old| labels.any(|label| label == old))
}
