//! Synchronizes topic configurations and ACLs from the source to the target while a copy task runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidewire_copy::facts::TopicSettings;
use tidewire_copy::precheck::setting_warnings;
use tidewire_copy::{
    CopiedTopic, CopyLayout, MissingAcls, config_changes, defer_compaction, inherited_configs,
    missing_acls, synced_configs,
};
use tidewire_delivery::precheck::listed;
use tidewire_kafka::topics::{ConfigChanges, KafkaAdmin, TopicConfig};
use tidewire_shared::documents::spec::{KafkaTask, SyncConfigs};
use tidewire_shared::status::job::JobName;
use tidewire_shared::{Fault, FaultKind, counted};

use super::clients::unless_refused;
use super::prepare::ShardContext;
use super::state::CopyState;
use crate::runtime::jobs::{JobReporter, PeriodicJob};
use crate::runtime::telemetry::ShardTelemetry;

/// Timeout of one admin request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay above which the shard counts as having a backlog. Enabling compaction on a target
/// topic is then deferred, because records without a key may still be waiting to be copied.
const BACKLOG_DELAY: Duration = Duration::from_mins(1);

static CONFIG_SYNC: PeriodicJob = PeriodicJob::new(
    JobName::ConfigSync,
    "topic configurations are not being synchronized to the target",
);
static SETTINGS_CHECK: PeriodicJob = PeriodicJob::new(
    JobName::TopicSettings,
    "the settings of the target topics are not being checked",
);
static ACL_SYNC: PeriodicJob = PeriodicJob::new(
    JobName::AclSync,
    "ACLs are not fully synchronized, so consumers may be unable to read the target topics",
);

/// The topics of a copy task, with admin clients for both clusters.
pub(crate) struct CopiedTopics {
    pub(crate) source: Arc<KafkaAdmin>,
    pub(crate) target: Arc<KafkaAdmin>,
    pub(crate) topics: Vec<CopiedTopic>,
}

/// The settings of a topic and of its target, or the errors from reading them.
pub(crate) struct TopicPair<'a> {
    pub(crate) copied: &'a CopiedTopic,
    pub(crate) target_partitions: Option<u32>,
    pub(crate) source: Result<TopicSettings, Fault>,
    pub(crate) target: Result<TopicSettings, Fault>,
}

impl CopiedTopics {
    /// Returns the settings of each topic and of its target. Omits missing topics, which the topic
    /// monitors report.
    pub(crate) fn settings(&self) -> Result<Vec<TopicPair<'_>>, Fault> {
        let source_names: Vec<&str> =
            self.topics.iter().map(|topic| topic.source.name.as_str()).collect();
        let target_names: Vec<&str> =
            self.topics.iter().map(|topic| topic.target.as_str()).collect();
        let of_source = self.source.settings_of(&source_names, REQUEST_TIMEOUT)?;
        let of_target = self.target.settings_of(&target_names, REQUEST_TIMEOUT)?;
        let identities = self.target.identify(&target_names, REQUEST_TIMEOUT)?;
        let all = self.topics.iter().zip(identities).zip(of_source.into_iter().zip(of_target));
        let mut pairs = Vec::new();
        for ((copied, (_, identity)), ((_, source), (_, target))) in all {
            // A refusal is ignored here, because `target` has the same error.
            let target_partitions =
                unless_refused(identity)?.flatten().map(|identity| identity.partitions);
            if let (Some(source), Some(target)) = (source.transpose(), target.transpose()) {
                pairs.push(TopicPair { copied, target_partitions, source, target });
            }
        }
        Ok(pairs)
    }
}

/// The check of topic settings, and on the first shard, configuration and ACL synchronization.
/// Their errors do not stop replication.
pub(super) struct MetadataSyncs {
    shard: ShardContext,
    telemetry: ShardTelemetry,
    check: (SettingsCheck, JobReporter),
    configs: Option<(ConfigSync, JobReporter)>,
    acls: Option<(AclSync, JobReporter)>,
}

impl MetadataSyncs {
    pub(super) fn new(shard: &ShardContext, telemetry: &ShardTelemetry) -> Self {
        let check = SettingsCheck {
            task: Arc::clone(&shard.task),
            state: shard.state.clone(),
            telemetry: telemetry.clone(),
        };
        Self {
            shard: shard.clone(),
            telemetry: telemetry.clone(),
            check: (check, telemetry.jobs.register(&SETTINGS_CHECK)),
            configs: None,
            acls: None,
        }
    }

