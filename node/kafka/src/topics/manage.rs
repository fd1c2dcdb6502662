//! Creates and alters topics.
//!
//! CreateTopics requires Kafka 0.10.1, DeleteRecords and configuration requests 0.11,
//! CreatePartitions 1.0, and IncrementalAlterConfigs 2.3. Before 2.3, a topic's whole configuration
//! is rewritten, which can overwrite a concurrent change.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_delivery::acl_command::AclResource;
use tidewire_shared::{Fault, RetryClass};

use super::batches::{self, TOPICS_PER_REQUEST};
use super::{KafkaAdmin, OffsetSpec, tuning};
use crate::fault::KafkaError;
use crate::ffi::{AdminMode, AlteredTopics, ConfigChanges, NewTopic, TopicConfig};

/// The `num.partitions` that is assumed if the brokers do not reveal theirs. It is high, because
/// that only makes requests smaller.
const ASSUMED_DEFAULT_PARTITIONS: u32 = 500;

/// How often the leader of a new topic is asked whether it has created the topic's log.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the brokers get to show that they still answer, after a request has timed out.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Receives the number of topics that have been created or expanded, and their total: before each
/// request, and repeatedly during a wait for [`KafkaAdmin::mutation_quota`]. An error ends the
/// work.
pub type CreationProgress<'a> = &'a dyn Fn(usize, usize) -> Result<(), Fault>;

/// One result per topic, in request order.
pub type TopicOutcomes<T> = Vec<(String, Result<T, Fault>)>;

/// The requirements of an admin operation, used in error messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requirements {
    acl: &'static str,
    release: &'static str,
    /// The remedy for a policy violation.
    policy: &'static str,
    /// Whether a precheck is only validating the change.
    validating: bool,
}

impl Requirements {
    fn for_change(self, mode: AdminMode) -> Self {
        Self { validating: mode == AdminMode::ValidateOnly, ..self }
    }
}

const CREATE: Requirements = Requirements {
    acl: "Create",
    release: "0.10.1",
    policy: "create the topic manually with settings that the brokers' policy allows",
    validating: false,
};
const PARTITIONS: Requirements = Requirements {
    acl: "Alter",
    release: "1.0",
    policy: "add the partitions manually, within the limits of the brokers' policy",
    validating: false,
};
const CONFIGS: Requirements = Requirements {
    acl: "AlterConfigs",
    release: "0.11",
    policy: "add the setting to syncConfigs.exclude, or change the brokers' policy",
    validating: false,
};
pub(super) const DELETE: Requirements = Requirements {
    acl: "Delete",
    release: "0.11",
    policy: "recreate the topic or let the task append to it, because records cannot be deleted \
         from a compacted topic unless its cleanup.policy includes delete",
    validating: false,
};

impl KafkaAdmin {
    /// Creates topics and waits for the controller to confirm them; other brokers may learn of them
    /// later. The result is `false` for a topic that already exists. A topic whose settings are
    /// rejected is retried without the optional ones. Many topics take several requests, each of
    /// which has the whole `timeout`. Waits for [`Self::mutation_quota`] before each request.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unreachable. Other errors are returned per topic.
    pub fn create(
        &self,
        topics: &[NewTopic],
        timeout: Duration,
    ) -> Result<TopicOutcomes<bool>, Fault> {
        self.create_reducing(&mut topics.to_vec(), &|_, _| Ok(()), timeout)
    }

    /// Like [`Self::create`], but also removes from `topics` the settings that had to be left out,
    /// and reports its `progress`.
    ///
    /// # Errors
    ///
    /// See [`Self::create`].
    pub fn create_reducing(
        &self,
        topics: &mut [NewTopic],
        progress: CreationProgress<'_>,
        timeout: Duration,
    ) -> Result<TopicOutcomes<bool>, Fault> {
        self.create_with_mode(topics, AdminMode::Apply, progress, timeout)
    }

    /// Validates [`Self::create`] without creating anything (Kafka 0.10.2 or later). Once a
    /// request has used up the [quota](Self::mutation_quota), the remaining topics get no result.
    ///
    /// # Errors
    ///
    /// See [`Self::create`].
    pub fn validate_create(
        &self,
        topics: &[NewTopic],
        timeout: Duration,
    ) -> Result<TopicOutcomes<bool>, Fault> {
        self.create_with_mode(
            &mut topics.to_vec(),
            AdminMode::ValidateOnly,
            &|_, _| Ok(()),
            timeout,
        )
    }

