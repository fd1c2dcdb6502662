//! The startup steps of a PostgreSQL task.

mod existing;
mod found;
mod parts;
pub(crate) mod primary;
mod recover;
mod rewind;
mod size_limits;
mod source;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parts::CdcPipelineBuilder;
pub(crate) use rewind::{RepositionGoal, StoppedCdcShard};
use source::SourceSide;
use tidewire_cdc::checks::topic_settings::{compactable_topics, compacts_topics, limits_of};
use tidewire_cdc::stream::encode::{DeadLetterTopic, TopicLimits};
use tidewire_cdc::tables::objects::{TopicNames, topic_patterns};
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_delivery::facts::TopicFacts;
use tidewire_delivery::startup::{PinPolicy, StartupFact, StreamStart, accepted_changes};
use tidewire_kafka::Idempotence;
use tidewire_postgres::SourceConnector;
use tidewire_proto::position::v1::SourceDatabase;
use tidewire_shared::documents::spec::{BadRecord, PostgresTask};
use tidewire_shared::{ByteSize, ClusterId, Fault, NodeName, PgPosition};
use topics::{ResolvedTopics, TopicDemand};

use super::pipeline::PostgresParts;
use super::state::{CdcState, OtherTasks, ShardContext};
use crate::lease::Lease;
use crate::runtime::assignment::ShardAssignment;
use crate::runtime::kill::KillSwitch;
use crate::runtime::monitor::SharedLogEnds;
use crate::runtime::startup::RouteStartup;
use crate::runtime::target::TargetSide;
use crate::runtime::telemetry::ShardTelemetry;
use crate::runtime::writers::OwnerCheck;

/// The source and target state of a PostgreSQL shard during startup.
pub(crate) struct PostgresStartup<'a> {
    task: &'a PostgresTask,
    source: SourceSide,
    target: TargetSide,
    /// The task's current tables and every topic that it may write to.
    tables: TaskTables,
    topic_limits: BTreeMap<String, TopicLimits>,
    /// The topics whose settings need not be read again.
    known_topics: Vec<TopicFacts>,
    /// Task log lines about changes to the target.
    log_lines: Vec<String>,
    state: CdcState,
    other_tasks: OtherTasks,
    /// Checks that new topics have no owner in another cluster. `None` if the task may share topics
    /// with such tasks.
    owner_check: Option<OwnerCheck>,
}

impl<'a> PostgresStartup<'a> {
    pub(crate) fn new(
        task: &'a PostgresTask,
        assignment: &ShardAssignment,
        cluster: &ClusterId,
        node: &NodeName,
        state: CdcState,
        other_tasks: OtherTasks,
        _updates: tokio::sync::watch::Receiver<Arc<ShardAssignment>>,
    ) -> Result<Self, Fault> {
        let known_topics = std::mem::take(&mut state.lock().reusable_topics);
        Ok(Self {
            task,
            known_topics,
            source: SourceSide::new(task, assignment, cluster, state.clone())?,
            target: target(task, assignment, cluster, node, state.log_ends())?,
            tables: TaskTables::default(),
            topic_limits: BTreeMap::new(),
            log_lines: Vec::new(),
            state,
            other_tasks,
            owner_check: OwnerCheck::new(assignment, cluster),
        })
    }
}

/// Creates the target side of a shard.
fn target(
    task: &PostgresTask,
    assignment: &ShardAssignment,
    cluster: &ClusterId,
    node: &NodeName,
    log_ends: SharedLogEnds,
) -> Result<TargetSide, Fault> {
    // Leave room for dead letters, which can exceed a very small record size limit.
    let max_record_bytes = match task.on_bad_record {
        BadRecord::DeadLetter(_) => {
            task.limits.record_bytes.max(ByteSize(DeadLetterTopic::MIN_RECORD_BYTES))
        }
        BadRecord::Stop => task.limits.record_bytes,
    };
    let mut target = TargetSide::new(assignment, cluster, node, max_record_bytes)?;
    target.log_ends = Some(log_ends);
    target.provenance.source = Some(SourceDatabase {
        name: task.source.database.clone(),
        hosts: task.source.hosts.clone(),
        topic_patterns: topic_patterns(&task.objects, &task.source.database),
    });
    Ok(target)
}