    /// Synchronizes once. Each shard checks the settings of the topics whose first partition it
    /// copies.
    pub(super) fn synchronize(&mut self, layout: &CopyLayout) {
        if layout.is_first() {
            self.synchronize_task(&self.topics(layout, |name| !layout.is_blocked(name, None)));
        } else {
            self.configs = None;
            self.acls = None;
        }
        let own = self.topics(layout, |name| layout.copies(name, 0));
        let (check, reporter) = &self.check;
        reporter.run_blocking(|| check.run(&own).err());
    }

    fn synchronize_task(&mut self, copied: &CopiedTopics) {
        let task = &self.shard.task;
        let telemetry = &self.telemetry;
        if task.sync_configs.enabled {
            let (configs, reporter) = self.configs.get_or_insert_with(|| {
                let configs = ConfigSync {
                    sync: task.effective_sync(),
                    telemetry: telemetry.clone(),
                    previous: BTreeMap::new(),
                };
                (configs, telemetry.jobs.register(&CONFIG_SYNC))
            });
            reporter.run_blocking(|| configs.synchronize(copied).err());
        }
        if task.sync_acls {
            let (acls, reporter) = self.acls.get_or_insert_with(|| {
                let principal = task.target.security.principal();
                (AclSync { principal }, telemetry.jobs.register(&ACL_SYNC))
            });
            reporter.run_blocking(|| acls.synchronize(copied).err());
        }
    }

    fn topics(&self, layout: &CopyLayout, is_wanted: impl Fn(&str) -> bool) -> CopiedTopics {
        let topics = layout.topics().iter().filter(|topic| is_wanted(&topic.source.name));
        CopiedTopics {
            source: Arc::clone(&self.shard.clients.source),
            target: Arc::clone(&self.shard.clients.target),
            topics: topics.cloned().collect(),
        }
    }
}

/// Synchronizes topic configurations.
struct ConfigSync {
    sync: SyncConfigs,
    telemetry: ShardTelemetry,
    /// Each source topic's configuration at the previous poll.
    previous: BTreeMap<String, TopicConfig>,
}

impl ConfigSync {
    /// Replaces the removal of an override by the value that the source topic now inherits, if the
    /// target brokers' default would retain or accept less. The cleanup policy is never removed.
    fn keep_inherited(
        &self,
        copied: &CopiedTopics,
        topic: &CopiedTopic,
        changes: &mut ConfigChanges,
    ) -> Result<(), Fault> {
        if changes.values().all(Option::is_some) {
            return Ok(());
        }

        let CopiedTopics { source, target, .. } = copied;
        let reported = source.settings_of(&[&topic.source.name], REQUEST_TIMEOUT)?.pop();
        let Some(settings) = reported.map(|(_, response)| response).transpose()?.flatten() else {
            let object = format!("source topic {}", topic.source.name);
            return Err(Fault::new(
                FaultKind::SourceBusy,
                object,
                "is unknown to one of the brokers",
            ));
        };
        let defaults = target.default_settings(&[], REQUEST_TIMEOUT)?;

        let mut inherited = inherited_configs(&self.sync, &settings, &defaults);
        for (name, value) in changes.iter_mut().filter(|(_, value)| value.is_none()) {
            *value = inherited.remove(name);
        }
        Ok(())
    }

