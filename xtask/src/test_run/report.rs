//! Formats the end of a test run. Failures come last, where a terminal and a CI log still show
//! them.

use std::cmp::Reverse;
use std::path::Path;
use std::time::Duration;

use tidewire_testbed::scratch::{self, SHARED_LOGS};

use super::plan::Plan;
use super::runner::{Failure, Results};

/// The length of the lists of times.
const LONGEST: usize = 12;

pub(super) fn summary(plan: &Plan, results: &Results, logs: &Path) -> String {
    let mut lines = Vec::new();
    let costs = results.test_costs.iter().chain(&results.program_costs);
    let times = costs.map(|(name, cost)| (Duration::from_secs(cost.seconds), name));
    lines.extend(longest("Slowest cluster tests and other programs:", times.collect()));
    let groups = results.cpu.iter().map(|(group, time)| (*time, group));
    lines.extend(longest("CPU time of the machine, divided by weight:", groups.collect()));

    if !plan.left_out.is_empty() {
        lines.push("\nLeft out by --changed:".to_owned());
        lines.extend(plan.left_out.iter().map(|(group, count)| format!("{count:>8} {group}")));
    }
    for (missing, tests) in &plan.not_run {
        lines.push(format!("\nNot run, for lack of {missing}:"));
        lines.extend(tests.iter().map(|test| format!("  {test}")));
    }
    lines.extend(results.failures.iter().flat_map(|failure| describe(failure, logs)));

    lines.push(format!(
        "\n{} passed, {} failed and {} not run, in {} s",
        results.passed,
        results.failures.len(),
        plan.not_run.values().map(Vec::len).sum::<usize>(),
        results.elapsed.as_secs()
    ));
    lines.join("\n")
}

fn longest(heading: &str, mut times: Vec<(Duration, &String)>) -> Vec<String> {
    times.retain(|(time, _)| time.as_secs() > 0);
    times.sort_by_key(|(time, _)| Reverse(*time));
    times.truncate(LONGEST);

    let mut lines = Vec::new();
    if !times.is_empty() {
        lines.push(format!("\n{heading}"));
    }
    lines.extend(times.iter().map(|(time, name)| format!("{:>6} s {name}", time.as_secs())));
    lines
}

fn describe(Failure { name, message, rerun }: &Failure, logs: &Path) -> Vec<String> {
    let mut lines = vec![format!("\nFAILED {name}")];
    lines.extend(message.trim().lines().map(|line| format!("    {line}")));
    for directory in [scratch::logs_of_test(logs, name), logs.join(SHARED_LOGS)] {
        if directory.exists() {
            lines.push(format!("  logs:  {}", directory.display()));
        }
    }
    lines.push(format!("  rerun: cargo x test {rerun}"));
    lines
}
