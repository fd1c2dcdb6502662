//! Generates the reference of problems. `UPDATE_EXPECT=1` rewrites the page.

use strum::{EnumMessage, VariantArray};

use super::ProblemKind;
use crate::status::job::JobName;
use crate::{DriftCause, Resolution};

const KINDS: &str = "# Problems

<!-- Generated from `shared/src/status/`. Update with `UPDATE_EXPECT=1 cargo x test _is_current`. -->

A task lists its [problems](../guides/monitoring.md#problems) in the order of their kinds.

| Kind | Meaning | `cause` in JSON and in `tidewire_task_problems` |
|---|---|---|
";

const WARNINGS: &str = "
## Warnings of a table

The task [looks for DDL](../guides/schema-changes.md#the-catalog) at each start and every 10 s. The class of a
[warning](../guides/verify.md#warnings) decides what removes it, besides `tidewire task dismiss`:

| Class | Meaning | Removed by |
|---|---|---|
| may differ | The topic may have missing, different or extra rows | A match or a repair |
| may lack rows | The topic may have missing or different rows | A match, a snapshot or a repair |
| lacks values | Records lack TOASTed values | A snapshot or a repair |
| ongoing | A condition lasts | The end of that condition |
| lost | Consumers may have missed something that no new record corrects | Nothing |
| revealed | The topic may have values that the document was meant to hide | Nothing |

For a table without a key, a match does not remove `key_changed`, `keys_moved` or `rule_changed`.

| `cause` | Event | Class |
|---|---|---|
";

const JOBS: &str = "
## Periodic jobs

Beside delivering records, a shard runs these jobs in rounds. A job is a `warning` once its rounds have failed for 30 s, or have taken
5 minutes without a success (an hour for `schema_sync`), also across restarts of the shard's pipeline. The warning ends when a round
succeeds. It is not listed while the shard itself has an error.

| `cause` | The job |
|---|---|
";

/// Returns the comment of a variant as one line, without its last full stop.
fn text(variant: &impl EnumMessage) -> String {
    let words = variant.get_documentation().expect("a doc comment").split_whitespace();
    Vec::from_iter(words).join(" ").trim_end_matches('.').to_owned()
}

#[test]
fn problem_reference_is_current() {
    let kinds = String::from_iter(ProblemKind::ALL.iter().map(|kind| {
        format!("| `{}` | {} |\n", kind.as_str(), text(kind).replace(". Causes: ", " | "))
    }));
    let warnings = String::from_iter(DriftCause::ALL.iter().map(|cause| {
        let class = <&str>::from(cause.class()).replace('_', " ");
        let is_manual = cause.is_resolved_by(Resolution::Repair) && !cause.starts_repair();
        let repair = if is_manual { "; no automatic repair" } else { "" };
        let health = if cause.degrades_task() { "; `degraded`" } else { "" };
        format!("| `{}` | {} | {class}{repair}{health} |\n", cause.as_str(), text(cause))
    }));
    let jobs = JobName::VARIANTS.iter();
    let jobs =
        String::from_iter(jobs.map(|job| format!("| `{}` | {} |\n", job.into_str(), text(job))));

    expect_test::expect_file!["../../../../docs/reference/problems.md"]
        .assert_eq(&[KINDS, &kinds, WARNINGS, &warnings, JOBS, &jobs].concat());
}
