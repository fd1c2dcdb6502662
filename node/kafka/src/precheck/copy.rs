//! Gathers precheck facts about the source and target of a copy task. Requests are batched, so a
//! thousand topics need about as many requests as a single topic.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Instant;

use tidewire_copy::facts::{
    AclFacts, CopyPrecheck, CopyTopicFacts, EndpointFacts, GroupSyncFacts, TopicSettings,
};
use tidewire_copy::{
    Acl, CopiedTopic, PartitionFacts, SourceTopic, new_topic_configs, replication_factor,
    selected_topics,
};
use tidewire_delivery::facts::{ClusterFacts, KafkaRelease, TopicFacts};
use tidewire_shared::documents::spec::{Delivery, KafkaStart, KafkaTask, NamePattern};
use tidewire_shared::{Fault, FaultKind, TopicId};

use super::{TIMEOUT, describe_cluster, remaining, transactions};
use crate::config::{IsolationLevel, KafkaSettings};
use crate::ffi::{ClientKind, DescribedTopic};
use crate::limits::SourceLimits;
use crate::positions;
use crate::topics::{KafkaAdmin, NewTopic, OffsetSpec, TopicResults, count};

/// Maximum number of topics sampled to distinguish clusters with the same ID, and of groups whose
/// ACLs are checked.
const SAMPLE_SIZE: usize = 20;

/// Inspects the source and target within `TIMEOUT`. Each fact that cannot be read holds its
/// error, which may come from invalid settings.
#[must_use]
pub fn inspect(
    source: Result<KafkaSettings, Fault>,
    target: Result<KafkaSettings, Fault>,
    task: &KafkaTask,
) -> CopyPrecheck {
    let deadline = Instant::now() + TIMEOUT;
    let (source, mut target) = thread::scope(|scope| {
        let source = scope.spawn(|| Source::inspect(source, task, deadline));
        let target = Target::connect(target, task, deadline);
        (source.join().unwrap_or_else(|_| Source::unavailable(&panicked())), target)
    });

    // An invalid topic expression selects nothing here. `check_copy` reports it.
    let copies = selected_topics(&task.topics, source.listed.as_deref().unwrap_or_default())
        .unwrap_or_default();
    let topics = target.topics(&copies, deadline);
    let creates_topics = copies.iter().any(|copied| topics.is_missing(&copied.target));
    let defaults =
        if creates_topics { target.defaults(&copies, deadline) } else { TopicSettings::new() };
    target.validate_changes(&copies, &topics, &source.facts, &defaults, task, deadline);

    let same_name_topics = target.same_name_topics(&copies, &source.facts, deadline);
    let acls =
        task.sync_acls.then(|| AclFacts { source: source.acls, target: target.acls(deadline) });
    let groups = (!task.sync_groups.is_off()).then(|| {
        let hidden = target.hidden_groups(&source.groups, task, deadline);
        GroupSyncFacts { listed: source.groups, hidden }
    });

    CopyPrecheck {
        acls,
        groups,
        same_name_topics,
        source: source.facts,
        listed: source.listed,
        target: EndpointFacts { cluster: target.cluster, ..topics },
        defaults,
        mutation_quota: target.client.as_ref().and_then(KafkaAdmin::mutation_quota),
        creatable: target.creatable,
        expandable: target.expandable,
        transactions: target.transactions,
        positions_topic: target.positions_topic,
    }
}

fn panicked() -> Fault {
    Fault::new(FaultKind::Internal, "precheck", "the thread inspecting the source panicked")
}

/// Facts about the source cluster.
struct Source {
    facts: EndpointFacts,
    listed: Result<Vec<SourceTopic>, Fault>,
    /// The source's ACLs, which are fetched only if the task synchronizes ACLs.
    acls: Result<Vec<Acl>, Fault>,
    groups: Result<Vec<String>, Fault>,
}

impl Source {
    fn unavailable(fault: &Fault) -> Self {
        let facts = EndpointFacts { cluster: Err(fault.clone()), ..empty_facts() };
        let error = fault.clone();
        Self { facts, listed: Err(error.clone()), acls: Err(error.clone()), groups: Err(error) }
    }

