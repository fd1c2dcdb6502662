//! Every document that the API accepts can be listed and reported.

use tidewire_cluster_tests::prelude::*;

use super::support::free_address;

#[test]
fn tasks_that_total_more_than_4_mib_can_be_listed() {
    let cluster = TestCluster::start(1, 1);
    let topics: Vec<_> = (0..4_300).map(|number| format!("t{number:x<199}")).collect();
    let lines = format!("shards: 1\ntopics: [{{match: [{}]}}]", topics.join(", "));
    // The tasks are never started, so they need no brokers.
    let (source, target) = (free_address(), free_address());
    for number in 0..5 {
        cluster
            .apply(Document::copy(&format!("large-{number}"), &source, &target).with(&lines), "");
    }
    assert_eq!(items(&cluster.query("task list")).count(), 5);
    cluster.run("task history large-0");
}