    fn create_with_mode(
        &self,
        topics: &mut [NewTopic],
        mode: AdminMode,
        progress: CreationProgress<'_>,
        timeout: Duration,
    ) -> Result<TopicOutcomes<bool>, Fault> {
        let mut outcomes = AlteredTopics::new();
        let total = topics.len();
        let default_partitions = self.default_partitions(topics, timeout);
        let records =
            topics.iter().map(|topic| batches::creation_records(topic, default_partitions));
        for request in batches::requests(records) {
            let plans = &mut topics[request];
            if mode == AdminMode::Apply
                && let Some((last, Ok(()))) = outcomes.last()
            {
                self.wait_for_log(last, timeout);
            }
            self.wait_for_quota(mode, || progress(outcomes.len(), total))?;
            outcomes.extend(self.create_with_fallbacks(plans, mode, timeout)?);
            if self.ends_validation(mode) {
                break;
            }
        }

        let results = outcomes.into_iter().map(|(name, outcome)| {
            let created = match outcome {
                Ok(()) => Ok(true),
                Err(error) if error.code == Code::TopicAlreadyExists => Ok(false),
                Err(error) => Err(self.admin_error(
                    CREATE.for_change(mode),
                    &error,
                    &[name.as_str()],
                    Some(format!("topic {name}")),
                )),
            };
            (name, created)
        });
        Ok(results.collect())
    }

    /// Returns the brokers' `num.partitions`. Asks for it only if it affects how `topics` are
    /// divided into requests.
    fn default_partitions(&self, topics: &[NewTopic], timeout: Duration) -> u32 {
        let records =
            topics.iter().map(|topic| batches::creation_records(topic, ASSUMED_DEFAULT_PARTITIONS));
        if topics.iter().all(|topic| topic.partitions > 0) || batches::requests(records).len() == 1
        {
            return ASSUMED_DEFAULT_PARTITIONS;
        }
        let broker = self.client.any_broker(timeout);
        let value = broker.and_then(|id| self.client.broker_setting(id, "num.partitions", timeout));
        value.and_then(|value| value.parse().ok()).unwrap_or(ASSUMED_DEFAULT_PARTITIONS)
    }

