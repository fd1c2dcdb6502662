//! Reads the last position record of every shard in a target, to find the writers of its topics.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidewire_delivery::writers::{SourceIdentity, WritingShard, WritingShards, WrittenTopic};
use tidewire_kafka::positions::{FORMER_PREFIX, ScannedPosition};
use tidewire_kafka::{IsolationLevel, KafkaSettings, PositionsTopic};
use tidewire_proto::position::v1::{PositionRecord, TopicPin};
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{ClusterId, Fault, FaultKind, Remedy, TaskId, TaskName, TopicId, WallTime};

use super::assignment::ShardAssignment;
use super::positions::parse_key;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for reading a whole positions topic.
pub(crate) const SCAN_TIMEOUT: Duration = Duration::from_secs(120);

/// The last value of each key in a positions topic.
pub(crate) struct PositionsScan {
    pub(crate) positions: PositionsTopic,
    pub(crate) records: Vec<ScannedPosition>,
}

impl PositionsScan {
    /// Reads the target's positions topic. Returns `None` if there is none. Blocks.
    ///
    /// The scan includes uncommitted and aborted records, so that no open transaction causes a
    /// wait. Such records identify their task just as committed records do.
    pub(crate) fn read(settings: &KafkaSettings, timeout: Duration) -> Result<Option<Self>, Fault> {
        let deadline = Instant::now() + timeout;
        let Some(positions) = PositionsTopic::existing(settings, REQUEST_TIMEOUT)? else {
            return Ok(None);
        };
        let partitions: Vec<_> = (0..positions.facts().partitions).collect();
        let records = positions.scan(&partitions, IsolationLevel::Uncommitted, deadline)?;
        Ok(Some(Self { positions, records }))
    }

    pub(crate) fn writers(&self) -> Result<Vec<WritingShard>, Fault> {
        self.records.iter().filter_map(|record| writer(record).transpose()).collect()
    }
}

/// Returns the writers of a target as `task` sees them. Blocks.
pub(crate) fn read(
    settings: &KafkaSettings,
    cluster: &ClusterId,
    task: &TaskId,
) -> Result<WritingShards, Fault> {
    let all =
        PositionsScan::read(settings, SCAN_TIMEOUT)?.map(|scan| scan.writers()).transpose()?;
    Ok(WritingShards::new(all.unwrap_or_default(), cluster, task))
}

/// Keeps a running task from starting to write to a topic that a task of another cluster owns.
#[derive(Clone)]
pub(crate) struct OwnerCheck {
    cluster: ClusterId,
    task: TaskId,
    task_name: TaskName,
}

impl OwnerCheck {
    /// Creates the check. Returns `None` if the task may share topics, or does not use the
    /// positions topic.
    pub(crate) fn new(assignment: &ShardAssignment, cluster: &ClusterId) -> Option<Self> {
        let applies =
            assignment.needs_own_topics && assignment.spec.delivery() == Delivery::ExactlyOnce;
        applies.then(|| Self {
            cluster: cluster.clone(),
            task: assignment.shard.task.clone(),
            task_name: assignment.spec.name().clone(),
        })
    }

    /// Returns an error for each of `topics` that has an owner, as [`WritingShards::owner_of`]
    /// defines it. Blocks.
    pub(crate) fn refusals(
        &self,
        settings: &KafkaSettings,
        topics: &[(&str, TopicId)],
        auxiliary: &[&str],
    ) -> Result<BTreeMap<String, Fault>, Fault> {
        if topics.is_empty() {
            return Ok(BTreeMap::new());
        }
        let writers = read(settings, &self.cluster, &self.task)?;
        let owned = topics.iter().filter_map(|&(name, id)| {
            let owner = writers.owner_of(name, id, auxiliary)?;
            Some((name.to_owned(), refusal(name, owner).of_task(&self.task_name)))
        });
        Ok(owned.collect())
    }
}

fn refusal(topic: &str, owner: &WritingShard) -> Fault {
    let share = Remedy::from("share the topics").commands([
        "tidewire task precheck <task> --override topic_collision",
        "tidewire task pause <task> --wait",
        "tidewire task resume <task>",
    ]);
    Fault::new(FaultKind::TargetState, format!("topic {topic}"), format!("belongs to {owner}"))
        .remedy(Remedy::apply("choose another topic, or exclude its source").or(share))
}

/// Returns the shard that a position record describes, or `None` for the other records of the
/// positions topic.
fn writer(scanned: &ScannedPosition) -> Result<Option<WritingShard>, Fault> {
    let former_writer = scanned.key.strip_prefix(FORMER_PREFIX).and_then(parse_key);
    let is_deleted = scanned.deleted || former_writer.is_some();
    let Some((cluster, shard)) = former_writer.or_else(|| parse_key(&scanned.key)) else {
        return Ok(None);
    };

    let Some(record) = scanned.readable_record()? else { return Ok(None) };
    Ok(source_of(&record).map(|source| WritingShard {
        cluster,
        shard,
        source,
        task_name: record.task_name,
        topics: record.topics.iter().map(written_topic).collect(),
        topic_patterns: record.source.unwrap_or_default().topic_patterns,
        created_at: WallTime::from_millis(record.lineage.unwrap_or_default().task_created_at_ms),
        written_at: WallTime::from_millis(record.written_at_ms),
        is_deleted,
    }))
}

pub(super) fn written_topic(pin: &TopicPin) -> (String, WrittenTopic) {
    let topic = WrittenTopic {
        id: TopicId(pin.id_high, pin.id_low),
        first_offsets: pin.first_offsets.clone().into_iter().collect(),
        first_offsets_at: WallTime::from_millis(pin.first_offsets_at_ms),
    };
    (pin.name.clone(), topic)
}

pub(crate) fn source_of(record: &PositionRecord) -> Option<SourceIdentity> {
    if let Some(position) = &record.kafka {
        return Some(SourceIdentity::Kafka(position.cluster.clone()));
    }
    let system_id = record.postgres.as_ref()?.system_id;
    let source = record.source.clone().unwrap_or_default();
    Some(SourceIdentity::Postgres { system_id, database: source.name, hosts: source.hosts })
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use tidewire_kafka::positions::PositionParts;
    use tidewire_proto::position::v1::SplitPosition;

    use super::*;

    fn unreadable(key: &str) -> ScannedPosition {
        ScannedPosition {
            key: key.to_owned(),
            partition: 0,
            value: vec![0xff],
            parts: PositionParts::default(),
            deleted: false,
        }
    }

    fn has_writer(scanned: &ScannedPosition) -> Result<bool, FaultKind> {
        writer(scanned).map(|found| found.is_some()).map_err(|fault| fault.kind)
    }

    #[test]
    fn unreadable_position_fails_the_search_until_it_is_deleted() {
        let position = unreadable("c1/k3v9/0");
        assert_eq!(has_writer(&position), Err(FaultKind::TargetState));
        assert_eq!(has_writer(&ScannedPosition { deleted: true, ..position }), Ok(false));
        assert_eq!(has_writer(&unreadable("another kind of record")), Ok(false));
    }

    #[test]
    fn unreadable_part_fails_the_search() {
        let record = PositionRecord { split: Some(SplitPosition::default()), ..Default::default() };
        let mut position =
            ScannedPosition { value: record.encode_to_vec(), ..unreadable("c1/k3v9/0") };
        position.parts.load("target/orders", Some(vec![0xff]));
        assert_eq!(has_writer(&position), Err(FaultKind::TargetState));
    }
}
