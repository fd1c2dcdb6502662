//! A foreign producer that uses the task's `transactional.id` on the target.

use std::thread;
use std::time::Duration;

use tidewire_cluster_tests::{FaultTarget as _, Fixture, TASK, kafka};
use tidewire_testbed::writer::{ProducerRecord, Writer};

/// The foreign producer fences the task's producer and is fenced in turn when the task restarts.
/// Its uncommitted records never become visible.
#[test]
#[ignore = "long"]
fn foreign_use_of_transactional_id_preserves_exactly_once() {
    let mut fixture = Fixture::start("outsider", 1, kafka()).unwrap();
    kafka().create_topic("outsider-own", 1, &[]).unwrap();
    let id = fixture.cluster.task(TASK).unwrap()["id"].as_str().unwrap().to_owned();
    let status = fixture.cluster.json(&["cluster", "status"]).unwrap();
    let id = format!("tidewire-{}-{id}-0", status["clusterId"].as_str().unwrap());
    let restarts = |fixture: &Fixture<'_>| {
        fixture.cluster.task(TASK).unwrap().pointer("/shards/0/restarts").unwrap().as_u64().unwrap()
    };
    let before = restarts(&fixture);
    fixture
        .prove_under_load(|fixture| {
            for _ in 0..2 {
                let mut foreign = Writer::start(kafka(), "none", Some(&id))?;
                foreign.begin()?;
                // The send races with the task's restart, which aborts this transaction, so it may
                // fail.
                drop(foreign.send("outsider-own", &[ProducerRecord::value("never seen")]));
                thread::sleep(Duration::from_secs(2));
                assert!(
                    foreign.commit().is_err(),
                    "the task must have fenced the foreign producer"
                );
                fixture.wait_settled(None, Duration::from_secs(60))?;
            }
            Ok(())
        })
        .unwrap();
    assert!(restarts(&fixture) > before, "the task was never fenced");
    let end_offsets = kafka().end_offsets("outsider-own").unwrap();
    let visible = tidewire_testbed::reader::Reader::all(kafka(), &["outsider-own"]).unwrap();
    assert_eq!(visible, [], "end offsets: {end_offsets:?}");
}
