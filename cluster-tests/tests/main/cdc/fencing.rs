//! Zombie fencing: the owning node is frozen until it has been replaced, then continues from where
//! it stopped.

use std::time::Duration;

use tidewire_cluster_tests::faults::{freeze_at, freeze_owner};
use tidewire_cluster_tests::{Fixture, kafka};

/// Longer than a lease.
const FREEZE_DURATION: Duration = Duration::from_secs(6);

#[test]
fn replaced_owner_writes_nothing() {
    let mut fixture = Fixture::start("zombie", 2, kafka()).unwrap();
    fixture.prove_under_load(|fixture| freeze_owner(fixture, FREEZE_DURATION)).unwrap();
}

fn survives_frozen_at(point: &str) {
    let mut fixture = Fixture::start(&format!("zombie_{point}"), 2, kafka()).unwrap();
    fixture.prove_under_load(|fixture| freeze_at(fixture, point, FREEZE_DURATION)).unwrap();
}

#[test]
#[ignore = "long"]
fn freeze_before_producer_init_preserves_exactly_once() {
    survives_frozen_at("before_init_producer");
}

#[test]
#[ignore = "long"]
fn freeze_after_claim_preserves_exactly_once() {
    survives_frozen_at("after_claim");
}

#[test]
fn freeze_before_commit_preserves_exactly_once() {
    survives_frozen_at("before_end_txn");
}

#[test]
#[ignore = "long"]
fn freeze_after_commit_preserves_exactly_once() {
    survives_frozen_at("after_end_txn");
}

#[test]
#[ignore = "long"]
fn freeze_before_source_feedback_preserves_exactly_once() {
    survives_frozen_at("before_source_reply");
}
