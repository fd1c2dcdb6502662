//! Refuses a task that is larger than the largest that Tidewire is tested with.

use super::Finding;

/// The most tables in a PostgreSQL task, and the most partitions in a copy.
pub const MAX_OBJECTS: usize = 50_000;

/// Checks the number of a task's `objects`, which are tables or partitions. Returns `None` if it is
/// within the limit.
#[must_use]
pub fn check(count: usize, objects: &str) -> Option<Finding> {
    (count > MAX_OBJECTS).then(|| {
        Finding::fail(
            format!("{count} {objects}"),
            format!("a task supports at most {MAX_OBJECTS} {objects}"),
            "divide the selection among several tasks",
        )
        .overridable()
    })
}

#[cfg(test)]
mod tests {
    use tidewire_shared::status::precheck::CheckResult;

    use super::*;

    #[test]
    fn refuses_only_a_task_above_the_limit() {
        assert!(check(MAX_OBJECTS, "tables").is_none());
        let finding = check(MAX_OBJECTS + 1, "tables").unwrap();
        assert_eq!((finding.result, finding.found.as_str()), (CheckResult::Fail, "50001 tables"));
    }
}
