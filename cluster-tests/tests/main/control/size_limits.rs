//! Every document that the API accepts can be listed and reported.

use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::task::CopyDocument;

#[test]
#[ignore = "long"]
fn tasks_that_total_more_than_4_mib_can_be_listed() {
    let options = ClusterOptions { coordinators: 1, nodes: 1, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).unwrap();
    let topics: Vec<_> = (0..4_300).map(|number| format!("t{number:x<199}")).collect();
    let lines = &format!("shards: 1\ntopics: [{{match: [{}]}}]", topics.join(", "));
    for number in 0..5 {
        let name = &format!("large-{number}");
        // The tasks are never started, so nothing connects to these brokers.
        let document = CopyDocument {
            name,
            source: "source.invalid:9092",
            target: "target.invalid:9092",
            lines,
        };
        let file = cluster.document(name, &document.yaml()).unwrap();
        cluster.cli_ok(&["task", "apply", "-f", file.to_str().unwrap()]).unwrap();
    }
    assert_eq!(cluster.json(&["task", "list"]).unwrap().as_array().unwrap().len(), 5);
    cluster.cli_ok(&["task", "history", "large-0"]).unwrap();
}
