//! Fencing of a node that is frozen until it has been replaced and then continues, and of another
//! client that uses the task's `transactional.id`.

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::restarts;

#[test]
fn replaced_owner_writes_nothing() {
    let mut task = CdcTask::for_faults("zombie", TestCluster::for_freezes(1, 2));
    task.prove_under_load(|task| faults::freeze_owner(task, faults::LONGER_THAN_A_LEASE)).unwrap();
}

fn survives_frozen_at(point: &str) {
    let mut task = CdcTask::for_faults(
        &format!("zombie-{}", point.replace('_', "-")),
        TestCluster::for_freezes(1, 2),
    );
    task.prove_under_load(|task| faults::freeze_at(task, point, faults::LONGER_THAN_A_LEASE))
        .unwrap();
}

#[test(
    main_path,
    guarantee = "A replaced node that wakes up during startup does not take the shard back"
)]
fn freeze_before_producer_init_preserves_exactly_once() {
    survives_frozen_at("before_init_producer");
}

#[test]
fn freeze_after_claim_preserves_exactly_once() {
    survives_frozen_at("after_claim");
}

#[test(main_path, guarantee = "Kafka fences a frozen node that wakes up")]
fn freeze_before_commit_preserves_exactly_once() {
    survives_frozen_at("before_end_txn");
}

#[test]
fn freeze_after_commit_preserves_exactly_once() {
    survives_frozen_at("after_end_txn");
}

#[test(
    main_path,
    guarantee = "A node that stops between the Kafka commit and the confirmation to PostgreSQL \
                 duplicates nothing"
)]
fn freeze_before_source_feedback_preserves_exactly_once() {
    survives_frozen_at("before_source_reply");
}

/// The foreign producer fences the task's producer and is fenced in turn when the task restarts.
/// Its uncommitted records never become visible.
#[test(guarantee = "Another client with the same `transactional.id` causes no loss or duplicate")]
fn foreign_use_of_transactional_id_preserves_exactly_once() {
    let kafka = Broker::lease();
    let mut task = CdcTask::named("outsider").workload().kafka(&kafka).start();
    kafka.create_topic("outsider-own", 1, &[]).unwrap();
    let id = task.transactional_id();
    task.prove_under_load(|task| {
        for _ in 0..2 {
            let before = restarts(&task.status());
            let mut foreign = Writer::start(&kafka, "none", Some(&id))?;
            foreign.begin()?;
            // The send races with the task's restart, which aborts this transaction, so it may
            // fail.
            drop(foreign.send("outsider-own", &[ProducerRecord::value("never seen")]));
            task.wait_for(|status| restarts(status) > before);
            task.wait_for_more_records()?;
            ensure!(foreign.commit().is_err(), "the task must have fenced the foreign producer");
        }
        Ok(())
    })
    .unwrap();
    assert_eq!(kafka.records("outsider-own"), []);
}
