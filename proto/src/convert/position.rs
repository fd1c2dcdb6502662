//! Protobuf conversions for shard positions and position hints.
//!
//! Later releases must read these stored messages, so fields are only ever added. A *mark*
//! ([`PublicationMark`]) is a snapshot of the catalog rows that define a publication. Its `places`
//! are the `pg_depend` rows that link tables to a published schema.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_shared::positions::table_pages::TablePage;
use tidewire_shared::{
    CatalogRow, Clearing, InTransaction, KafkaPosition, Lsn, OffsetMap, PartitionPosition,
    PgPosition, PositionHint, PublicationMark, TableOid, TopicId, TopicPosition, Xid,
};

use super::mapping::{map_message, non_empty, non_negative, non_zero};
use super::{ConvertError, each, optional};
use crate::position::v1 as pb;

map_message!(InTransaction => pb::InTransaction { final_lsn, xid, sequence where non_zero });
map_message!(Clearing => pb::Clearing {
    topic where non_empty, partition, before where non_negative,
});
map_message!(PositionHint => pb::PositionHint {
    topic_id_high, topic_id_low, partition, offset where non_negative, serial where non_zero,
} shape { topic_id: TopicId(topic_id_high, topic_id_low), partition, offset, serial });

impl From<PgPosition> for pb::PgPosition {
    fn from(position: PgPosition) -> Self {
        Self {
            system_id: position.system_id,
            timeline: position.timeline,
            lsn: position.lsn.0,
            // The field is optional only because records of earlier releases lack it.
            delivered: Some(position.delivered.0),
            inside: position.inside.map(Into::into),
            incarnation: position.incarnation,
            fingerprint: position.fingerprint,
            next_ordinal: position.next_ordinal,
            publications: position.publications.iter().map(Into::into).collect(),
            slot_restart: position.slot_restart.0,
            tables: position.tables.as_deref().map(Into::into),
            // Only release 0.3.0 uses this field.
            catalog_xmin: 0,
            last_version: position.last_version,
            // One map is stored as two fields. The first lists every table that has dead letters.
            // The second has only those tables whose reason is known.
            rejected_tables: position.rejected_tables.keys().map(|oid| oid.0).collect(),
            rejection_reasons: position
                .rejected_tables
                .iter()
                .filter_map(|(oid, reason)| Some((oid.0, reason.clone()?)))
                .collect(),
        }
    }
}

impl TryFrom<pb::PgPosition> for PgPosition {
    type Error = ConvertError;

    fn try_from(position: pb::PgPosition) -> Result<Self, Self::Error> {
        Ok(Self {
            system_id: position.system_id,
            timeline: position.timeline,
            lsn: Lsn(position.lsn),
            // A record without the field does not say which transaction last had output, so assume
            // that it was the last one.
            delivered: Lsn(position.delivered.unwrap_or(position.lsn)),
            inside: optional("inside", position.inside)?,
            incarnation: position.incarnation,
            fingerprint: position.fingerprint,
            next_ordinal: position.next_ordinal,
            publications: Arc::new(each("publications", position.publications)?),
            slot_restart: Lsn(position.slot_restart),
            tables: optional("tables", position.tables)?.map(Arc::new),
            last_version: position.last_version,
            rejected_tables: position
                .rejected_tables
                .into_iter()
                .map(|oid| (TableOid(oid), position.rejection_reasons.get(&oid).cloned()))
                .collect(),
        })
    }
}

impl From<&PublicationMark> for pb::PublicationMark {
    fn from(mark: &PublicationMark) -> Self {
        Self {
            oid: mark.oid,
            xmin: mark.xmin.0,
            tables: Some((&mark.tables).into()),
            schemas: Some((&mark.schemas).into()),
            places: (!mark.places.is_empty()).then(|| (&mark.places).into()),
        }
    }
}

impl TryFrom<pb::PublicationMark> for PublicationMark {
    type Error = ConvertError;

