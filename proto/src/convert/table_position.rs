//! Protobuf conversions for the table and snapshot state in a PostgreSQL position.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::positions::table_position::TruncateDeletes;
use tidewire_shared::{
    Gap, Lsn, PartialRows, RestrictedSchema, RestrictedTable, RowKey, ScanRange, TableOid,
    TablePositions, TableScan,
};

use super::{ConvertError, required};
use crate::position::v1 as pb;

/// Omits the catalog and the restricted tables and schemas, which are stored in a way that depends
/// on the delivery mode.
impl From<&TablePositions> for pb::TablePositions {
    fn from(tables: &TablePositions) -> Self {
        // `known` maps each published table to a hash of its name and topic. The OIDs are stored as
        // deltas from the previous OID, starting at 0, and the hashes in `destinations`.
        let previous = std::iter::once(&TableOid::INVALID).chain(tables.known.keys());
        Self {
            known: tables
                .known
                .keys()
                .zip(previous)
                .map(|(oid, before)| oid.0 - before.0)
                .collect(),
            destinations: tables.known.values().copied().collect(),
            joining: tables.joining.iter().map(|(oid, lsn)| encode_joining(*oid, *lsn)).collect(),
            incomplete: tables.incomplete.iter().map(|oid| oid.0).collect(),
            pending: tables.pending.iter().map(|oid| oid.0).collect(),
            scans: tables.scans.iter().map(|(oid, scan)| encode_scan(*oid, scan.clone())).collect(),
            last_request: tables.last_request,
            catalog: Vec::new(),
            restricted: Vec::new(),
            restricted_schemas: Vec::new(),
            departed: tables.departed.clone(),
            departed_offsets: tables
                .departed_offsets
                .iter()
                .map(|(destination, offsets)| {
                    (
                        *destination,
                        pb::PartitionOffsets { offsets: offsets.clone().into_iter().collect() },
                    )
                })
                .collect(),
            money_scale: tables.money_scale,
            gap: encode_gap(tables.gap).into(),
            partial_rows: tables
                .partial_rows
                .iter()
                .map(|(table, rows)| encode_partial_rows(*table, rows))
                .collect(),
            streamed_events: tables
                .streamed_events
                .iter()
                .map(|(table, keys)| encode_events(*table, keys))
                .collect(),
            former_tables: tables.former_tables.iter().cloned().map(Into::into).collect(),
            former_columns: tables.former_columns.iter().cloned().map(Into::into).collect(),
            truncate_lsn: tables.truncate_deletes.final_lsn.0,
            truncate_deletes: tables.truncate_deletes.count,
            topic_origins: tables.topic_origins.as_ref().clone().into_iter().collect(),
        }
    }
}

impl TryFrom<pb::TablePositions> for TablePositions {
    type Error = ConvertError;

    fn try_from(tables: pb::TablePositions) -> Result<Self, Self::Error> {
        // Add up the deltas. An overflow ends the iteration early, so the length check reports it.
        let oids = tables.known.iter().scan(0_u32, |oid, delta| {
            *oid = oid.checked_add(*delta)?;
            Some(TableOid(*oid))
        });
        let oids: Vec<TableOid> = oids.collect();
        if [oids.len(), tables.destinations.len()] != [tables.known.len(); 2] {
            let problem = "has mismatched array lengths or out-of-range values";
            return Err(ConvertError::new("known", problem));
        }

        let catalog = tables
            .catalog
            .into_iter()
            .map(|wire| Ok((TableOid(wire.table), Arc::new(required("catalog", wire.entry)?))));
        let events = tables.streamed_events.into_iter();
        Ok(Self {
            known: Arc::new(oids.into_iter().zip(tables.destinations).collect()),
            joining: tables
                .joining
                .iter()
                .map(|joining| (TableOid(joining.table), Lsn(joining.reconnect_lsn)))
                .collect(),
            incomplete: tables.incomplete.into_iter().map(TableOid).collect(),
            pending: tables.pending.into_iter().map(TableOid).collect(),
            scans: tables
                .scans
                .into_iter()
                .map(|scan| (TableOid(scan.table), decode_scan(scan)))
                .collect(),
            last_request: tables.last_request,
            catalog: Arc::new(catalog.collect::<Result<_, ConvertError>>()?),
            restricted: Arc::new(
                tables.restricted.into_iter().map(decode_restricted).collect::<Result<_, _>>()?,
            ),
            restricted_schemas: Arc::new(
                tables.restricted_schemas.into_iter().map(decode_schema).collect(),
            ),
            departed: tables.departed,
            departed_offsets: tables
                .departed_offsets
                .into_iter()
                .map(|(destination, stored)| (destination, stored.offsets.into_iter().collect()))
                .collect(),
            former_tables: super::each("former_tables", tables.former_tables)?,
            former_columns: super::each("former_columns", tables.former_columns)?,
            truncate_deletes: TruncateDeletes {
                final_lsn: Lsn(tables.truncate_lsn),
                count: tables.truncate_deletes,
            },
            topic_origins: Arc::new(tables.topic_origins.into_iter().collect()),
            money_scale: tables.money_scale,
            gap: decode_gap(tables.gap),
            partial_rows: tables.partial_rows.into_iter().map(decode_partial_rows).collect(),
            streamed_events: events
                .map(|streamed| (TableOid(streamed.table), streamed.keys.into_iter().collect()))
                .collect(),
        })
    }
}

