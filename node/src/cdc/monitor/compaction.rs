//! Notices a topic that is no longer compacted, so that its rows expire, and one that the brokers
//! compact although consumers need all of its records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::stream::table_set::TableSet;
use tidewire_cdc::stream::tracker::{TrackerMessage, TrackerView};
use tidewire_cdc::tables::table_state::TableEvent;
use tidewire_cdc::topic_settings::{compacts_topics, inherited_policy_problem};
use tidewire_delivery::new_topic::CLEANUP_POLICY;
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::Fault;
use tidewire_shared::status::job::JobName;
use tidewire_shared::status::problem;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::{DESCRIBE_TIMEOUT, SourceMonitor};
use crate::cdc::snapshot::TrackerLink;
use crate::runtime::blocking::blocking;
use crate::runtime::exit::PartResult;
use crate::runtime::jobs::PeriodicJob;
use crate::runtime::periodic::PeriodicPart;
use crate::target::monitor::CONFIGS_PER_ROUND;
use crate::timing::TIMING;

/// The shortest pause between two rounds.
const MIN_PAUSE: Duration = Duration::from_secs(2);

/// A topic's `cleanup.policy`.
pub(crate) struct CleanupPolicy {
    pub(crate) value: String,
    /// Whether the value is the brokers' default, and not set on the topic.
    is_inherited: bool,
}

/// Polls the cleanup policies of the task's topics. A topic that cannot be described keeps its last
/// known policy.
pub(super) struct PolicyMonitor {
    monitor: Arc<SourceMonitor>,
    link: TrackerLink,
    policies: BTreeMap<String, CleanupPolicy>,
    /// The number of the task's topics that have been described at least once.
    described_count: usize,
    /// When the next few topics are described again, and the index of the first of them.
    repeat_at: Instant,
    next_topic: usize,
    /// A topic that the last round could not describe. The next round includes it, so that a
    /// lasting error becomes a problem.
    failed_topic: Option<String>,
    /// Passes changed policies to the decode stage, which may be busy for a long time.
    sending: Option<AbortOnDropHandle<()>>,
}

impl PolicyMonitor {
    pub(super) fn new(monitor: &Arc<SourceMonitor>, link: TrackerLink) -> Self {
        Self {
            monitor: Arc::clone(monitor),
            link,
            policies: BTreeMap::new(),
            described_count: 0,
            repeat_at: Instant::now(),
            next_topic: 0,
            failed_topic: None,
            sending: None,
        }
    }

    fn report_inherited_policies(&self, set: &TableSet) {
        let SourceMonitor { task, context, .. } = &*self.monitor;
        let inherited = self.policies.iter().filter(|(_, policy)| policy.is_inherited);
        let problems: Vec<_> = inherited
            .filter_map(|(topic, policy)| {
                inherited_policy_problem(task, topic, &policy.value, &set.compactable)
            })
            .collect();
        context.telemetry.set_problems("inherited_compaction", problem::topic_problems(&problems));
    }

    /// Tells the decode stage of each table whose topic has become compacted, or no longer is.
    /// The next round repeats what is not sent now.
    fn send_changed_policies(&mut self) {
        if self.sending.as_ref().is_some_and(|sending| !sending.is_finished()) {
            return;
        }

        let mut events = Vec::new();
        let TrackerView { tables: state, in_force, .. } = self.link.view();
        for table in in_force.set.tables.iter().filter(|table| !table.is_outbox) {
            let Some((policy, entry)) =
                self.policies.get(&table.topic).zip(state.catalog.get(&table.oid))
            else {
                continue;
            };

            let is_compacted = policy.value == "compact";
            if entry.is_topic_compacted != is_compacted {
                let event = TableEvent::TopicDescribed { is_compacted };
                events.push((table.oid, event));
            }
        }

        if !events.is_empty() {
            self.sending = Some(self.link.send_in_background(vec![TrackerMessage::Tables(events)]));
        }
    }
}

impl PeriodicPart for PolicyMonitor {
    const JOB: &'static PeriodicJob = &PeriodicJob::new(
        JobName::CleanupPolicies,
        "a change of a cleanup policy would go unnoticed",
    );

    async fn pause(&mut self) {
        let described_count = self.described_count;
        let new_topics =
            self.link.wait_until(|view| view.in_force.set.topics.len() > described_count);
        let new_topics = async { tokio::join!(new_topics, sleep(MIN_PAUSE)) };
        drop(timeout_at(self.repeat_at, new_topics).await);
    }

    async fn round(&mut self) -> PartResult {
        let SourceMonitor { task, target, .. } = &*self.monitor;
        let set = self.link.view().in_force.set;
        let topics = set.rules.topics();
        let (earlier, new) = topics.split_at(self.described_count);
        let mut due: BTreeSet<_> = new.iter().chain(&self.failed_topic).cloned().collect();
        let mut next_topic = self.next_topic;
        if self.repeat_at <= Instant::now() {
            self.repeat_at = Instant::now() + TIMING.metadata_sync;
            due.extend(earlier.iter().skip(next_topic).take(CONFIGS_PER_ROUND).cloned());
            next_topic += CONFIGS_PER_ROUND;
        }

        let described = cleanup_policies(target.clone(), due).await?;
        self.described_count = topics.len();
        self.next_topic = if next_topic < earlier.len() { next_topic } else { 0 };
        self.policies.extend(described.policies);
        self.report_inherited_policies(&set);
        if compacts_topics(task) {
            self.send_changed_policies();
        }
        let (topic, fault) = described.first_fault.unzip();
        self.failed_topic = topic;
        fault.map_or(Ok(None), Err)
    }
}

/// The cleanup policies of some topics.
#[derive(Default)]
pub(crate) struct DescribedPolicies {
    pub(crate) policies: BTreeMap<String, CleanupPolicy>,
    /// The first topic that could not be described, and its error.
    first_fault: Option<(String, Fault)>,
}

/// Returns `cleanup.policy` for those of `topics` whose brokers report it.
pub(crate) async fn cleanup_policies(
    settings: KafkaSettings,
    topics: BTreeSet<String>,
) -> Result<DescribedPolicies, Fault> {
    let answers = blocking(move || {
        let names: Vec<_> = topics.iter().map(String::as_str).collect();
        KafkaAdmin::new(&settings)?.setting_of(&names, CLEANUP_POLICY, DESCRIBE_TIMEOUT)
    });

    let mut described = DescribedPolicies::default();
    for (topic, answer) in answers.await? {
        match answer.map(Option::flatten) {
            Ok(Some(setting)) => {
                let policy =
                    CleanupPolicy { value: setting.value, is_inherited: !setting.is_override };
                described.policies.insert(topic, policy);
            }
            Ok(None) => {}
            Err(fault) => described.first_fault = described.first_fault.or(Some((topic, fault))),
        }
    }
    Ok(described)
}
