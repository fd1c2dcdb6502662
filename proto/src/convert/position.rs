//! Protobuf conversions for shard positions and position hints.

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
            delivered: Some(position.delivered.0),
            inside: position.inside.map(Into::into),
            incarnation: position.incarnation,
            fingerprint: position.fingerprint,
            next_ordinal: position.next_ordinal,
            publications: position.publications.iter().map(Into::into).collect(),
            slot_restart: position.slot_restart.0,
            tables: position.tables.as_deref().map(Into::into),
            catalog_xmin: 0,
            last_version: position.last_version,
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
            tables: catalog_field("tables", mark.tables)?,
            schemas: catalog_field("schemas", mark.schemas)?,
            places: catalog_field("places", mark.places)?,
        })
    }
}

fn catalog_field(
    field: &str,
    rows: Option<pb::CatalogRows>,
) -> Result<BTreeMap<u32, CatalogRow>, ConvertError> {
    catalog_rows(&rows.unwrap_or_default()).ok_or_else(|| {
        ConvertError::new(field, "has mismatched array lengths or out-of-range values")
    })
}

impl From<&BTreeMap<u32, CatalogRow>> for pb::CatalogRows {
    fn from(rows: &BTreeMap<u32, CatalogRow>) -> Self {
        let mut wire = Self::default();
        let mut previous_oid = 0;
        let mut before = CatalogRow::default();
        for (object_oid, row) in rows {
            wire.holds.push(object_oid - previous_oid);
            wire.names.push(row.name);
            wire.oids.push(i64::from(row.oid) - i64::from(before.oid));
            wire.xmins.push(i64::from(row.xmin.0) - i64::from(before.xmin.0));
            previous_oid = *object_oid;
            before = *row;
        }
        wire
    }
}

fn catalog_rows(wire: &pb::CatalogRows) -> Option<BTreeMap<u32, CatalogRow>> {
    let count = wire.holds.len();
    if [wire.names.len(), wire.oids.len(), wire.xmins.len()] != [count; 3] {
        return None;
    }
    let mut previous_oid = 0_u32;
    let mut before = CatalogRow::default();
    let fields = wire.holds.iter().zip(&wire.names).zip(&wire.oids).zip(&wire.xmins);
    let rows = fields.map(|(((object_oid, name), oid), xmin)| {
        previous_oid = previous_oid.checked_add(*object_oid)?;
        let oid = add_difference(before.oid, *oid)?;
        let xmin = Xid(add_difference(before.xmin.0, *xmin)?);
        before = CatalogRow { name: *name, oid, xmin };
        Some((previous_oid, before))
    });
    rows.collect()
}

fn add_difference(before: u32, difference: i64) -> Option<u32> {
    u32::try_from(i64::from(before).checked_add(difference)?).ok()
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
                .map(|(number, at)| partition(*number, *at, topic.maps.get(number)))
                .collect(),
            target: topic.target.clone().unwrap_or_default(),
            diverged: topic.diverged.iter().copied().collect(),
            complete_at_ms: topic.complete_at_ms,
            missed_tombstones: topic.missed_tombstones,
        }
    }
}

fn partition(
    partition: u32,
    at: PartitionPosition,
    map: Option<&OffsetMap>,
) -> pb::PartitionPosition {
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
            let maps = topic.partitions.iter_mut().filter_map(|at| {
                Some(OffsetMap::try_from(at.map.take()?).map(|map| (at.partition, map)))
            });
            let maps = maps.collect::<Result<_, _>>().map_err(within)?;
            let partitions = partitions(topic.partitions).map_err(within)?;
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

fn partitions(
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

/// A page is stored as a position that has nothing else.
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
