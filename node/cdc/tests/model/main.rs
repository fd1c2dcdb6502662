//! Bounded model check of the startup sequence, transaction end handling, progress tracking and
//! source verification, with two nodes, a broker, a source and injected failures.
//!
//! The model runs the production code. With all safety rules enabled, no state may violate an
//! invariant. Disabling any one rule must produce a violation, which shows that the model can
//! detect it.

mod broker;
mod explore;
mod node;
mod source;
mod table;
mod window;
mod world;

use std::time::Instant;

use explore::{Exploration, explore};
use world::{Action, Budget, Rules, World};

const NO_FAILURES: Budget = Budget {
    epochs: 3,
    late: 0,
    crashes: 0,
    aborts: 0,
    failovers: 0,
    foreign: false,
    keepalives: 0,
    reconnects: 0,
};

fn run(rules: Rules, budget: &Budget, readers_only: bool) -> Exploration<Action> {
    let started = Instant::now();
    let explored = explore(&World::new(rules, budget.clone(), readers_only));
    let Exploration { states, depth, .. } = explored;
    eprintln!("{states} states, {depth} steps deep, {:.1?}: {budget:?}", started.elapsed());
    explored
}

/// Explores all states within `budget` with every rule enabled, and expects no violation.
fn assert_safe(budget: &Budget) -> Exploration<Action> {
    let explored = run(Rules::ALL, budget, false);
    if let Some((violation, path)) = &explored.violation {
        panic!("{violation}, after {path:#?}");
    }
    for goal in ["everything is delivered", "the last owner has claimed"] {
        assert!(explored.goals.contains(&goal), "{goal}: unreachable");
    }
    explored
}

/// Expects a violation that is visible to consumers when a rule is disabled.
fn assert_violation(rules: Rules, budget: &Budget) {
    let explored = run(rules, budget, true);
    let (violation, path) = explored.violation.expect("the rule is needed");
    eprintln!("{violation}, after {path:?}");
}

#[test]
fn three_successive_owners_preserve_exactly_once() {
    assert_safe(&NO_FAILURES);
}

#[test]
#[ignore = "long"]
fn delayed_end_txn_preserves_exactly_once() {
    assert_safe(&Budget { late: 1, ..NO_FAILURES });
}

#[test]
fn reconnect_without_coordinators_is_safe() {
    assert_safe(&Budget { epochs: 2, reconnects: 1, late: 1, ..NO_FAILURES });
}

#[test]
fn aborts_preserve_exactly_once() {
    assert_safe(&Budget { aborts: 1, ..NO_FAILURES });
}

#[test]
#[ignore = "long"]
fn delayed_end_txn_with_aborts_preserves_exactly_once() {
    assert_safe(&Budget { epochs: 2, late: 1, aborts: 2, ..NO_FAILURES });
}

#[test]
#[ignore = "long"]
fn open_foreign_transaction_hides_no_position() {
    assert_safe(&Budget { foreign: true, ..NO_FAILURES });
}

#[test]
#[ignore = "long"]
fn crash_with_foreign_transaction_preserves_exactly_once() {
    assert_safe(&Budget { epochs: 2, crashes: 1, foreign: true, late: 1, ..NO_FAILURES });
}

#[test]
#[ignore = "long"]
fn a_failover_is_survived_or_stops_the_task() {
    let explored = assert_safe(&Budget { failovers: 1, ..NO_FAILURES });
    assert!(explored.goals.contains(&"everything is delivered after a failover"));
}

#[test]
fn idle_positions_never_run_ahead() {
    assert_safe(&Budget { epochs: 2, failovers: 1, keepalives: 1, crashes: 1, ..NO_FAILURES });
}

#[test]
fn without_the_claim_a_failover_moves_the_start() {
    let rules = Rules { claim: false, ..Rules::ALL };
    assert_violation(rules, &Budget { failovers: 1, ..NO_FAILURES });
}

#[test]
fn reading_only_to_last_stable_offset_causes_duplicates() {
    let rules = Rules { read_to_end: false, ..Rules::ALL };
    assert_violation(rules, &Budget { foreign: true, ..NO_FAILURES });
}

#[test]
fn trusting_every_successful_commit_causes_duplicates() {
    let rules = Rules { clean_commit: false, ..Rules::ALL };
    assert_violation(rules, &Budget { late: 1, ..NO_FAILURES });
}

#[test]
fn reusing_producer_after_abort_loses_records() {
    let rules = Rules { clean_abort: false, ..Rules::ALL };
    assert_violation(rules, &Budget { late: 1, aborts: 1, ..NO_FAILURES });
}
