//! The partition that each policy chooses for a change.

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::run_separately;

const CHANGES: &str = "
    INSERT INTO t VALUES (1, 'ada'), (2, 'böb'), (3, 'cy'), (4, 'ada'), (5, 'böb'), (6, 'cy'),
        (7, 'ada'), (8, NULL);
    UPDATE t SET note = 'seen' WHERE id = 2;
    UPDATE t SET customer = 'cy' WHERE id = 1;
    UPDATE t SET id = 101 WHERE id = 4;
    DELETE FROM t WHERE id = 3";

/// The records of [`CHANGES`] if key changes are not split: the operation's initial and the row's
/// ID.
const ALL: &str = "I1 I2 I3 I4 I5 I6 I7 I8 U2 U1 U101 D3";

/// A task's name, its policy, and the records of its five partitions. The partitions were computed
/// with Java's `String.hashCode` and Kafka's `Utils.murmur2`.
const POLICIES: [(&str, &str, [&str; 5]); 6] = [
    ("keys-zero", "partition: all_to_partition_0", [ALL, "", "", "", ""]),
    // The partition is the hash of `keys.public.t`, modulo 5.
    ("keys-table", "partition: by_table", ["", "", "", "", ALL]),
    ("keys-split", "", ["I2 I7 U2", "I3 I8 I101 D3", "I4 D4", "I5", "I1 I6 U1"]),
    ("keys-kept", "keyChange: keep", ["I2 I7 U2", "I3 I8 U101 D3", "I4", "I5", "I1 I6 U1"]),
    (
        "keys-column",
        "objects.0.partitionBy: [customer]",
        ["I3 I6 I8 I1 D3", "", "I2 I5 U2", "", "I1 I4 I7 D1 U101"],
    ),
    (
        "keys-record",
        "partition: by_record_key",
        ["", "I1 I4 I5 I7 U1 D4", "I6", "I2 I8 U2", "I3 I101 D3"],
    ),
];

fn summary(record: &Record) -> String {
    let value = record.json();
    format!("{:.1}{}", value["type"].as_str().unwrap(), value["data"][0]["id"].as_str().unwrap())
}

#[test(guarantee = "Each partitioning policy chooses the documented partition")]
fn each_policy_chooses_the_documented_partition() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, customer text, note text);
                  ALTER TABLE t REPLICA IDENTITY FULL";
    let mut source = CdcTask::named("keys").schema(schema).partitions(5).create();
    for (name, policy, _) in POLICIES {
        source.start_sibling(name, Format::CanalJson, policy).unwrap();
    }
    run_separately(&mut source, CHANGES);
    for (name, _, expected) in POLICIES {
        (cluster(), name).catch_up();
        let records = kafka().records(name);
        let actual = [0, 1, 2, 3, 4].map(|partition| {
            let records = records.iter().filter(|record| record.partition == partition);
            Vec::from_iter(records.map(summary)).join(" ")
        });
        assert_eq!(actual, expected, "{name}");
        (cluster(), name).run("delete");
    }
}
