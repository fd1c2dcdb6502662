//! Refuses a task that is larger than the largest that Tidewire is tested with.

use tidewire_shared::documents::spec::Delivery;

use super::PrecheckFinding;

/// The most tables in a PostgreSQL task, and the most partitions in a copy.
pub const MAX_OBJECTS: usize = 50_000;
/// The number above which the checkpoints of an at_least_once task burden the coordinators. Each
/// has about 75 bytes for every object, and enters the Raft log.
const MAX_CHECKPOINTED_OBJECTS: usize = 2_000;

/// Checks the number of a task's `objects`, which are tables or partitions. Returns `None` if it is
/// within the limits.
#[must_use]
pub fn check(count: usize, objects: &str, delivery: Delivery) -> Option<PrecheckFinding> {
    let found = format!("{count} {objects}");
    if count > MAX_OBJECTS {
        let reason = format!("a task supports at most {MAX_OBJECTS} {objects}");
        let remedy = "divide the selection among several tasks";
        return Some(PrecheckFinding::fail(found, reason, remedy).overridable());
    }
    (delivery == Delivery::AtLeastOnce && count > MAX_CHECKPOINTED_OBJECTS).then(|| {
        let reason = format!(
            "an at_least_once task stores the positions of all its {objects} at the coordinators \
             every second"
        );
        PrecheckFinding::warn(
            found,
            reason,
            "use delivery: exactly_once, which stores only what has changed",
        )
    })
}

#[cfg(test)]
mod tests {
    use tidewire_shared::status::precheck::CheckResult;

    use super::*;

    fn result(count: usize, delivery: Delivery) -> Option<CheckResult> {
        check(count, "tables", delivery).map(|finding| finding.result)
    }

    #[test]
    fn refuses_only_a_task_above_the_limit() {
        assert_eq!(result(MAX_OBJECTS, Delivery::ExactlyOnce), None);
        assert_eq!(result(MAX_OBJECTS + 1, Delivery::ExactlyOnce), Some(CheckResult::Fail));
        let finding = check(MAX_OBJECTS + 1, "tables", Delivery::ExactlyOnce).unwrap();
        assert_eq!(finding.found, "50001 tables");
    }

    #[test]
    fn warns_about_the_checkpoints_of_a_large_at_least_once_task() {
        assert_eq!(result(MAX_CHECKPOINTED_OBJECTS, Delivery::AtLeastOnce), None);
        assert_eq!(result(MAX_OBJECTS, Delivery::AtLeastOnce), Some(CheckResult::Warn));
    }
}