impl pb::RestrictedTable {
    /// Encodes the restrictions of the table with this OID.
    #[must_use]
    pub fn new(table: TableOid, restricted: &RestrictedTable) -> Self {
        Self {
            table: table.0,
            name: Some(encode_name(&restricted.name)),
            restricted_as: restricted.restricted_as.iter().map(encode_name).collect(),
            is_waiting: restricted.is_waiting,
            is_copy: restricted.is_copy,
            columns: restricted.columns.clone(),
        }
    }
}

impl pb::RestrictedSchema {
    /// Encodes the restrictions of the schema with this OID.
    #[must_use]
    pub fn new(schema: u32, restricted: &RestrictedSchema) -> Self {
        let RestrictedSchema { name, restricted_as } = restricted.clone();
        Self { schema, name, restricted_as }
    }
}

fn decode_schema(stored: pb::RestrictedSchema) -> (u32, RestrictedSchema) {
    let pb::RestrictedSchema { schema, name, restricted_as } = stored;
    (schema, RestrictedSchema { name, restricted_as })
}

fn decode_restricted(
    stored: pb::RestrictedTable,
) -> Result<(TableOid, RestrictedTable), ConvertError> {
    let name = stored.name.ok_or_else(|| ConvertError::new("restricted.name", "is missing"))?;
    let restricted_as = stored.restricted_as.into_iter().map(decode_name).collect();
    let table = RestrictedTable {
        name: decode_name(name),
        restricted_as,
        is_waiting: stored.is_waiting,
        is_copy: stored.is_copy,
        columns: stored.columns,
    };
    Ok((TableOid(stored.table), table))
}

fn encode_name(name: &TableName) -> pb::QualifiedName {
    pb::QualifiedName { schema: name.schema.clone(), table: name.table.clone() }
}

fn decode_name(pb::QualifiedName { schema, table }: pb::QualifiedName) -> TableName {
    TableName { schema, table }
}

fn encode_joining(table: TableOid, lsn: Lsn) -> pb::JoiningTable {
    pb::JoiningTable { table: table.0, reconnect_lsn: lsn.0 }
}

fn encode_gap(gap: Option<Gap>) -> pb::Gap {
    match gap {
        None => pb::Gap::Unspecified,
        Some(Gap::Rewind) => pb::Gap::Rewind,
        Some(Gap::Recovery) => pb::Gap::Recovery,
        Some(Gap::OtherDatabase) => pb::Gap::OtherDatabase,
    }
}

/// Decodes the cause of a gap. An unknown cause from a later release becomes `Rewind`, so that the
/// tables still get a warning.
fn decode_gap(number: i32) -> Option<Gap> {
    match pb::Gap::try_from(number) {
        Ok(pb::Gap::Unspecified) => None,
        Ok(pb::Gap::Rewind) | Err(_) => Some(Gap::Rewind),
        Ok(pb::Gap::Recovery) => Some(Gap::Recovery),
        Ok(pb::Gap::OtherDatabase) => Some(Gap::OtherDatabase),
    }
}

fn encode_partial_rows(table: TableOid, rows: &PartialRows) -> pb::PartialRows {
    let keys = rows.keys.iter().map(|key| pb::RowKey { values: key.0.clone() });
    pb::PartialRows { table: table.0, columns: rows.columns.clone(), keys: keys.collect() }
}

fn decode_partial_rows(rows: pb::PartialRows) -> (TableOid, PartialRows) {
    let keys = rows.keys.into_iter().map(decode_row_key);
    (TableOid(rows.table), PartialRows { columns: rows.columns, keys: keys.collect() })
}

fn encode_events(table: TableOid, keys: &BTreeSet<u64>) -> pb::StreamedEvents {
    pb::StreamedEvents { table: table.0, keys: keys.iter().copied().collect() }
}

fn encode_scan(table: TableOid, scan: TableScan) -> pb::Scan {
    pb::Scan {
        table: table.0,
        relation: scan.range.relation.0,
        order: scan.range.order,
        file_of: scan.range.file_of.0,
        file: scan.range.file,
        key: scan.range.key,
        upper: scan.range.upper.map(encode_row_key),
        cursor: scan.cursor.map(encode_row_key),
        scanned: scan.scanned,
        reread: scan.reread.into_iter().map(encode_row_key).collect(),
        rows: scan.rows,
        checked_pages: scan.checked_pages,
    }
}

fn decode_scan(scan: pb::Scan) -> TableScan {
    TableScan {
        range: ScanRange {
            relation: TableOid(scan.relation),
            order: scan.order,
            file_of: TableOid(scan.file_of),
            file: scan.file,
            key: scan.key,
            upper: scan.upper.map(decode_row_key),
        },
        cursor: scan.cursor.map(decode_row_key),
        scanned: scan.scanned,
        reread: scan.reread.into_iter().map(decode_row_key).collect(),
        rows: scan.rows,
        checked_pages: scan.checked_pages,
    }
}

fn encode_row_key(key: RowKey) -> pb::RowKey {
    pb::RowKey { values: key.0 }
}

fn decode_row_key(key: pb::RowKey) -> RowKey {
    RowKey(key.values)
}
