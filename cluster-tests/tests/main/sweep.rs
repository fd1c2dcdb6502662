//! Parts of `cargo x sweep`.

use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::seed;
use tidewire_cluster_tests::sweep::{self, Case, Outcome, Sweep};
use tidewire_testbed::cluster::binary;

const JOBS: usize = 4;

/// Failures that are easy to take for an answer, or for a permanent error.
const MISLEADING: [&str; 5] = [
    "copy-cutover-unused: Source LostReply at every Fetch+ListOffsets",
    "copy-verify: Source LostReply at every Fetch+ListOffsets",
    "copy-start-timestamp-rewrite: Source LostReply at #3 ListOffsets timestamp",
    "copy-resume: Source LostReply at #1 ListOffsets end",
    "cdc-resume: Postgres Error at #1 START_REPLICATION",
];

/// Asserts that no case is faulty, and returns the number of those whose failure was injected.
fn run(sweep: &mut Sweep, cases: &[Case]) -> usize {
    let outcomes = sweep.run(cases, |case, outcome| eprintln!("{case}: {outcome:?}"));
    assert!(!outcomes.iter().any(|(_, it)| matches!(it, Outcome::Faulty(_))), "{outcomes:#?}");
    outcomes.iter().filter(|(_, it)| *it != Outcome::NotReached).count()
}

#[test(
    guarantee = "A failed request causes an error or a retry, never a wrong result or a failed \
                 task"
)]
fn misleading_failures_change_no_result() -> Result<()> {
    let mut scenarios = sweep::scenarios();
    scenarios.retain(|scenario| {
        MISLEADING.iter().any(|it| it.starts_with(&format!("{}:", scenario.name)))
    });
    let mut sweep = Sweep::start(binary()?, JOBS)?;
    let mut cases = sweep.record(&scenarios)?;
    cases.retain(|case| MISLEADING.iter().any(|it| case.to_string().starts_with(it)));
    assert_eq!(run(&mut sweep, &cases), MISLEADING.len());
    Ok(())
}

#[test]
fn sampled_failures_change_no_result() -> Result<()> {
    let mut sweep = Sweep::start(binary()?, JOBS)?;
    let cases = sweep.record(&sweep::sample(sweep::scenarios(), JOBS, seed()))?;
    let cases = sweep::sample(cases, 12, seed());
    assert!(run(&mut sweep, &cases) >= cases.len() / 2, "too few failures were injected");
    Ok(())
}