    /// Copies the source topics' configuration overrides to their target topics. Leaves a target
    /// setting that the source topic does not override unchanged, unless the source had the same
    /// value at the previous poll.
    fn synchronize(&mut self, copied: &CopiedTopics) -> Result<(), Fault> {
        let CopiedTopics { source, target, topics } = copied;
        let source_names: Vec<&str> =
            topics.iter().map(|topic| topic.source.name.as_str()).collect();
        let target_names: Vec<&str> = topics.iter().map(|topic| topic.target.as_str()).collect();
        let desired = source.config_overrides(&source_names, REQUEST_TIMEOUT)?;
        let present = target.config_overrides(&target_names, REQUEST_TIMEOUT)?;
        let delay = Duration::from_millis(self.telemetry.status.report().delay_ms);
        let has_backlog = delay > BACKLOG_DELAY;

        let mut changes = Vec::new();
        let mut observed = BTreeMap::new();
        let mut outcome = Ok(());
        for ((topic, (_, desired)), (_, present)) in topics.iter().zip(desired).zip(present) {
            let name = topic.target.as_str();
            let (desired, present) = match (desired, present) {
                (Ok(Some(desired)), Ok(Some(present))) => (desired, present),
                (Err(fault), _) | (_, Err(fault)) => {
                    outcome = outcome.and(Err(fault));
                    continue;
                }
                // The topic monitors report missing topics.
                _ => continue,
            };

            let desired = synced_configs(desired, &self.sync);
            let previous = self.previous.entry(name.to_owned()).or_default();
            let mut differing = config_changes(&desired, Some(previous), &present);
            if has_backlog {
                defer_compaction(&mut differing, &present);
            }
            let applied =
                present.into_iter().filter(|(key, value)| desired.get(key) == Some(value));
            previous.extend(applied);

            if let Err(fault) = self.keep_inherited(copied, topic, &mut differing) {
                outcome = outcome.and(Err(fault));
                continue;
            }
            if !differing.is_empty() {
                tracing::info!(topic = name, configs = ?differing.keys(), "synchronizing topic configuration");
                changes.push((name, differing));
            }
            observed.insert(name.to_owned(), desired);
        }

        let done = if changes.is_empty() {
            Vec::new()
        } else {
            target.alter_configs(&changes, REQUEST_TIMEOUT)?
        };
        for (name, done) in done {
            if let Err(fault) = done {
                // Keep old values so that a failed removal is retried, and add new keys because
                // some of the changes may have been applied.
                let previous = self.previous.entry(name.clone()).or_default();
                for (key, value) in observed.remove(&name).unwrap_or_default() {
                    previous.entry(key).or_insert(value);
                }
                outcome = outcome.and(Err(fault));
            }
        }

        self.previous.extend(observed);
        outcome
    }
}

/// Warns about target topics whose settings would reject, alter or remove records.
struct SettingsCheck {
    task: Arc<KafkaTask>,
    state: CopyState,
    telemetry: ShardTelemetry,
}

impl SettingsCheck {
    fn run(&self, topics: &CopiedTopics) -> Result<(), Fault> {
        let mut warnings = Vec::new();
        for TopicPair { copied, target_partitions, source, target } in topics.settings()? {
            warnings.extend(setting_warnings(
                &self.task,
                copied,
                target_partitions,
                source,
                target,
            ));
        }
        self.state.update(&self.telemetry, |state| state.setting_warnings = warnings);
        Ok(())
    }
}

/// Copies the ACLs of source topics to their target topics.
struct AclSync {
    /// The task's principal on the target cluster.
    principal: Option<String>,
}

/// The maximum number of ACLs added at once. A prefixed or wildcard ACL expands to one per target
/// topic.
const MAX_NEW_ACLS: usize = 10_000;

impl AclSync {
    fn synchronize(&self, copied: &CopiedTopics) -> Result<(), Fault> {
        let CopiedTopics { source, target, topics } = copied;
        let rules = source.acls(REQUEST_TIMEOUT)?;
        if rules.is_empty() {
            let message = "returned no ACLs: either none exist or the task is not authorized to describe \
                 them";
            return Err(Fault::new(FaultKind::SourceState, "source brokers", message)
                .remedy("grant the task's user Describe on the cluster, or remove syncAcls"));
        }

        let MissingAcls { rules, skipped } =
            missing_acls(topics, &rules, &target.acls(REQUEST_TIMEOUT)?, self.principal.as_deref());
        let object = "ACLs";
        if rules.len() > MAX_NEW_ACLS {
            let message = format!(
                "{} are missing on the target topics, too many to create individually",
                rules.len()
            );
            return Err(Fault::new(FaultKind::TargetState, object, message).remedy(
                "create ACLs that cover all target topics with --resource-pattern-type prefixed",
            ));
        }

        if !rules.is_empty() {
            target.add_acls(&rules, REQUEST_TIMEOUT)?;
            tracing::info!(rules = rules.len(), "copied ACLs to the target topics");
        }

        if !skipped.is_empty() {
            let message = format!(
                "were not copied to {} ({}), because adding the first ACL to a \
                 topic might lock the task out",
                counted(skipped.len(), "target topic"),
                listed(&skipped, ", ")
            );
            return Err(Fault::new(FaultKind::TargetState, object, message)
                .remedy("grant the task's user Write on the target topics, by name or by prefix"));
        }
        Ok(())
    }
}
