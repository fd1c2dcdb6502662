//! The startup steps of a PostgreSQL task.

mod parts;
mod primary;
mod rewind;
mod source;

use tidewire_kafka::Idempotence;
use tidewire_kafka::topics::Topics;
use tidewire_node_core::cdc::encode::DeadLetterTopic;
use tidewire_node_core::cdc::schema::TaskTables;
use tidewire_node_core::delivery::takeover::{Fact, PinPolicy, Start, TopicPin, accepted_changes};
use tidewire_node_core::facts::TopicFacts;
use tidewire_shared::spec::{BadRecord, PostgresTask, TopicChange};
use tidewire_shared::{ByteSize, ClusterId, Fault, NodeName, PgPosition};

use super::pipeline::PostgresParts;
use crate::lease::Lease;
use crate::runtime::assignment::Assignment;
use crate::runtime::meter::Meter;
use crate::runtime::startup::RouteStartup;
use crate::runtime::target::{REQUEST_TIMEOUT, TargetSide, blocking};
use parts::PipelineBuilder;
use source::SourceSide;
use tidewire_postgres::Source;

pub(crate) use rewind::rewind;

/// The source and target state of a PostgreSQL shard during startup.
pub(crate) struct PostgresStartup<'a> {
    task: &'a PostgresTask,
    source: SourceSide,
    target: TargetSide,
    /// The task's current tables and every topic that it may write to.
    tables: TaskTables,
    /// Task log lines about changes to the target.
    log_lines: Vec<String>,
}

impl<'a> PostgresStartup<'a> {
    pub(crate) fn new(
        task: &'a PostgresTask,
        assignment: &Assignment,
        cluster: &ClusterId,
        node: &NodeName,
    ) -> Result<Self, Fault> {
        Ok(Self {
            task,
            source: SourceSide::new(task, assignment, cluster)?,
            target: target(task, assignment, cluster, node)?,
            tables: TaskTables::default(),
            log_lines: Vec::new(),
        })
    }

    /// Returns whether a topic matches its pin, or differs in a way that the task accepts.
    fn matches_pin(&self, pin: &TopicPin, topic: &TopicFacts) -> bool {
        let difference = pin.difference((topic.id, topic.partitions));
        difference.is_none_or(|difference| difference.is_accepted(policy(self.task)))
    }
}

/// Creates the target side of a shard.
fn target(
    task: &PostgresTask,
    assignment: &Assignment,
    cluster: &ClusterId,
    node: &NodeName,
) -> Result<TargetSide, Fault> {
    // A dead letter can exceed a very small record size limit.
    let max_record_bytes = match task.on_bad_record {
        BadRecord::DeadLetter(_) => {
            task.limits.record_bytes.max(ByteSize(DeadLetterTopic::MIN_RECORD_BYTES))
        }
        BadRecord::Stop => task.limits.record_bytes,
    };
    TargetSide::new(assignment, cluster, node, max_record_bytes)
}

/// Connects to the database once and ignores the result.
pub(crate) async fn warm_up(task: &PostgresTask) {
    if let Ok(source) = Source::new(&task.source, "tidewire-prepare") {
        drop(source.writable().await);
    }
}