    fn inspect(
        settings: Result<KafkaSettings, Fault>,
        task: &KafkaTask,
        deadline: Instant,
    ) -> Self {
        let inspected = settings.and_then(|settings| {
            // Create a consumer so that invalid consumer properties fail the precheck instead of
            // the task.
            settings
                .client(ClientKind::Consumer, &settings.source_reader(&SourceLimits::default()))?;
            let topics = KafkaAdmin::new(&settings)?;
            let cluster = describe_cluster(&settings, &topics)?;
            Ok((topics, cluster))
        });
        let (topics, cluster) = match inspected {
            Ok(inspected) => inspected,
            Err(fault) => return Self::unavailable(&fault),
        };
        let listed =
            topics.list(remaining(deadline)).and_then(|listed| listed.with_all_of(&task.topics));
        let names = topics_to_inspect(task, listed.as_deref().unwrap_or_default());
        let timestamp_ms = match task.start {
            KafkaStart::Timestamp(ms) => Some(ms),
            KafkaStart::Earliest | KafkaStart::Latest | KafkaStart::Offsets(_) => None,
        };
        let facts =
            inspect_topics(&topics, &names, IsolationLevel::Committed, timestamp_ms, deadline);
        let acls = if task.sync_acls { topics.acls(remaining(deadline)) } else { Ok(Vec::new()) };
        let groups = if task.sync_groups.is_off() {
            Ok(Vec::new())
        } else {
            topics.groups(remaining(deadline))
        };
        Self { facts: EndpointFacts { cluster: Ok(cluster), ..facts }, listed, acls, groups }
    }
}

/// Returns the selected topics, plus explicitly named topics that the source does not list.
fn topics_to_inspect(task: &KafkaTask, listed: &[SourceTopic]) -> BTreeSet<String> {
    // An invalid topic expression selects nothing here. `check_copy` reports it.
    let selected = selected_topics(&task.topics, listed).unwrap_or_default();
    let mut names: BTreeSet<String> =
        selected.into_iter().map(|copied| copied.source.name).collect();
    let named = task.topics.iter().flat_map(|rule| {
        rule.topics.iter().filter_map(move |pattern| match pattern {
            NamePattern::Exact(name) => {
                let is_excluded =
                    rule.exclude.iter().any(|exclusion| exclusion.matches(name) == Ok(true));
                (!is_excluded).then_some(name)
            }
            NamePattern::Glob(_) | NamePattern::Regex(_) => None,
        })
    });
    names.extend(named.cloned());
    names
}

/// Facts about the target cluster.
struct Target {
    client: Option<KafkaAdmin>,
    cluster: Result<ClusterFacts, Fault>,
    transactions: Result<(), Fault>,
    positions_topic: Result<Option<TopicFacts>, Fault>,
    creatable: Vec<(String, Result<(), Fault>)>,
    expandable: Vec<(String, Result<(), Fault>)>,
}

impl Target {
    /// Connects and gathers the facts that do not depend on the source topics.
    fn connect(
        settings: Result<KafkaSettings, Fault>,
        task: &KafkaTask,
        deadline: Instant,
    ) -> Self {
        let mut target = Self {
            client: None,
            cluster: Ok(ClusterFacts::default()),
            transactions: Ok(()),
            positions_topic: Ok(None),
            creatable: Vec::new(),
            expandable: Vec::new(),
        };
        let inspected = settings.and_then(|settings| {
            let topics = KafkaAdmin::new(&settings)?;
            target.cluster = Ok(describe_cluster(&settings, &topics)?);
            Ok((settings, topics))
        });
        match inspected {
            Err(fault) => target.cluster = Err(fault),
            Ok((settings, topics)) => {
                if task.delivery == Delivery::ExactlyOnce {
                    target.positions_topic = positions::probe(&topics, remaining(deadline));
                    target.transactions = transactions(&settings, remaining(deadline));
                }
                target.client = Some(topics);
            }
        }
        target
    }

    /// Inspects the target topics.
    fn topics(&self, copies: &[CopiedTopic], deadline: Instant) -> EndpointFacts {
        let names = copies.iter().map(|copied| copied.target.clone()).collect();
        match &self.client {
            None => empty_facts(),
            Some(topics) => {
                inspect_topics(topics, &names, IsolationLevel::Uncommitted, None, deadline)
            }
        }
    }

    /// Infers the brokers' default topic settings from a sample of topics that are likely to exist.
    fn defaults(&self, copies: &[CopiedTopic], deadline: Instant) -> TopicSettings {
        let Some(topics) = &self.client else { return TopicSettings::new() };
        let copies = copies.iter().take(SAMPLE_SIZE).map(|copied| copied.target.as_str());
        // An error is ignored here, because the task reads the defaults again before it creates a
        // topic.
        topics
            .default_settings(&copies.collect::<Vec<_>>(), remaining(deadline))
            .unwrap_or_default()
    }

    fn acls(&self, deadline: Instant) -> Result<Vec<Acl>, Fault> {
        self.client.as_ref().map_or(Ok(Vec::new()), |topics| topics.acls(remaining(deadline)))
    }

