//! Divides a large position into a small record and its parts
//! (docs/adr/0070-store-large-positions-in-parts.md).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidewire_kafka::positions::{PartKind, PositionParts};
use tidewire_proto::position::v1 as pb;
use tidewire_shared::{KafkaPosition, PgPosition};
use tidewire_supervisor::fault_point::{self, SMALL_INPUTS};

/// The most topics, tables or partitions in a position that is stored in one record. Such a record
/// has some kilobytes.
const MAX_UNSPLIT_OBJECTS: usize = 128;

/// The position of either route.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RoutePosition<'a> {
    Postgres(&'a PgPosition),
    Kafka(&'a KafkaPosition),
}

impl RoutePosition<'_> {
    /// Whether the position should be split, if it pins this many target topics.
    pub(super) fn is_large(self, pins: usize) -> bool {
        let objects = match self {
            Self::Postgres(position) => {
                position.tables.as_ref().map_or(0, |tables| tables.known.len())
            }
            Self::Kafka(position) => {
                position.topics.values().map(|topic| topic.partitions.len()).sum()
            }
        };
        objects.max(pins) > MAX_UNSPLIT_OBJECTS || fault_point::is_enabled(SMALL_INPUTS)
    }
}

/// Keeps the parts in line with the successive positions of one pipeline. It compares the first
/// position with all parts, and after that only what may have changed.
#[derive(Debug, Default)]
pub(crate) struct PositionSplitter {
    has_split: bool,
    previous: Option<PgPosition>,
}

impl PositionSplitter {
    /// Whether an earlier position has set all parts.
    pub(super) fn has_split(&self) -> bool {
        self.has_split
    }

    /// Updates the parts that belong to the source, and returns the rest of `position`.
    /// `changed_topics` has the source topics of a copy that differ from the previous position.
    pub(super) fn split(
        &mut self,
        position: RoutePosition<'_>,
        changed_topics: &BTreeSet<String>,
        parts: &mut PositionParts,
    ) -> pb::SplitPosition {
        let mut rest = pb::SplitPosition::default();
        match position {
            RoutePosition::Postgres(position) => {
                self.update_tables(position, parts);
                rest.postgres = Some(position.without_pages().into());
            }
            RoutePosition::Kafka(position) => {
                self.update_source_topics(position, changed_topics, parts);
                let KafkaPosition { clearing, cluster, topics: _ } = position;
                let without_topics = KafkaPosition {
                    clearing: clearing.clone(),
                    cluster: cluster.clone(),
                    ..KafkaPosition::default()
                };
                rest.kafka = Some(without_topics.into());
            }
        }
        self.has_split = true;
        pb::SplitPosition { checksum: parts.checksum(), ..rest }
    }

    fn update_tables(&mut self, position: &PgPosition, parts: &mut PositionParts) {
        let previous = self.previous.replace(position.clone());
        if previous.as_ref().is_none_or(|previous| !position.has_pages_of(previous)) {
            let pages = position.pages().into_iter();
            let pages =
                pages.map(|(number, page)| (number.to_string(), table_part((&page).into())));
            parts.set_all(PartKind::TablePage, pages);
        }

        let origins = topic_origins(position);
        if previous.is_none_or(|previous| topic_origins(&previous) != origins) {
            let origins = origins.iter().flat_map(|origins| origins.iter());
            parts.set_all(
                PartKind::TopicOrigin,
                origins.map(|(topic, hash)| (topic, origin_part(topic, *hash))),
            );
        }
    }

    fn update_source_topics(
        &self,
        position: &KafkaPosition,
        changed_topics: &BTreeSet<String>,
        parts: &mut PositionParts,
    ) {
        let part = |name: &str| {
            let topic = position.topics.get(name).map(|topic| pb::TopicPosition::new(name, topic));
            let kafka = pb::KafkaPosition { topics: Vec::from_iter(topic), ..Default::default() };
            pb::PositionRecord { kafka: Some(kafka), ..Default::default() }
        };
        if self.has_split {
            for name in changed_topics {
                parts.set(PartKind::SourceTopic, name, &part(name));
            }
        } else {
            let all = position.topics.keys().map(|name| (name, part(name)));
            parts.set_all(PartKind::SourceTopic, all);
        }
    }
}

fn topic_origins(position: &PgPosition) -> Option<&Arc<BTreeMap<String, u64>>> {
    position.tables.as_ref().map(|tables| &tables.topic_origins)
}

fn table_part(page: pb::PgPosition) -> pb::PositionRecord {
    pb::PositionRecord { postgres: Some(page), ..Default::default() }
}

fn origin_part(topic: &str, hash: u64) -> pb::PositionRecord {
    let topic_origins = [(topic.to_owned(), hash)].into();
    let tables = Some(pb::TablePositions { topic_origins, ..Default::default() });
    table_part(pb::PgPosition { tables, ..Default::default() })
}