impl RouteStartup for PostgresStartup<'_> {
    type Position = PgPosition;
    type Parts = Box<PostgresParts>;

    fn target(&mut self) -> &mut TargetSide {
        &mut self.target
    }

    fn pin_policy(&self) -> PinPolicy {
        policy(self.task)
    }

    fn connect_ahead(&mut self) {
        self.source.connect_ahead();
    }

    fn set_position(&mut self, position: &PgPosition) {
        self.source.set_position(position);
    }

    /// Describes the topics of the task's current tables, and creates missing ones if the task is
    /// configured to.
    async fn verify_topics(
        &mut self,
        _known: Option<PgPosition>,
    ) -> Result<Fact<PgPosition>, Fault> {
        let mut tables = self.source.resolve().await?;
        if let BadRecord::DeadLetter(topic) = &self.task.on_bad_record {
            tables.add_topic(topic)?;
        }
        let needed = tables.topics().to_vec();
        let pinned = self.target.pins.iter().map(|pin| pin.name.clone());
        let mut names = needed.clone();
        names.extend(pinned.filter(|name| !needed.contains(name)));
        let (settings, creation) = (self.target.settings.clone(), self.task.target.create_topics);
        // A deleted topic that the task has written to is recreated only if the task accepts topic
        // changes.
        let recreate = self.task.target.on_topic_change == TopicChange::Accept;
        let is_pinned = |name: &String| self.target.pins.iter().any(|pin| pin.name == *name);
        let creatable = needed.iter().filter(|name| recreate || !is_pinned(name));
        let creatable: Vec<String> = creatable.cloned().collect();
        let (owned_names, pins) = (names.clone(), self.target.pins.clone());
        let (recheck, limits) = (needed.clone(), self.task.limits);
        let responses = blocking(move || {
            let names: Vec<&str> = owned_names.iter().map(String::as_str).collect();
            let creatable: Vec<&str> = creatable.iter().map(String::as_str).collect();
            let topics = Topics::new(&settings)?;
            let describe = || match creation {
                Some(form) => {
                    topics.describe_or_create(&names, &creatable, form, &limits, REQUEST_TIMEOUT)
                }
                None => topics.describe(&names, REQUEST_TIMEOUT),
            };
            // A broker that has just started may have stale topic metadata.
            topics.retry_if_stale(describe, |responses| may_be_stale(responses, &recheck, &pins))
        })
        .await?;
        let mut described = Vec::with_capacity(responses.len());
        for (name, response) in responses {
            if needed.contains(&name) {
                described.push((name, response?));
            } else if let Ok(Some(facts)) = response
                && self
                    .target
                    .pins
                    .iter()
                    .any(|pin| pin.name == name && self.matches_pin(pin, &facts))
            {
                // No table is routed to this topic now, but the WAL may still hold changes of one
                // that was.
                tables.add_topic(&name)?;
                described.push((name, Some(facts)));
            }
        }
        if described.iter().flat_map(|(_, facts)| facts).any(TopicFacts::is_on_legacy_brokers) {
            self.target.idempotence = Idempotence::Off;
        }
        let limits = described.iter().flat_map(|(_, facts)| facts).map(|it| it.max_message_bytes);
        if self.target.fit_batches(limits) {
            return Ok(Fact::ProducerLost);
        }
        self.tables = tables;
        self.log_lines.extend(accepted_changes(&self.target.pins, &described, policy(self.task)));
        Ok(Fact::TopicsFetched(described))
    }

    async fn prepare_source(&mut self) -> Result<Fact<PgPosition>, Fault> {
        self.source.ensure_publication().await
    }

    async fn find_start(&mut self, meter: &Meter) -> Result<Fact<PgPosition>, Fault> {
        self.source.ensure_slot(meter).await
    }

    async fn take_source(&mut self) -> Result<Fact<PgPosition>, Fault> {
        self.source.take_slot().await
    }

    async fn verify_source(&mut self, position: &PgPosition) -> Result<Fact<PgPosition>, Fault> {
        self.source.verify(position).await
    }

    fn take_log_lines(&mut self) -> Vec<String> {
        let mut log_lines = self.source.take_log_lines();
        log_lines.append(&mut self.log_lines);
        log_lines
    }

    async fn into_parts(
        self,
        start: Start<PgPosition>,
        meter: &Meter,
        lease: Lease,
    ) -> Result<Self::Parts, Fault> {
        let Self { task, source, target, tables, log_lines: _ } = self;
        let stream = source.stream(&start).await?;
        let from = start.params.from;
        let incarnation = start.claim.position.incarnation;
        let parts = PipelineBuilder { task, tables, start, meter }.build(target, stream, lease)?;
        let suffix = match incarnation {
            0 => String::new(),
            times => format!(", incarnation {times} of the source after a rewind"),
        };
        meter.log().info(format!("streaming from {from}{suffix}"));
        Ok(Box::new(parts))
    }
}

/// A topic name and the broker's description of that topic.
type TopicResponse = (String, Result<Option<TopicFacts>, Fault>);

/// Returns whether the broker reports a pinned topic as missing or with too few partitions. Ignores
/// topics that are no longer `needed`, which may have been deleted on purpose.
fn may_be_stale(responses: &[TopicResponse], needed: &[String], pins: &[TopicPin]) -> bool {
    let is_incomplete = |pin: &TopicPin, described: &Option<TopicFacts>| {
        described.as_ref().is_none_or(|facts| facts.partitions < pin.partitions)
    };
    responses.iter().filter(|(name, _)| needed.contains(name)).any(|(name, response)| {
        let pin = pins.iter().find(|pin| pin.name == *name);
        pin.zip(response.as_ref().ok())
            .is_some_and(|(pin, described)| is_incomplete(pin, described))
    })
}

/// Returns which target topic changes the task tolerates.
fn policy(task: &PostgresTask) -> PinPolicy {
    PinPolicy::Keyed(task.target.on_topic_change)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_needed_topics_are_rechecked() {
        let facts = |partitions| TopicFacts {
            name: "t".into(),
            id: (1, 2),
            partitions,
            cleanup_policy: "delete".into(),
            max_message_bytes: 1 << 20,
            min_insync_replicas: 1,
            replication_factor: 1,
            unclean_elections: false,
        };
        let pins = [TopicPin { name: "t".into(), id: (1, 2), partitions: 3 }];
        let needed = ["t".to_owned()];
        let recheck =
            |described, needed| may_be_stale(&[("t".to_owned(), Ok(described))], needed, &pins);
        assert!(recheck(None, &needed) && recheck(Some(facts(2)), &needed));
        assert!(!recheck(Some(facts(3)), &needed));
        assert!(!recheck(None, &[]), "an unused topic may be deleted");
    }
}
