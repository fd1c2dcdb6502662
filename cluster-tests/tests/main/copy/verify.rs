//! `task verify` for copies.

use serde_json::{Value, json};
use tidewire_cluster_tests::copy::{COPY, CopyFixture, QUICK_CLEANER, topic_with_gaps};
use tidewire_testbed::cluster::ClusterOptions;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::{Kafka, KafkaOptions};

use crate::copy_topic_changes::write;

/// Returns the exit code and the partitions of the report.
fn verify(fixture: &CopyFixture, topic: &str) -> (i32, Value) {
    let output =
        fixture.cluster.cli(&["task", "verify", COPY, "--topic", topic, "-o", "json"]).unwrap();
    let mut report: Value =
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    (output.code, report["partitions"].take())
}

#[test]
#[ignore = "long"]
fn allows_for_compaction_and_retention_and_names_the_first_difference() {
    let settings = vec![(QUICK_CLEANER.0.to_owned(), QUICK_CLEANER.1.to_owned())];
    let source = Kafka::start(KafkaOptions { settings, ..KafkaOptions::default() }).unwrap();
    let target = Kafka::start(KafkaOptions::default()).unwrap();
    let fixture = CopyFixture::between(source, target, ClusterOptions::default()).unwrap();
    let (source, target) = (&fixture.source, &fixture.target);
    topic_with_gaps(source, "compacted", 2).unwrap();
    for topic in ["expired", "trimmed", "orders"] {
        source.create_topic(topic, 1, &[]).unwrap();
        write(source, topic, topic, 0..10);
    }
    fixture.copy("shards: 2").unwrap();
    fixture.prove(&["expired", "trimmed", "orders"], str::to_owned).unwrap();
    source.delete_records("expired", 0, 4).unwrap();
    target.delete_records("trimmed", 0, 3).unwrap();
    for (topic, unverified) in [("expired", 4), ("trimmed", 3)] {
        let (code, partitions) = verify(&fixture, topic);
        assert_eq!((code, &partitions[0]["unverified"]), (0, &json!(unverified)), "{partitions}");
    }
    let (code, partitions) = verify(&fixture, "compacted");
    assert!(code == 0 && partitions[1]["records"].as_u64() > Some(0), "{partitions}");

    fixture.cluster.cli_ok(&["task", "pause", COPY, "--topic", "orders", "--wait"]).unwrap();
    write(source, "orders", "orders", 10..15);
    assert_eq!(verify(&fixture, "orders").0, 0, "records that are not copied yet are not missing");
    fixture.cluster.cli_ok(&["task", "rewind", COPY, "--to", "orders/0=12", "--yes"]).unwrap();
    let (code, partitions) = verify(&fixture, "orders");
    assert_eq!((code, &partitions[0]["missing"]), (1, &json!(2)), "{partitions}");
    assert_eq!(partitions[0]["firstDifference"]["sourceOffset"], 10);

    write(target, "trimmed", "foreign", 0..1);
    let offset = Reader::all(target, &["trimmed"]).unwrap().pop().unwrap().offset;
    let output = fixture.cluster.cli(&["task", "verify", COPY]).unwrap();
    assert!(
        output
            .stdout
            .contains(&format!("the record at target offset {offset} is not in the source")),
        "{output:?}"
    );
    assert!(output.stderr.contains("differs in 2 of 5 partitions"), "{output:?}");
    for verb in ["verify", "cutover"] {
        let output = fixture.cluster.cli(&["task", verb, COPY, "--topic", "odrers"]).unwrap();
        assert!(output.code == 4 && output.stderr.contains("did you mean orders?"), "{output:?}");
    }
}
