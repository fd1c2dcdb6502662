//! Notices a topic that is no longer compacted, so that its rows expire, and one that the brokers
//! compact although consumers need all of its records.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_cdc::checks::topic_settings::{
    compactable_topics, compacts_topics, inherited_policy_problem,
};
use tidewire_cdc::stream::snapshot::ReaderEvent;
use tidewire_cdc::tables::table_state::TableEvent;
use tidewire_delivery::new_topic::CLEANUP_POLICY;
use tidewire_kafka::Settings;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::Fault;
use tidewire_shared::status::problem;

use super::{DESCRIBE_TIMEOUT, SourceMonitor};
use crate::cdc::backfill::MergerLink;
use crate::runtime::target::blocking;
use crate::timing::TIMING;

/// A topic's `cleanup.policy`.
pub(crate) struct CleanupPolicy {
    pub(crate) value: String,
    /// Whether the value is the brokers' default, and not set on the topic.
    is_inherited: bool,
}

/// Polls the cleanup policies of the task's topics. Never returns. A topic that cannot be described
/// keeps its last known policy, and the monitor of the target reports the error.
pub(super) async fn watch(monitor: &SourceMonitor, link: &MergerLink) {
    let SourceMonitor { task, objects, topics, .. } = monitor;
    let tables = objects.task_tables();
    let keys = tables
        .iter()
        .filter_map(|table| Some((table.name.clone(), objects.keys().get(&table.oid)?.clone())))
        .collect();
    let compactable = compactable_topics(task, objects.tables(), &keys);

    let mut policies = BTreeMap::new();
    loop {
        match cleanup_policies(monitor.target.clone(), topics.clone()).await {
            Ok(described) => policies.extend(described),
            Err(fault) => {
                tracing::debug!(%fault, "could not read the cleanup policies");
                tokio::time::sleep(TIMING.metadata_sync).await;
                continue;
            }
        }

        let inherited = policies.iter().filter(|(_, policy)| policy.is_inherited);
        let problems: Vec<_> = inherited
            .filter_map(|(topic, policy)| {
                inherited_policy_problem(task, topic, &policy.value, &compactable)
            })
            .collect();
        monitor
            .context
            .meter
            .set_problems("inherited_compaction", problem::topic_problems(&problems));

        if compacts_topics(task) {
            let state = link.view().tables;
            for table in tables.iter().filter(|table| !table.is_outbox) {
                let Some((policy, entry)) =
                    policies.get(&table.topic).zip(state.catalog.get(&table.oid))
                else {
                    continue;
                };

                let is_compacted = policy.value == "compact";
                if entry.is_topic_compacted != is_compacted {
                    let event = TableEvent::TopicDescribed { is_compacted };
                    link.send(ReaderEvent::Table(table.oid, event)).await;
                }
            }
        }

        tokio::time::sleep(TIMING.metadata_sync).await;
    }
}

/// Returns `cleanup.policy` for those of `topics` whose brokers report it.
pub(crate) async fn cleanup_policies(
    settings: Settings,
    topics: BTreeSet<String>,
) -> Result<BTreeMap<String, CleanupPolicy>, Fault> {
    let described = blocking(move || {
        let names: Vec<_> = topics.iter().map(String::as_str).collect();
        KafkaAdmin::new(&settings)?.setting_of(&names, CLEANUP_POLICY, DESCRIBE_TIMEOUT)
    });
    let policies = described.await?.into_iter().filter_map(|(topic, setting)| {
        let setting = setting.ok()???;
        Some((topic, CleanupPolicy { value: setting.value, is_inherited: !setting.is_override }))
    });
    Ok(policies.collect())
}
