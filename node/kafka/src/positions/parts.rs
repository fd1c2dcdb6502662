//! The parts of a split position (docs/adr/0070-store-large-positions-in-parts.md).
//!
//! A shard with many tables or partitions stores the lists of its position under keys of their own,
//! and writes only those that have changed. Readers join the parts, and so get the same record as
//! from any other shard.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use tidewire_proto::convert::ConvertError;
use tidewire_proto::position::v1::{PositionRecord, SplitPosition, TopicPin};
use tidewire_shared::PgPosition;

const SEPARATOR: &str = "/part/";

/// What a part holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartKind {
    /// The pin of one target topic.
    TargetTopic,
    /// A copy's position in one source topic.
    SourceTopic,
    /// One page of a PostgreSQL position.
    TablePage,
    /// The origin of one topic's name.
    TopicOrigin,
}

impl PartKind {
    /// Returns what the names of such parts begin with. It is stored data.
    fn prefix(self) -> &'static str {
        match self {
            Self::TargetTopic => "target/",
            Self::SourceTopic => "source/",
            Self::TablePage => "tables/",
            Self::TopicOrigin => "origin/",
        }
    }
}

/// Returns the key of the part `name`, given the key of its position.
#[must_use]
pub fn part_key(position_key: &str, name: &str) -> String {
    format!("{position_key}{SEPARATOR}{name}")
}

/// Returns the key of the position and the name of the part, if `key` is that of a part.
#[must_use]
pub fn parse_part_key(key: &str) -> Option<(&str, &str)> {
    key.split_once(SEPARATOR)
}

/// Returns the value of a part of the kind [`PartKind::TargetTopic`].
#[must_use]
pub fn pin_part(pin: TopicPin) -> PositionRecord {
    PositionRecord { topics: vec![pin], ..PositionRecord::default() }
}

/// The encoded parts of one position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PositionParts {
    /// The encoded value of each part, by name.
    values: BTreeMap<String, Vec<u8>>,
    /// The wrapping sum of the parts' checksums, which does not depend on their order.
    checksum: u64,
    /// The names of the parts that have been changed or removed, but not written.
    unwritten: BTreeSet<String>,
}

impl PositionParts {
    /// Returns the number of parts.
    #[must_use]
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Whether there are no parts, as for a position that is not split.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns the checksum for the position record.
    #[must_use]
    pub fn checksum(&self) -> u64 {
        self.checksum
    }

    /// Applies a record that was read from the topic. `None` is a tombstone.
    pub fn load(&mut self, name: &str, value: Option<Vec<u8>>) {
        if let Some(earlier) = self.values.remove(name) {
            self.checksum = self.checksum.wrapping_sub(checksum_of(name, &earlier));
        }
        if let Some(value) = value {
            self.checksum = self.checksum.wrapping_add(checksum_of(name, &value));
            self.values.insert(name.to_owned(), value);
        }
    }

    /// Sets one part.
    pub fn set(&mut self, kind: PartKind, name: &str, part: &PositionRecord) {
        let name = format!("{}{name}", kind.prefix());
        let value = part.encode_to_vec();
        // The entries of a map are encoded in any order.
        let is_unchanged = self.values.get(&name).is_some_and(|stored| {
            *stored == value || PositionRecord::decode(stored.as_slice()).as_ref() == Ok(part)
        });
        if !is_unchanged {
            self.load(&name, Some(value));
            self.unwritten.insert(name);
        }
    }

    /// Sets all parts of one kind, and removes its other parts.
    pub fn set_all(
        &mut self,
        kind: PartKind,
        parts: impl IntoIterator<Item = (impl AsRef<str>, PositionRecord)>,
    ) {
        let of_kind = self.values.keys().filter_map(|name| name.strip_prefix(kind.prefix()));
        let mut obsolete: BTreeSet<_> = of_kind.map(str::to_owned).collect();
        for (name, part) in parts {
            obsolete.remove(name.as_ref());
            self.set(kind, name.as_ref(), &part);
        }
        for name in obsolete {
            let name = format!("{}{name}", kind.prefix());
            self.load(&name, None);
            self.unwritten.insert(name);
        }
    }

    /// Makes every part count as unwritten.
    pub fn mark_all_unwritten(&mut self) {
        self.unwritten.extend(self.values.keys().cloned());
    }

    /// Returns the name and the value of each part that has changed since the last call. `None` is
    /// a tombstone.
    pub fn take_unwritten(&mut self) -> impl Iterator<Item = (String, Option<&[u8]>)> {
        std::mem::take(&mut self.unwritten).into_iter().map(|name| {
            let value = self.values.get(&name).map(Vec::as_slice);
            (name, value)
        })
    }

    /// Whether these are the parts with which `record` was written. That holds for any record that
    /// is not split.
    #[must_use]
    pub fn belong_to(&self, record: &PositionRecord) -> bool {
        record.split.as_ref().is_none_or(|split| split.checksum == self.checksum)
    }