    /// Samples the selected consumer groups and returns those that the user cannot describe on the
    /// target.
    fn hidden_groups(
        &self,
        listed: &Result<Vec<String>, Fault>,
        task: &KafkaTask,
        deadline: Instant,
    ) -> Result<Vec<String>, Fault> {
        // `target_connect` reports a target without a client.
        let Some(topics) = &self.client else { return Ok(Vec::new()) };
        let selected = listed.iter().flatten().filter(|group| task.sync_groups.selects(group));
        let mut hidden = Vec::new();
        for group in selected.take(SAMPLE_SIZE) {
            match topics.group_offsets(group, remaining(deadline)) {
                Ok(_) => {}
                Err(fault) if fault.kind == FaultKind::TargetDenied => hidden.push(group.clone()),
                Err(fault) => return Err(fault),
            }
        }
        Ok(hidden)
    }

    /// If both clusters have the same ID, looks up source topic names on the target, so that topic
    /// IDs can distinguish the clusters.
    fn same_name_topics(
        &self,
        copies: &[CopiedTopic],
        source: &EndpointFacts,
        deadline: Instant,
    ) -> Vec<(String, Option<TopicId>)> {
        let (Some(topics), Some(found)) = (&self.client, cluster_id(&source.cluster)) else {
            return Vec::new();
        };
        if cluster_id(&self.cluster) != Some(found) {
            return Vec::new();
        }
        let names = copies.iter().take(SAMPLE_SIZE).map(|copied| copied.source.name.as_str());
        let results = topics.descriptions(&names.collect::<Vec<_>>(), remaining(deadline));
        let results = results.unwrap_or_default().into_iter();
        results
            .filter_map(|(name, result)| Some((name, result.ok()?.map(|topic| topic.id))))
            .collect()
    }

    /// Sends validate-only requests to create the missing target topics and partitions.
    fn validate_changes(
        &mut self,
        copies: &[CopiedTopic],
        inspected: &EndpointFacts,
        source: &EndpointFacts,
        defaults: &TopicSettings,
        task: &KafkaTask,
        deadline: Instant,
    ) {
        let Some(topics) = &self.client else { return };

        let brokers = self.cluster.as_ref().map_or(0, |cluster| count(cluster.addresses.len()));
        let plans: Vec<NewTopic> = copies
            .iter()
            .filter(|copied| inspected.is_missing(&copied.target))
            .map(|copied| {
                planned_topic(copied, source.topic(&copied.source.name), brokers, defaults, task)
            })
            .collect();
        let names = plans.iter().map(|plan| plan.name.clone());
        self.creatable = match topics.validate_create(&plans, remaining(deadline)) {
            Ok(results) => {
                results.into_iter().map(|(name, result)| (name, result.map(drop))).collect()
            }
            Err(fault) => names.map(|name| (name, Err(fault.clone()))).collect(),
        };

        let too_few_partitions: Vec<(&str, u32)> = copies
            .iter()
            .filter(|copied| {
                let copy = inspected.topic(&copied.target);
                copy.is_some_and(|copy| copy.partitions() < copied.source.partitions)
            })
            .map(|copied| (copied.target.as_str(), copied.source.partitions))
            .collect();
        self.expandable =
            match topics.validate_add_partitions(&too_few_partitions, remaining(deadline)) {
                Ok(results) => results,
                Err(fault) => too_few_partitions
                    .iter()
                    .map(|(name, _)| ((*name).to_owned(), Err(fault.clone())))
                    .collect(),
            };
    }
}

fn cluster_id(cluster: &Result<ClusterFacts, Fault>) -> Option<&str> {
    cluster.as_ref().ok()?.id.as_deref()
}

/// Returns the target topic that the task would create at startup.
fn planned_topic(
    copied: &CopiedTopic,
    original: Option<&CopyTopicFacts>,
    brokers: u32,
    defaults: &TopicSettings,
    task: &KafkaTask,
) -> NewTopic {
    let settings = original.and_then(|original| original.settings.as_ref().ok());
    NewTopic {
        name: copied.target.clone(),
        partitions: copied.source.partitions,
        replicas: Some(replication_factor(task, &copied.source, brokers)),
        configs: new_topic_configs(task, settings.unwrap_or(&TopicSettings::new()), defaults),
    }
}

/// Returns empty facts for a cluster whose topics were not inspected.
fn empty_facts() -> EndpointFacts {
    EndpointFacts { cluster: Ok(ClusterFacts::default()), topics: BTreeMap::new(), release: None }
}

