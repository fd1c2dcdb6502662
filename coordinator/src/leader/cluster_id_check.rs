//! Fails the precheck if a task that has already run now points to a different Kafka cluster.
//!
//! The data that the task read or delivered is in the previous cluster. Nodes detect the change
//! themselves only with topic IDs or transactionally stored positions; comparing cluster IDs covers
//! the other cases.

use tidewire_coordinator_core::Task;
use tidewire_shared::TaskSpec;
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::status::precheck::{CheckResult, ClusterIds, PrecheckReport};

/// Fails the source or target connection item if the `observed` cluster ID differs from the
/// `recorded` one that the task has run with.
pub(super) fn check(
    report: &mut PrecheckReport,
    task: &Task,
    spec: &TaskSpec,
    recorded: &ClusterIds,
    observed: &ClusterIds,
) {
    if !task.started_before() {
        return;
    }

    let source_changed = ids_differ(recorded.source.as_deref(), observed.source.as_deref());
    // Only an at-least-once task needs the target check. An exactly-once task stores its positions
    // in the target, so its node notices that another cluster does not have them.
    let at_least_once = spec.delivery() == Delivery::AtLeastOnce;
    let target_changed =
        at_least_once && ids_differ(recorded.target.as_deref(), observed.target.as_deref());

    let checks = [
        (
            source_changed,
            "source_connect",
            "source.brokers",
            "the saved offsets refer to different records in that cluster",
        ),
        (
            target_changed,
            "target_connect",
            "target.brokers",
            "previously delivered records are not in that cluster",
        ),
    ];
    for (_, name, key, consequence) in checks.into_iter().filter(|(changed, ..)| *changed) {
        let passed = report
            .items
            .iter_mut()
            .find(|item| item.name == name && item.result != CheckResult::Fail);
        if let Some(item) = passed {
            item.result = CheckResult::Fail;
            item.found = format!("{key} points to a different cluster than the task used before");
            consequence.clone_into(&mut item.message);
            item.remedy =
                format!("correct {key}, or delete and recreate the task to start over").into();
        }
    }
}

/// Returns whether both cluster IDs are known, and differ.
fn ids_differ(recorded: Option<&str>, observed: Option<&str>) -> bool {
    recorded.zip(observed).is_some_and(|(recorded, observed)| recorded != observed)
}
