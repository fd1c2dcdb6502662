//! A copy reads its source in the rack of the node that runs it.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::servers::KafkaOptions;

const PARTITIONS: u32 = 3;

/// Waits until new records of all partitions are copied on a data path, and come from this broker
/// alone.
fn wait_for_reads(task: &CopyTask, proxy: &KafkaProxy, load: &CopyLoad, path: &str, broker: usize) {
    task.wait_for(|status| status["shards"][0]["dataPath"] == path);
    until(&format!("only broker {broker} serves records to {path}"), || {
        let served = proxy.served_during(|| {
            let enough = load.written() + 2 * u64::from(PARTITIONS);
            until("more records are written", || load.written() >= enough);
            task.catch_up();
        });
        served.iter().enumerate().all(|(index, it)| (it.record_bytes > 0) == (index == broker))
    });
}

#[test(guarantee = "A copy reads in the rack of its node, also after a failover")]
fn copy_reads_from_the_rack_of_its_node_also_after_a_failover() {
    let options = KafkaOptions { brokers: 3, has_racks: true, ..KafkaOptions::default() };
    let (proxy, source) = Broker::behind_proxy(options).unwrap();
    let node_args = vec!["--rack=rack-0".to_owned()];
    let cluster = TestCluster::with(ClusterOptions { node_args, ..ClusterOptions::of(1, 1) });
    let mut task = CopyTask::between(source, Broker::lease(), cluster.unwrap());
    task.source.create_topic("orders", PARTITIONS, &[]).unwrap();
    let leader = |partition| task.source.leader_of("orders", partition).unwrap();
    assert_ne!(leader(0), leader(1), "every rack must have a follower");
    let load = CopyLoad::start(&task.source, "orders", PARTITIONS, 30).unwrap();
    task.start("shards: 1");
    wait_for_reads(&task, &proxy, &load, "batch", 0);

    task.cluster.add_node("other", &["--rack=rack-1"]).unwrap();
    until("both racks are listed", || {
        let nodes = task.cluster.run("nodes list");
        nodes.contains("rack-0") && nodes.contains("rack-1")
    });
    task.cluster.kill("node-1").unwrap();
    task.wait_settled(Some("node-1")).unwrap();
    wait_for_reads(&task, &proxy, &load, "batch", 1);

    task.update("shards: 1\nsource.properties: {client.rack: rack-2}");
    wait_for_reads(&task, &proxy, &load, "batch", 2);
    task.update("shards: 1\ndataPath: librdkafka");
    wait_for_reads(&task, &proxy, &load, "librdkafka", 1);
    let written = load.finish().unwrap();
    assert_eq!(task.prove(&["orders"]), written);
}

#[test]
fn end_of_a_lagging_follower_is_not_reported_as_caught_up() {
    // A follower then learns the high watermark only with the next record, so it always lacks the
    // last one.
    let settings = vec![("replica.fetch.wait.max.ms".to_owned(), "28000".to_owned())];
    let options = KafkaOptions { brokers: 3, has_racks: true, settings, ..KafkaOptions::default() };
    let task = CopyTask::between(Broker::start(options), Broker::lease(), TestCluster::start(1, 1));
    task.source.create_topic("orders", 1, &[]).unwrap();
    let follower = (task.source.leader_of("orders", 0).unwrap() + 1) % 3;
    let lines = format!("shards: 1\nsource.properties: {{client.rack: rack-{follower}}}");
    task.start(&format!("{lines}\ndataPath: librdkafka"));
    task.wait_for(|status| status["caughtUp"] == true);
    task.source.write("orders", "orders", 0..1);
    task.wait_for(|status| status["caughtUp"] == false);
    assert!(task.target.records("orders").is_empty(), "the follower must lag");
    task.update(&format!("{lines}\ndataPath: batch"));
    assert_eq!(task.prove(&["orders"]), 1);
}