    fn try_from(mark: pb::PublicationMark) -> Result<Self, Self::Error> {
        Ok(Self {
            oid: mark.oid,
            xmin: Xid(mark.xmin),
            tables: decode_catalog_field("tables", mark.tables)?,
            schemas: decode_catalog_field("schemas", mark.schemas)?,
            places: decode_catalog_field("places", mark.places)?,
        })
    }
}

/// Decodes the field of a publication mark that is named `field`. An absent field has no rows.
fn decode_catalog_field(
    field: &str,
    rows: Option<pb::CatalogRows>,
) -> Result<BTreeMap<u32, CatalogRow>, ConvertError> {
    decode_catalog_rows(&rows.unwrap_or_default()).ok_or_else(|| {
        ConvertError::new(field, "has mismatched array lengths or out-of-range values")
    })
}

/// Encodes the rows, which are keyed by the OID of their table or schema, as parallel arrays.
///
/// Each OID and `xmin` is stored as a delta from that of the previous row. A task may have
/// thousands of tables, and adjacent values are close, so the deltas take fewer bytes.
impl From<&BTreeMap<u32, CatalogRow>> for pb::CatalogRows {
    fn from(rows: &BTreeMap<u32, CatalogRow>) -> Self {
        let mut wire = Self::default();
        let mut previous_object_oid = 0;
        let mut previous_row = CatalogRow::default();
        for (object_oid, row) in rows {
            // `holds` has the deltas of the map's keys. The keys ascend, so none is negative.
            wire.holds.push(object_oid - previous_object_oid);
            wire.names.push(row.name);
            wire.oids.push(i64::from(row.oid) - i64::from(previous_row.oid));
            wire.xmins.push(i64::from(row.xmin.0) - i64::from(previous_row.xmin.0));
            previous_object_oid = *object_oid;
            previous_row = *row;
        }
        wire
    }
}

/// Adds up the deltas, and returns the rows by the OID of their table or schema. Returns `None` if
/// the arrays differ in length, or a sum does not fit into 32 bits.
fn decode_catalog_rows(wire: &pb::CatalogRows) -> Option<BTreeMap<u32, CatalogRow>> {
    let count = wire.holds.len();
    if [wire.names.len(), wire.oids.len(), wire.xmins.len()] != [count; 3] {
        return None;
    }
    let mut rows = BTreeMap::new();
    let mut object_oid = 0_u32;
    let mut previous_row = CatalogRow::default();
    for (index, object_oid_delta) in wire.holds.iter().enumerate() {
        object_oid = object_oid.checked_add(*object_oid_delta)?;
        let row = CatalogRow {
            name: wire.names[index],
            oid: add_delta(previous_row.oid, wire.oids[index])?,
            xmin: Xid(add_delta(previous_row.xmin.0, wire.xmins[index])?),
        };
        rows.insert(object_oid, row);
        previous_row = row;
    }
    Some(rows)
}

fn add_delta(previous: u32, delta: i64) -> Option<u32> {
    u32::try_from(i64::from(previous).checked_add(delta)?).ok()
}

impl From<KafkaPosition> for pb::KafkaPosition {
    fn from(position: KafkaPosition) -> Self {
        let topics = position.topics.iter();
        Self {
            topics: topics.map(|(name, topic)| pb::TopicPosition::new(name, topic)).collect(),
            clearing: position.clearing.into_iter().map(Into::into).collect(),
            cluster: position.cluster.unwrap_or_default(),
        }
    }
}

impl pb::TopicPosition {
    /// Converts the position of the source topic `name`.
    #[must_use]
    pub fn new(name: &str, topic: &TopicPosition) -> Self {
        Self {
            name: name.to_owned(),
            id_high: topic.id.0,
            id_low: topic.id.1,
            partitions: topic
                .partitions
                .iter()
                .map(|(number, at)| encode_partition(*number, *at, topic.maps.get(number)))
                .collect(),
            target: topic.target.clone().unwrap_or_default(),
            diverged: topic.diverged.iter().copied().collect(),
            complete_at_ms: topic.complete_at_ms,
            missed_tombstones: topic.missed_tombstones,
        }
    }
}

