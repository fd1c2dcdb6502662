//! A task that ran, and whose document leads to another Kafka cluster by now: what it has delivered, or read, is in
//! the one before. Where brokers have topic ids, or transactions keep positions, nodes see that themselves; the ids
//! of clusters tell it of all.

use tidewire_coordinator_core::Task;
use tidewire_shared::TaskSpec;
use tidewire_shared::precheck::{CheckItem, CheckResult, ClusterIds, PrecheckReport};
use tidewire_shared::spec::Delivery;

/// Has the report on a document fail at each end that is another cluster than `known`, where the task has run
/// between these.
pub(super) fn weigh(
    report: &mut PrecheckReport,
    (task, wanted): (&Task, &TaskSpec),
    known: &ClusterIds,
    seen: &ClusterIds,
) {
    if !task.started_before() {
        return;
    }
    let is_another = |known: &Option<String>, seen: &Option<String>| {
        known.as_ref().zip(seen.as_ref()).is_some_and(|(known, seen)| known != seen)
    };
    let copies_from = is_another(&known.source, &seen.source);
    // Positions that stand in the target are missing in another one, and looked for there.
    let at_least_once = wanted.delivery() == Delivery::AtLeastOnce;
    let writes_to = at_least_once && is_another(&known.target, &seen.target);
    let ends = [
        (copies_from, "source_connect", "source.brokers", "offsets there mean other records"),
        (writes_to, "target_connect", "target.brokers", "what was delivered before is not there"),
    ];
    for (_, name, key, means) in ends.into_iter().filter(|(moved, ..)| *moved) {
        let passed = |item: &&mut CheckItem| item.name == name && item.result != CheckResult::Fail;
        if let Some(item) = report.items.iter_mut().find(passed) {
            item.result = CheckResult::Fail;
            item.found = format!("{key} lead to another cluster than the task ran with");
            means.clone_into(&mut item.message);
            item.remedy = format!(
                "correct {key}; or delete the task and create it again, by which it begins anew"
            );
        }
    }
}