    /// Waits for at most `timeout` until a new topic's first partition has a log. The controller
    /// accepts topics much faster than the brokers create their logs, and a broker that is behind
    /// delays the metadata of all its clients.
    fn wait_for_log(&self, topic: &str, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            let offset = self.offsets(&[(topic, 0)], OffsetSpec::Earliest, timeout);
            match offset.and_then(|mut offsets| offsets.remove(0)) {
                Err(fault) if fault.retry_class() != RetryClass::Permanent => {
                    std::thread::sleep(LEADER_POLL_INTERVAL);
                }
                _ => return,
            }
        }
    }

    /// Creates topics. Retries the rejected topics with each of [`tuning::FALLBACKS`] in turn, and
    /// removes from `plans` the settings that it leaves out.
    fn create_with_fallbacks(
        &self,
        plans: &mut [NewTopic],
        mode: AdminMode,
        timeout: Duration,
    ) -> Result<AlteredTopics, Fault> {
        let deadline = Instant::now() + timeout;
        let mut outcomes = self.request_creation(plans, mode, timeout)?;

        for is_optional in tuning::FALLBACKS {
            let mut retries = Vec::new();
            let mut rejected = Vec::new();
            for (plan, outcome) in plans.iter_mut().zip(&mut outcomes) {
                let (_, result) = &*outcome;
                if !tuning::is_rejected(result) {
                    continue;
                }
                let omitted = plan.configs.remove_optional(is_optional);
                if omitted.is_empty() {
                    continue;
                }
                if mode == AdminMode::Apply {
                    let topic = &plan.name;
                    tracing::warn!(topic, ?omitted, "topic rejected; retrying with fewer settings");
                }
                retries.push(plan.clone());
                rejected.push(outcome);
            }
            if !retries.is_empty() {
                let remaining = deadline.saturating_duration_since(Instant::now());
                let retried = self.request_creation(&retries, mode, remaining)?;
                for (outcome, retried_outcome) in rejected.into_iter().zip(retried) {
                    *outcome = retried_outcome;
                }
            }
        }
        Ok(outcomes)
    }

    fn request_creation(
        &self,
        plans: &[NewTopic],
        mode: AdminMode,
        timeout: Duration,
    ) -> Result<AlteredTopics, Fault> {
        self.mutation_client()?.create_topics(plans, mode, timeout).map_err(|error| {
            let names: Vec<&str> = plans.iter().map(|plan| plan.name.as_str()).collect();
            self.admin_error(CREATE, &error, &names, None)
        })
    }

    /// Like [`Self::create`], but fails with the first per-topic error.
    pub(crate) fn create_all(
        &self,
        topics: &[NewTopic],
        timeout: Duration,
    ) -> Result<Vec<bool>, Fault> {
        self.create(topics, timeout)?.into_iter().map(|(_, outcome)| outcome).collect()
    }

    /// Increases partition counts to the given totals.
    ///
    /// # Errors
    ///
    /// See [`Self::create`].
    pub fn add_partitions(
        &self,
        totals: &[(&str, u32)],
        progress: CreationProgress<'_>,
        timeout: Duration,
    ) -> Result<TopicOutcomes<()>, Fault> {
        self.add_partitions_with_mode(totals, AdminMode::Apply, progress, timeout)
    }

    /// Validates [`Self::add_partitions`], in the way of [`Self::validate_create`].
    ///
    /// # Errors
    ///
    /// See [`Self::create`].
    pub fn validate_add_partitions(
        &self,
        totals: &[(&str, u32)],
        timeout: Duration,
    ) -> Result<TopicOutcomes<()>, Fault> {
        self.add_partitions_with_mode(totals, AdminMode::ValidateOnly, &|_, _| Ok(()), timeout)
    }

    fn add_partitions_with_mode(
        &self,
        totals: &[(&str, u32)],
        mode: AdminMode,
        progress: CreationProgress<'_>,
        timeout: Duration,
    ) -> Result<TopicOutcomes<()>, Fault> {
        let mut outcomes = AlteredTopics::new();
        // A topic gains fewer partitions than its total, and each takes one metadata record.
        for request in batches::requests(totals.iter().map(|(_, total)| *total as usize)) {
            self.wait_for_quota(mode, || progress(outcomes.len(), totals.len()))?;
            let totals = &totals[request];
            let result = self.mutation_client()?.create_partitions(totals, mode, timeout);
            let names = topic_names(totals);
            outcomes.extend(
                result.map_err(|error| self.admin_error(PARTITIONS, &error, &names, None))?,
            );
            if self.ends_validation(mode) {
                break;
            }
        }
        Ok(self.to_outcomes(PARTITIONS.for_change(mode), outcomes))
    }

    /// Alters individual settings; `None` restores the broker default. If a topic's changes are
    /// rejected, its result reports the error and the changes are retried without the storage
    /// tuning settings.
    ///
    /// # Errors
    ///
    /// See [`Self::create`].
    pub fn alter_configs(
        &self,
        changes: &[(&str, ConfigChanges)],
        timeout: Duration,
    ) -> Result<TopicOutcomes<()>, Fault> {
        let changes: Vec<(&str, &ConfigChanges)> =
            changes.iter().map(|(name, changes)| (*name, changes)).collect();
        let outcomes = self.alter(&changes, timeout)?;
        let mut retries = Vec::new();
        for ((name, all), (_, outcome)) in changes.iter().zip(&outcomes) {
            let mut required = (*all).clone();
            required.retain(|key, _| !tuning::is_tuning(key));
            // A retry is useful only if it omits some of the changes, but not all.
            let is_partial = !required.is_empty() && required.len() < all.len();
            if tuning::is_rejected(outcome) && is_partial {
                retries.push((*name, required));
            }
        }
        let retries: Vec<_> = retries.iter().map(|(name, changes)| (*name, changes)).collect();
        let retried = self.alter(&retries, timeout)?;
        // If the retry has failed too, report its error: a rejected required setting matters more
        // than a rejected tuning setting.
        let mut failed: BTreeMap<_, _> =
            retried.into_iter().filter(|(_, outcome)| outcome.is_err()).collect();
        let outcomes = outcomes.into_iter().map(|(name, first_outcome)| {
            let outcome = failed.remove(&name).unwrap_or(first_outcome);
            (name, outcome)
        });
        Ok(self.to_outcomes(CONFIGS, outcomes.collect()))
    }

    fn alter(
        &self,
        changes: &[(&str, &ConfigChanges)],
        timeout: Duration,
    ) -> Result<AlteredTopics, Fault> {
        in_chunks(changes, |changes| match self.client.alter_configs(changes, timeout) {
            Err(error) if error.code == Code::UnsupportedFeature => self.rewrite(changes, timeout),
            result => result
                .map_err(|error| self.admin_error(CONFIGS, &error, &topic_names(changes), None)),
        })
    }

    /// Emulates IncrementalAlterConfigs by reading and replacing each topic's whole configuration.
    fn rewrite(
        &self,
        changes: &[(&str, &ConfigChanges)],
        timeout: Duration,
    ) -> Result<AlteredTopics, Fault> {
        let names: Vec<&str> = changes.iter().map(|(name, _)| *name).collect();
        let before = self.config_overrides(&names, timeout)?;
        let mut configs: Vec<(&str, TopicConfig)> = Vec::new();
        for ((name, changes), (_, before)) in changes.iter().zip(before) {
            // Fail if the topic is unknown. With a broker's stale metadata, this would otherwise
            // erase the other overrides.
            let mut config = before?.ok_or_else(|| {
                crate::fault::metadata_not_propagated(self.settings.side(), format!("topic {name}"))
            })?;
            for (key, value) in *changes {
                match value {
                    Some(value) => config.insert(key.clone(), value.clone()),
                    None => config.remove(key),
                };
            }
            configs.push((name, config));
        }
        let configs: Vec<(&str, &TopicConfig)> =
            configs.iter().map(|(name, config)| (*name, config)).collect();
        self.client
            .replace_configs(&configs, timeout)
            .map_err(|error| self.admin_error(CONFIGS, &error, &names, None))
    }

    fn to_outcomes(
        &self,
        requirements: Requirements,
        outcomes: AlteredTopics,
    ) -> TopicOutcomes<()> {
        let results = outcomes.into_iter().map(|(name, outcome)| {
            let object = Some(format!("topic {name}"));
            let outcome = outcome
                .map_err(|error| self.admin_error(requirements, &error, &[name.as_str()], object));
            (name, outcome)
        });
        results.collect()
    }

    /// Converts an admin error about `topics`, and adds a remedy. `object` is the error's object,
    /// unless the whole request failed.
    pub(super) fn admin_error(
        &self,
        requirements: Requirements,
        error: &KafkaError,
        topics: &[&str],
        object: Option<String>,
    ) -> Fault {
        let side = self.settings.side();
        let whole_request = object.is_none();
        let object = &object.unwrap_or_else(|| format!("brokers {}", self.settings.brokers()));
        let Requirements { acl, release, policy, validating } = requirements;

        let fault = error.fault_at(side, object);
        match error.code {
            Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => fault.remedy(
                self.settings
                    .grant_on(&[acl], AclResource::Topic, topics)
                    .or("make the change manually"),
            ),
            // A precheck would report the usual kind, `TargetDenied`, as a missing ACL.
            Code::PolicyViolation if validating => {
                Fault { kind: side.state(), ..fault }.remedy(policy)
            }
            Code::PolicyViolation => fault.remedy(policy),
            Code::UnsupportedFeature | Code::UnsupportedVersion => Fault::new(
                side.state(),
                object,
                format!("brokers before {release} do not support this operation"),
            )
            .remedy("make the change manually, with the tools of the brokers' release"),
            Code::InvalidReplicationFactor => {
                fault.remedy("use a replication factor no greater than the number of brokers")
            }
            Code::InvalidPartitions => {
                fault.remedy("a topic's partition count can only be increased")
            }
            Code::OperationTimedOut | Code::RequestTimedOut
                if whole_request && self.client.cluster(PROBE_TIMEOUT).is_ok() =>
            {
                Fault::new(side.busy(), object, "are reachable, but did not make a change in time")
                    .remedy("if this repeats, check the load and the log of the active controller")
            }
            _ if whole_request => self.fault(error),
            _ => fault,
        }
    }
}

fn topic_names<'a, T>(request: &[(&'a str, T)]) -> Vec<&'a str> {
    request.iter().map(|(name, _)| *name).collect()
}

/// Sends one request per chunk of `list`.
fn in_chunks<T, A>(
    list: &[T],
    request: impl Fn(&[T]) -> Result<Vec<A>, Fault>,
) -> Result<Vec<A>, Fault> {
    let mut results = Vec::with_capacity(list.len());
    for chunk in list.chunks(TOPICS_PER_REQUEST) {
        results.extend(request(chunk)?);
    }
    Ok(results)
}
