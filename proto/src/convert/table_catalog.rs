//! Protobuf conversions for the entries of a task's table catalog.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidewire_shared::positions::table_catalog::{
    Changelog, ColumnDefinition, ComparisonState, FormerColumns, FormerName, HeldColumn,
    HiddenColumn, LayoutColumn, PartitionOffsets, RecordLayout, RuleDigest, TableDefinition,
    TableInTopic, TypeFacts, UniqueKey,
};
use tidewire_shared::{
    CatalogEntry, Drift, DriftCause, Repair, RepairFailure, TableOid, TopicVerdict, VerdictKind,
    Xid,
};

use super::mapping::{map_message, map_value, message_conversions};
use super::{Mapped, MessageDecoder};
use crate::position::v1 as pb;

map_message!(CatalogEntry => pb::CatalogEntry {
    keys, definition, layout, has_records, first_xid, occupied, dropped_columns, is_truncated,
    sent_columns, drift, repair, hidden, former_partitions, is_checked, topic_id, topic_partitions,
    accepts_placeholders, accepts_shared_topic, changelog, former_names, truncate_offsets, rule,
    has_unmasked_records, is_topic_compacted, published_as, comparison, held_columns,
    is_truncating, truncated_by,
} prepare without_original_names);
map_message!(TopicVerdict => pb::TopicVerdict { kind, at_ms, reason, remedy, is_accepted });
map_message!(TableInTopic => pb::TableInTopic { table, topic, similar_columns });
map_message!(FormerColumns => pb::FormerColumns { table, hidden, delivered });
map_message!(RuleDigest => pb::RuleDigest { rows, columns, has_all_changes });
map_message!(FormerName => pb::FormerName { destination, key });
map_message!(Changelog => pb::Changelog {
    is_folding, replaces_snapshot, last_break_ms, withheld_since_ms, is_broken,
});
map_message!(HiddenColumn => pb::HiddenColumn { number, table, name, was_truncatable });
map_message!(HeldColumn => pb::HeldColumn { name, original, original_table });
map_message!(UniqueKey => pb::UniqueKey {
    name, primary, replica_identity, not_null, columns, created_by,
});
map_message!(TableDefinition => pb::TableDefinition {
    name, parent, columns, files, attached_by, money_scale,
});
map_message!(ColumnDefinition => pb::ColumnDefinition {
    number, name, type_oid, type_modifier, base, fields_hash, is_delivered, treatment,
});
map_message!(TypeFacts => pb::BaseType {
    oid, name, schema, kind, element, element_kind, element_name, inner_arrays, domain_modifier, labels,
});
map_message!(RecordLayout => pb::RecordLayout { schema, table, destination, columns, key });
map_message!(LayoutColumn => pb::LayoutColumn { name, type_name, type_modifier });
map_message!(Drift => pb::Drift { cause, message });
map_message!(Repair => pb::Repair { running, outdated, written, deleted, failure, only_values });
map_message!(RepairFailure => pb::RepairFailure { message, remedy });

// A name from a later release decodes to the default variant.
map_value!(DriftCause, VerdictKind => String,
    |cause| cause.as_str().to_owned(),
    |name, _| Some(name.parse().unwrap_or_default())
);
map_value!(i32 => i32, |value| value, |wire, _| Some(wire));
map_value!(char => u32, |value| value.into(), |wire, decoder| decoder.check(wire.try_into()));
map_value!(usize => u64, |value| value as u64, |wire, decoder| decoder.check(wire.try_into()));
map_value!(BTreeSet<TableOid> => Vec<u32>,
    |set| set.into_iter().map(|oid| oid.0).collect(),
    |wire, _| Some(wire.into_iter().map(TableOid).collect())
);
map_value!(BTreeSet<String> => Vec<String>,
    |set| Vec::from_iter(set),
    |wire, _| Some(Self::from_iter(wire))
);
map_value!(BTreeMap<TableOid, Xid> => HashMap<u32, u32>,
    |map| map.into_iter().map(|(table, xid)| (table.0, xid.0)).collect(),
    |wire, _| Some(wire.into_iter().map(|(table, xid)| (TableOid(table), Xid(xid))).collect())
);
map_value!(BTreeMap<TableOid, u32> => HashMap<u32, u32>,
    |map| map.into_iter().map(|(table, file)| (table.0, file)).collect(),
    |wire, _| Some(wire.into_iter().map(|(table, file)| (TableOid(table), file)).collect())
);
map_value!(PartitionOffsets => HashMap<u32, i64>,
    |map| map.into_iter().collect(),
    |wire, _| Some(wire.into_iter().collect())
);