/// Fetches the metadata, authorized operations, settings and partition offsets of the named topics.
fn inspect_topics(
    topics: &KafkaAdmin,
    names: &BTreeSet<String>,
    isolation: IsolationLevel,
    timestamp_ms: Option<i64>,
    deadline: Instant,
) -> EndpointFacts {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let inspected = topics.descriptions(&names, remaining(deadline)).and_then(|described| {
        let settings = topics.settings_of(&names, remaining(deadline))?;
        Ok((described, settings))
    });
    let (described, settings) = match inspected {
        Ok(inspected) => inspected,
        Err(fault) => {
            let unavailable = names.iter().map(|&name| (name.to_owned(), Err(fault.clone())));
            return EndpointFacts { topics: unavailable.collect(), ..empty_facts() };
        }
    };

    // Empty settings identify brokers without DescribeConfigs; newer brokers return settings or an
    // unknown-topic error.
    let configs_unsupported =
        settings.iter().any(|(_, result)| matches!(result, Ok(Some(found)) if found.is_empty()));
    let release = topics.release().or_else(|| configs_unsupported.then_some(KafkaRelease::V0_10));

    let mut ends = partition_offsets(topics, &described, isolation, timestamp_ms, deadline);
    let mut settings: BTreeMap<String, _> = settings.into_iter().collect();
    let inspected = described.into_iter().map(|(name, result)| {
        let inspected = result.map(|topic| {
            let settings = settings.remove(&name).unwrap_or(Ok(None));
            // A topic deleted between the two requests is reported without settings.
            topic
                .map(|topic| topic_facts(topic, settings.map(Option::unwrap_or_default), &mut ends))
        });
        (name, inspected)
    });
    EndpointFacts { topics: inspected.collect(), release, ..empty_facts() }
}

/// Partition offsets, ordered by topic and partition number. [`topic_facts`] consumes them one
/// topic at a time.
struct ListedOffsets {
    ends: std::vec::IntoIter<Result<PartitionFacts, Fault>>,
    at_timestamp: Option<std::vec::IntoIter<Option<i64>>>,
}

/// Lists the start and end offsets of all partitions of the described topics, and their offsets at
/// `timestamp_ms` if that is given.
fn partition_offsets(
    topics: &KafkaAdmin,
    described: &TopicResults<DescribedTopic>,
    isolation: IsolationLevel,
    timestamp_ms: Option<i64>,
    deadline: Instant,
) -> ListedOffsets {
    let found = described.iter().filter_map(|(_, result)| result.as_ref().ok()?.as_ref());
    let partitions: Vec<(&str, u32)> = found
        .flat_map(|topic| (0..count(topic.partitions)).map(|number| (topic.name.as_str(), number)))
        .collect();

    let list_offsets =
        |at| per_partition(topics.offsets(&partitions, at, remaining(deadline)), partitions.len());
    let low = list_offsets(OffsetSpec::Earliest);
    let end = list_offsets(OffsetSpec::Latest(isolation));
    let facts = low.into_iter().zip(end).map(|(low, end)| {
        let low = low?;
        let end = end?;
        Ok(PartitionFacts { low, end, high: end })
    });
    let mut ends: Vec<_> = facts.collect();

    let at_timestamp = timestamp_ms.map(|ms| {
        let times: Vec<_> = partitions.iter().map(|&(topic, number)| (topic, number, ms)).collect();
        let results = topics.offsets_for_times(&times, remaining(deadline));
        let mut offsets = Vec::new();
        for (result, facts) in per_partition(results, times.len()).into_iter().zip(&mut ends) {
            match result {
                Ok(offset) => offsets.push(offset),
                // Report a failed lookup in place of the partition's other offsets.
                Err(fault) => {
                    *facts = Err(fault);
                    offsets.push(None);
                }
            }
        }
        offsets.into_iter()
    });
    ListedOffsets { ends: ends.into_iter(), at_timestamp }
}

/// Gives each partition the error of a request that failed as a whole.
fn per_partition<T: Clone>(
    results: Result<Vec<Result<T, Fault>>, Fault>,
    partitions: usize,
) -> Vec<Result<T, Fault>> {
    results.unwrap_or_else(|fault| vec![Err(fault); partitions])
}

/// Builds the facts of a topic, and takes the offsets of its partitions from the front of `ends`.
/// The topics must come in the order in which [`partition_offsets`] has listed them.
fn topic_facts(
    topic: DescribedTopic,
    settings: Result<TopicSettings, Fault>,
    ends: &mut ListedOffsets,
) -> CopyTopicFacts {
    let partitions = topic.partitions;
    let at_timestamp = ends.at_timestamp.as_mut().into_iter();
    CopyTopicFacts {
        id: topic.id,
        replicas: count(topic.replicas_of_first),
        health: topic.health(),
        operations: (!topic.operations.is_empty()).then_some(topic.operations),
        settings,
        offsets: ends.ends.by_ref().take(partitions).collect(),
        at_timestamp: at_timestamp.flat_map(|offsets| offsets.by_ref().take(partitions)).collect(),
    }
}