    /// Returns `record` as it would be if it were not split.
    ///
    /// # Errors
    ///
    /// If a part cannot be decoded.
    pub fn join(&self, mut record: PositionRecord) -> Result<PositionRecord, ConvertError> {
        let Some(SplitPosition { postgres, mut kafka, .. }) = record.split.take() else {
            return Ok(record);
        };
        let mut postgres = postgres.map(PgPosition::try_from).transpose()?;
        for (name, value) in &self.values {
            let part = PositionRecord::decode(value.as_slice())
                .map_err(|error| ConvertError::new(format!("part {name}"), error.to_string()))?;
            record.topics.extend(part.topics);
            if let Some((position, part)) = kafka.as_mut().zip(part.kafka) {
                position.topics.extend(part.topics);
            }
            if let Some((position, page)) = postgres.as_mut().zip(part.postgres) {
                position.add_page(page.try_into()?);
            }
        }
        Ok(PositionRecord { postgres: postgres.map(Into::into), kafka, ..record })
    }
}

/// Collects the parts of positions from the records of the positions topic, in the order of the
/// log.
///
/// A read can end between the parts of a transaction and its position record. A part therefore
/// counts only once that record follows. A deleted position keeps the parts of its last record.
#[derive(Debug, Default)]
pub struct PartsCollector {
    /// The parts of the last record of each position, by its key.
    parts: BTreeMap<String, PositionParts>,
    /// The parts that follow that record, by name. `None` is a tombstone.
    later: BTreeMap<String, BTreeMap<String, Option<Vec<u8>>>>,
}

impl PartsCollector {
    /// Continues after a record of the position `key`, which had these parts.
    #[must_use]
    pub fn after(key: &str, parts: PositionParts) -> Self {
        Self { parts: BTreeMap::from([(key.to_owned(), parts)]), later: BTreeMap::new() }
    }

    /// Takes the next record, of any kind. `None` is a tombstone.
    pub fn accept(&mut self, key: &str, value: Option<&[u8]>) {
        if let Some((position_key, name)) = parse_part_key(key) {
            let later = self.later.entry(position_key.to_owned()).or_default();
            later.insert(name.to_owned(), value.map(<[u8]>::to_vec));
        } else if value.is_some()
            && let Some(later) = self.later.remove(key)
        {
            let parts = self.parts.entry(key.to_owned()).or_default();
            later.into_iter().for_each(|(name, value)| parts.load(&name, value));
        }
    }

    /// Returns the parts of the last record of the position `key`.
    pub fn parts_of(&mut self, key: &str) -> &mut PositionParts {
        self.parts.entry(key.to_owned()).or_default()
    }
}

fn checksum_of(name: &str, value: &[u8]) -> u64 {
    crc32c::crc32c_append(crc32c::crc32c(name.as_bytes()), value).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_counts_from_its_position_record_until_that_is_replaced() {
        let mut collector = PartsCollector::default();
        let mut parts_after = |key: &str, value: Option<&[u8]>| {
            collector.accept(key, value);
            collector.parts_of("c/t/0").len()
        };
        let value = Some(b"value".as_slice());
        assert_eq!(parts_after("c/t/0/part/target/a", value), 0);
        assert_eq!(parts_after("c/t/0/part/target/b", value), 0);
        assert_eq!(parts_after("c/t/1", value), 0);
        assert_eq!(parts_after("c/t/0", value), 2);
        assert_eq!(parts_after("c/t/0/part/target/a", None), 2);
        assert_eq!(parts_after("c/t/0", value), 1);
        assert_eq!(parts_after("c/t/0/part/target/b", None), 1);
        assert_eq!(parts_after("c/t/0", None), 1, "a deleted position keeps its last parts");
    }

    /// The fixture is a split position of release 0.7.0, with one part of each kind that a
    /// PostgreSQL shard has.
    #[test]
    fn stored_parts_match_their_checksum_and_are_joined() {
        let fixture = |name: &str| {
            let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/fixtures/0.7.0");
            std::fs::read(format!("{root}/position-split{name}.binpb")).unwrap()
        };
        let mut parts = PositionParts::default();
        parts.load("target/orders", Some(fixture("-target")));
        parts.load("tables/16", Some(fixture("-tables")));
        let record = PositionRecord::decode(fixture("").as_slice()).unwrap();
        assert!(!parts.belong_to(&record));

        parts.load("origin/orders", Some(fixture("-origin")));
        assert!(parts.belong_to(&record), "{}", parts.checksum());
        let joined = parts.join(record).unwrap();
        let tables = joined.postgres.unwrap().tables.unwrap();
        assert_eq!((joined.topics[0].name.as_str(), tables.known), ("orders", vec![16_400]));
        assert_eq!((tables.topic_origins["orders"], tables.last_request), (9, 4));
    }
}