fn encode_partition(
    partition: u32,
    at: PartitionPosition,
    map: Option<&OffsetMap>,
) -> pb::PartitionPosition {
    // 0 is a valid leader epoch, but also the value of an absent field. Add 1 to tell them apart.
    let leader_epoch_plus_one = at.leader_epoch.map_or(0, |epoch| epoch.unsigned_abs() + 1);
    pb::PartitionPosition {
        partition,
        next: at.next,
        leader_epoch_plus_one,
        map: map.map(Into::into),
    }
}

impl TryFrom<pb::KafkaPosition> for KafkaPosition {
    type Error = ConvertError;

    fn try_from(position: pb::KafkaPosition) -> Result<Self, Self::Error> {
        let mut topics = BTreeMap::new();
        for (index, mut topic) in position.topics.into_iter().enumerate() {
            let path = format!("topics[{index}]");
            let within = |error: ConvertError| error.within(&path);
            non_empty(&topic.name).map_err(|problem| within(ConvertError::new("name", problem)))?;
            let id = TopicId(topic.id_high, topic.id_low);
            let mut maps = BTreeMap::new();
            for partition in &mut topic.partitions {
                if let Some(map) = partition.map.take() {
                    maps.insert(partition.partition, OffsetMap::try_from(map).map_err(within)?);
                }
            }
            let partitions = decode_partitions(topic.partitions).map_err(within)?;
            let target = Some(topic.target).filter(|name| !name.is_empty());
            let position = TopicPosition {
                id,
                target,
                partitions,
                diverged: topic.diverged.into_iter().collect(),
                complete_at_ms: topic.complete_at_ms,
                missed_tombstones: topic.missed_tombstones,
                maps,
            };
            if topics.insert(topic.name, position).is_some() {
                return Err(ConvertError::new(path, "is listed twice"));
            }
        }
        let cluster = Some(position.cluster).filter(|id| !id.is_empty());
        Ok(Self { topics, clearing: each("clearing", position.clearing)?, cluster })
    }
}

fn decode_partitions(
    wire: Vec<pb::PartitionPosition>,
) -> Result<BTreeMap<u32, PartitionPosition>, ConvertError> {
    let mut partitions = BTreeMap::new();
    for at in wire {
        let bad = |problem: &str| {
            Err(ConvertError::new(format!("partitions[{}]", at.partition), problem))
        };
        if at.next < 0 {
            return bad("has a negative offset");
        }
        let leader_epoch = match at.leader_epoch_plus_one {
            0 => None,
            encoded => match i32::try_from(encoded - 1) {
                Ok(epoch) => Some(epoch),
                Err(_) => return bad("has an invalid leader epoch"),
            },
        };
        let position = PartitionPosition { next: at.next, leader_epoch };
        if partitions.insert(at.partition, position).is_some() {
            return bad("is listed twice");
        }
    }
    Ok(partitions)
}

/// A page has no message of its own. It is stored as a `PgPosition` in which only `publications`
/// and `tables` are set.
impl From<&TablePage> for pb::PgPosition {
    fn from(page: &TablePage) -> Self {
        Self {
            publications: page.publications.iter().map(Into::into).collect(),
            tables: Some((&page.tables).into()),
            ..Self::default()
        }
    }
}

impl TryFrom<pb::PgPosition> for TablePage {
    type Error = ConvertError;

    fn try_from(page: pb::PgPosition) -> Result<Self, Self::Error> {
        Ok(Self {
            publications: each("publications", page.publications)?,
            tables: optional("tables", page.tables)?.unwrap_or_default(),
        })
    }
}
