//! Protobuf conversions for the entries of a task's table catalog.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidewire_shared::positions::table_catalog::{
    Changelog, ColumnDefinition, ComparisonState, FormerName, HiddenColumn, LayoutColumn,
    PartitionOffsets, RecordLayout, RuleDigest, TableDefinition, TableInTopic, TypeFacts,
    UniqueKey,
};
use tidewire_shared::{CatalogEntry, Drift, DriftCause, Repair, RepairFailure, TableOid, Xid};

use super::mapping::{map_message, map_value};
use crate::position::v1 as pb;

map_message!(CatalogEntry => pb::CatalogEntry {
    keys, definition, layout, has_records, first_xid, occupied, dropped_columns, is_truncated,
    sent_columns, drift, repair, hidden, former_partitions, is_checked, topic_id, topic_partitions,
    accepts_placeholders, accepts_shared_topic, changelog, former_names, truncate_offsets, rule,
    has_unmasked_records, is_topic_compacted, published_as, comparison,
});
map_message!(ComparisonState => pb::ComparisonState {
    attempted_at_ms, matched_at_ms, obstacle, unfinished_attempts, is_attempt_valid, has_all_rows,
    accepts_difference, is_repair_requested, accepts_stray_records,
});
map_message!(TableInTopic => pb::TableInTopic { table, topic, similar_columns });
map_message!(RuleDigest => pb::RuleDigest { rows, columns, has_all_changes });
map_message!(FormerName => pb::FormerName { destination, key });
map_message!(Changelog => pb::Changelog {
    is_folding, replaces_snapshot, last_break_ms, withheld_since_ms, is_broken,
});
map_message!(HiddenColumn => pb::HiddenColumn { number, table, name, was_truncatable });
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

map_value!(DriftCause => String,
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
        Self { table: table.0, entry: Some(entry.clone().into()) }
    }
}