/// Connects to the database once and ignores the result.
pub(crate) async fn warm_up(task: &PostgresTask) {
    if let Ok(source) = SourceConnector::new(&task.source, "tidewire-prepare") {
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
        stored_position: Option<PgPosition>,
    ) -> Result<StartupFact<PgPosition>, Fault> {
        let pinned = self.target.pins.iter().map(|pin| &pin.name);
        let topic_names = TopicNames::resume(self.task, stored_position.as_ref(), pinned);
        let (mut tables, upgraded) = self.source.resolve(topic_names).await?;
        let streamed = self.state.lock().reserve_streamed_topics(&mut tables)?;
        let routed = self.state.lock().routed_topics.clone();
        let compactable = if compacts_topics(self.task) {
            compactable_topics(self.task, &tables, &self.source.keys().await?)
        } else {
            BTreeSet::new()
        };
        let ResolvedTopics { mut described, missing } = topics::resolve(
            self.task,
            &mut self.target,
            &mut tables,
            TopicDemand { streamed, routed, known: self.known_topics.clone() },
            compactable,
            stored_position.as_ref(),
            self.owner_check.clone(),
        )
        .await?;
        // Stop requiring the streamed topics that are pinned and not missing. A pinned topic is
        // used anyway if it exists, and may be deleted once no table needs it.
        self.state.lock().streamed_topics.retain(|topic, _| {
            let is_pinned = self.target.pins.iter().any(|pin| pin.name == *topic);
            !is_pinned || missing.contains_key(topic)
        });
        self.source.set_missing_topics(missing);
        if described.iter().flat_map(|(_, facts)| facts).any(TopicFacts::is_on_legacy_brokers) {
            self.target.idempotence = Idempotence::Off;
        }
        let refusal = size_limits::raise(self.task, &self.target.settings, &mut described).await?;
        let existing = described.iter().flat_map(|(_, facts)| facts);
        self.topic_limits =
            existing.map(|facts| (facts.name.clone(), limits_of(self.task, facts))).collect();
        self.known_topics = described.iter().filter_map(|(_, facts)| facts.clone()).collect();
        let batch_limits = self.known_topics.iter().map(TopicFacts::max_batch_bytes);
        let needs_new_producer = self.target.fit_batches(batch_limits);
        if needs_new_producer {
            return Ok(StartupFact::ProducerLost);
        }
        self.tables = tables;
        self.log_lines.extend(refusal);
        self.log_lines.extend(accepted_changes(&self.target.pins, &described, policy(self.task)));

        // The claim pins the new topics, so it must also say which tables they are for.
        let Some(mut position) = upgraded.or(stored_position) else {
            return Ok(StartupFact::TopicsFetched(described));
        };
        if let Some(stored) = &mut position.tables {
            Arc::make_mut(stored).topic_origins =
                Arc::new(self.tables.topic_names().origins().clone());
        }
        Ok(StartupFact::PositionAmended(described, position))
    }

    async fn prepare_source(&mut self) -> Result<StartupFact<PgPosition>, Fault> {
        self.source.ensure_publication().await
    }

    async fn find_start(
        &mut self,
        telemetry: &ShardTelemetry,
    ) -> Result<StartupFact<PgPosition>, Fault> {
        self.source.ensure_slot(telemetry).await
    }

    async fn take_source(&mut self) -> Result<StartupFact<PgPosition>, Fault> {
        self.source.take_slot().await
    }

    async fn verify_source(
        &mut self,
        position: &PgPosition,
    ) -> Result<StartupFact<PgPosition>, Fault> {
        self.source.verify(position).await
    }

    fn take_log_lines(&mut self) -> Vec<String> {
        let mut log_lines = self.source.take_log_lines();
        log_lines.append(&mut self.log_lines);
        log_lines
    }

    async fn into_parts(
        self,
        start: StreamStart<PgPosition>,
        telemetry: &ShardTelemetry,
        lease: Lease,
    ) -> Result<Self::Parts, Fault> {
        let Self { task, source, target, tables, topic_limits, state, other_tasks, .. } = self;
        state.lock().described_topics = self.known_topics;
        let found = found::read(task, &target.settings, &start.claim.position).await?;
        let stream = source.stream(task, &start).await?;
        let from = start.params.from;
        let incarnation = start.claim.position.incarnation;
        let context = ShardContext {
            telemetry: telemetry.clone(),
            kill: KillSwitch::new(),
            state,
            size_limit: target.size_limit.clone(),
        };
        let parts = CdcPipelineBuilder { task, tables, topic_limits, start, context, other_tasks }
            .build(target, stream, found, lease)
            .await?;
        let suffix = match incarnation {
            0 => String::new(),
            times => format!(", incarnation {times} of the source after a rewind"),
        };
        telemetry.log.info(format!("streaming from {from}{suffix}"));
        Ok(Box::new(parts))
    }
}

/// Returns which target topic changes the task tolerates.
fn policy(task: &PostgresTask) -> PinPolicy {
    PinPolicy::Keyed(task.target.on_topic_change)
}
