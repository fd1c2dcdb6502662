//! The startup steps of a PostgreSQL task.

mod found;
mod parts;
pub(crate) mod primary;
mod recover;
mod rewind;
mod source;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join;
use parts::CdcPipelineBuilder;
pub(crate) use rewind::{RepositionGoal, StoppedCdcShard};
use source::SourceSide;
use tidewire_cdc::encode::DeadLetterTopic;
use tidewire_cdc::tables::objects::{TopicNames, topic_patterns};
use tidewire_delivery::facts::TopicFacts;
use tidewire_delivery::startup::{PinPolicy, StartupFact, StreamStart};
use tidewire_postgres::SourceConnector;
use tidewire_proto::position::v1::SourceDatabase;
use tidewire_shared::documents::spec::{BadRecord, PostgresTask};
use tidewire_shared::{ByteSize, ClusterId, Fault, NodeName, PgPosition};
use tokio::sync::watch;

use super::pipeline::PostgresParts;
use super::state::{CdcState, OtherTasks, ShardContext};
use super::tables::{ResolvedTopics, TopicResolver, policy};
use crate::lease::Lease;
use crate::runtime::assignment::ShardAssignment;
use crate::runtime::kill::KillSwitch;
use crate::runtime::startup::RouteStartup;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::startup::{TargetSide, existing, idempotence_for, step_out_of_order};
use crate::target::writers::OwnerCheck;

/// The source and target state of a PostgreSQL shard during startup.
pub(crate) struct PostgresStartup<'a> {
    task: &'a PostgresTask,
    source: SourceSide,
    target: TargetSide,
    assignment: &'a ShardAssignment,
    updates: watch::Receiver<Arc<ShardAssignment>>,
    /// The topics that the task may write to, once they have been verified.
    topics: Option<(TopicResolver, ResolvedTopics)>,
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
        assignment: &'a ShardAssignment,
        cluster: &ClusterId,
        node: &NodeName,
        state: CdcState,
        other_tasks: OtherTasks,
        updates: watch::Receiver<Arc<ShardAssignment>>,
    ) -> Result<Self, Fault> {
        Ok(Self {
            task,
            source: SourceSide::new(task, assignment, cluster, state.clone())?,
            target: target(task, assignment, cluster, node)?,
            assignment,
            updates,
            topics: None,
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
) -> Result<TargetSide, Fault> {
    // Leave room for dead letters, which can exceed a very small record size limit.
    let max_record_bytes = match task.on_bad_record {
        BadRecord::DeadLetter(_) => {
            task.limits.record_bytes.max(ByteSize(DeadLetterTopic::MIN_RECORD_BYTES))
        }
        BadRecord::Stop => task.limits.record_bytes,
    };
    let mut target = TargetSide::new(assignment, cluster, node, max_record_bytes)?;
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
        let mut resolver = TopicResolver {
            settings: self.target.settings.clone(),
            pins: self.target.pins.clone(),
            adopted: self.target.provenance.topics.clone(),
            grown: BTreeMap::new(),
            owner_check: self.owner_check.clone(),
            startup: Some(self.target.progress.clone()),
            state: self.state.clone(),
        };
        let (upgraded, unchanged) =
            join(self.source.resolve(topic_names), resolver.unchanged_topics()).await;
        let upgraded = upgraded?;
        let mut topics = resolver.resolve(self.source.objects(), unchanged?).await?;
        self.target.provenance.topics.clone_from(&resolver.adopted);

        let described = std::mem::take(&mut topics.described);
        self.target.idempotence = idempotence_for(existing(&described));
        let needs_new_producer =
            self.target.fit_batches(existing(&described).map(TopicFacts::max_batch_bytes));
        if needs_new_producer {
            return Ok(StartupFact::ProducerLost);
        }
        self.log_lines.append(&mut topics.log_lines);
        let origins = Arc::new(topics.rules.topic_names().origins().clone());
        self.topics = Some((resolver, topics));

        // The claim pins the new topics, so it must also say which tables they are for.
        let Some(mut position) = upgraded.or(stored_position) else {
            return Ok(StartupFact::TopicsFetched(described));
        };
        if let Some(stored) = &mut position.tables {
            Arc::make_mut(stored).topic_origins = origins;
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
        let Self { task, source, target, assignment, updates, state, other_tasks, .. } = self;
        let (mut resolver, mut topics) = self.topics.ok_or_else(step_out_of_order)?;
        resolver.accept(&mut topics);
        resolver.settings = target.settings.clone();
        resolver.startup = None;
        let found = found::read(task, &target.settings, &start.claim.position).await?;
        let stream = Box::pin(source.stream(&start, &topics, assignment)).await?;
        let from = start.params.from;
        let incarnation = start.claim.position.incarnation;
        let context = ShardContext {
            telemetry: telemetry.clone(),
            kill: KillSwitch::new(),
            state,
            size_limit: target.size_limit.clone(),
            updates,
        };
        let builder = CdcPipelineBuilder {
            task,
            set: Arc::clone(&stream.objects.earlier),
            start,
            context,
            other_tasks,
        };
        let parts = Box::pin(builder.build(target, stream, resolver, found, lease)).await?;
        let suffix = match incarnation {
            0 => String::new(),
            times => format!(", incarnation {times} of the source after a rewind"),
        };
        telemetry.log.info(format!("streaming from {from}{suffix}"));
        Ok(Box::new(parts))
    }
}