impl pb::CatalogRecord {
    /// Encodes the entry of the table with this OID.
    #[must_use]
    pub fn new(table: TableOid, entry: &CatalogEntry) -> Self {
        Self { table: table.0, entry: Some(with_original_names(entry.clone().into())) }
    }
}

/// Lists each held column a second time in `hidden`, under the names of its original. Release 0.7.0
/// ignores `held_columns`. It takes such a column for the renamed original, and so stops its table
/// instead of delivering it.
fn with_original_names(mut entry: pb::CatalogEntry) -> pb::CatalogEntry {
    for column in std::mem::take(&mut entry.hidden) {
        let held = entry.held_columns.iter().find(|held| held.name == column.name);
        let as_original = held.map(|held| pb::HiddenColumn {
            table: held.original_table.clone(),
            name: held.original.clone(),
            ..column
        });
        entry.hidden.push(column);
        entry.hidden.extend(as_original);
    }
    entry
}

/// Reverses [`with_original_names`]. If release 0.7.0 has dropped `held_columns`, only the
/// original's names still hide the column, so those are kept.
fn without_original_names(mut entry: pb::CatalogEntry, _: &mut MessageDecoder) -> pb::CatalogEntry {
    entry.hidden.dedup_by(|second, first| {
        let is_repeated = second.number == first.number;
        if is_repeated && entry.held_columns.iter().all(|held| held.name != first.name) {
            std::mem::swap(first, second);
        }
        is_repeated
    });
    entry
}

impl Mapped<pb::ComparisonState> for ComparisonState {
    fn encode(self) -> pb::ComparisonState {
        pb::ComparisonState {
            verdict: self.verdict.map(Into::into),
            matched_at_ms: self.matched_at_ms,
            attempted_at_ms: self.attempted_at_ms,
            unfinished_attempts: self.failed_attempts,
            is_attempt_valid: self.is_attempt_valid,
            has_all_rows: self.has_all_rows,
            has_deleted_records: self.has_deleted_records,
            accepts_difference: self.accepts_difference,
            accepts_unknown: self.accepts_unknown,
            accepts_stray_records: self.accepts_stray_records,
            request_id: self.request_id,
            is_suspected: self.is_suspected,
            recent_attempts: self.recent_attempts,
            duration_ms: self.duration_ms,
            repeated_rows: self.repeated_rows,
            // Only release 0.6.0 writes these two fields.
            obstacle: None,
            is_repair_requested: false,
        }
    }

    fn decode(wire: pb::ComparisonState, decoder: &mut MessageDecoder) -> Option<Self> {
        let verdict = match wire.verdict {
            Some(verdict) => Some(decoder.field("verdict", verdict)?),
            None => verdict_of_release_0_6(&wire),
        };
        Some(Self {
            verdict,
            matched_at_ms: wire.matched_at_ms,
            attempted_at_ms: wire.attempted_at_ms,
            failed_attempts: wire.unfinished_attempts,
            is_attempt_valid: wire.is_attempt_valid,
            has_all_rows: wire.has_all_rows,
            has_deleted_records: wire.has_deleted_records,
            accepts_difference: wire.accepts_difference,
            accepts_unknown: wire.accepts_unknown,
            accepts_stray_records: wire.accepts_stray_records,
            request_id: wire.request_id,
            is_suspected: wire.is_suspected,
            recent_attempts: wire.recent_attempts,
            duration_ms: wire.duration_ms,
            repeated_rows: wire.repeated_rows,
        })
    }
}
message_conversions!(ComparisonState => pb::ComparisonState);

/// Returns what the last comparison of release 0.6.0 has shown. That release did not store whether
/// the document had chosen an obstacle, so only the next comparison can make it a problem.
fn verdict_of_release_0_6(wire: &pb::ComparisonState) -> Option<TopicVerdict> {
    if let Some(obstacle) = &wire.obstacle {
        return Some(TopicVerdict {
            at_ms: wire.attempted_at_ms,
            ..TopicVerdict::uncompared(obstacle)
        });
    }
    // The last attempt found a match only if it has the same time as the last match.
    let matched_at_ms = wire.matched_at_ms.filter(|at_ms| Some(*at_ms) == wire.attempted_at_ms)?;
    Some(TopicVerdict::new(VerdictKind::Matched, matched_at_ms, "all rows"))
}
