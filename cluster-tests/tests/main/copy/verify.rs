//! `task verify` for copies.

use tidewire_cluster_tests::copy::topic_with_gaps;
use tidewire_cluster_tests::prelude::*;

use super::fill;

#[test(guarantee = "`task verify` names a copy's first difference, and allows for compaction and \
                 retention")]
fn allows_for_compaction_and_retention_and_names_the_first_difference() {
    let task = CopyTask::new(1);
    let (source, target) = (&task.source, &task.target);
    let verify = |topic: &str, code| {
        let report = task.exits(&format!("verify --topic {topic} -o json"), code, &[]).stdout;
        serde_json::from_str::<Value>(&report).unwrap()["partitions"].take()
    };
    topic_with_gaps(source, "compacted", 2).unwrap();
    for topic in ["expired", "trimmed", "orders"] {
        fill(source, topic, 1, 10);
    }
    task.start("shards: 2");
    task.prove(&["compacted", "expired", "trimmed", "orders"]);
    source.delete_records("expired", 0, 4).unwrap();
    target.delete_records("trimmed", 0, 3).unwrap();
    assert_eq!(verify("expired", 0)[0]["unverified"], 4);
    assert_eq!(verify("trimmed", 1)[0]["missing"], 3, "retention would keep these records");
    target.alter_topic_config("trimmed", &[("retention.ms", Some("1"))]).unwrap();
    assert_eq!(verify("trimmed", 0)[0]["unverified"], 3);
    assert!(verify("compacted", 0)[1]["records"].as_u64() > Some(0));

    // Records that are not copied yet are not missing, but skipped ones are.
    task.run("pause --topic orders --wait");
    source.write("orders", "orders", 10..15);
    verify("orders", 0);
    task.run("rewind --to orders/0=12 --yes");
    let partition = &verify("orders", 1)[0];
    assert_eq!(partition["missing"], 2, "{partition}");
    assert_eq!(partition["firstDifference"]["sourceOffset"], 10);

    let offset = target.send("expired", &[ProducerRecord::value("foreign")])[0];
    let report = task.exits("verify", 1, &["differs in 2 of 5 partitions"]).stdout;
    let foreign = format!("the record at target offset {offset} is not in the source");
    assert_mentions(&report, &[&foreign]);
    task.exits("verify --topic odrers", 4, &["did you mean orders?"]);
    task.exits("cutover --topic odrers", 4, &["did you mean orders?"]);
}
