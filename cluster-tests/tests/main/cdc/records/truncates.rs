//! TRUNCATE with CASCADE, on a partitioned table, and on a single partition.

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{json_values, run_separately};

const TABLES: &str = "
    CREATE TABLE parent (id int PRIMARY KEY);
    CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES parent);
    CREATE TABLE root (id int PRIMARY KEY) PARTITION BY RANGE (id);
    CREATE TABLE leaf PARTITION OF root FOR VALUES FROM (0) TO (10);
    CREATE TABLE other PARTITION OF root FOR VALUES FROM (10) TO (20)";

#[test(main_path, guarantee = "Truncates are delivered")]
fn truncate_is_delivered_per_table_but_not_for_single_partition() {
    for (table, partitions) in [("parent", 2), ("child", 1), ("root", 1)] {
        kafka().create_topic(&format!("truncates-{table}"), partitions, &[]).unwrap();
    }
    let task = CdcTask::named("truncates").schema(TABLES).format(Format::CanalJson).with(
        "objects.0.tables: [public.parent, public.child, public.root]
         objects.0.topic: 'truncates-{table}'
         objects.0.operations: [insert, update, delete, truncate]
         partition: all_to_partition_0",
    );
    let mut task = task.start();
    run_separately(
        &mut task,
        "INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1, 1);
         INSERT INTO root VALUES (1), (11); TRUNCATE parent CASCADE;
         TRUNCATE leaf; INSERT INTO root VALUES (2); TRUNCATE root",
    );
    task.sql("INSERT INTO parent VALUES (2); TRUNCATE parent, child, root; INSERT INTO parent VALUES (3)");
    let delivered = |table: &str| {
        let summary = |value: &Value| {
            assert_eq!(value["table"], table);
            let parts = [&value["type"], &value["data"][0]["id"]];
            Vec::from_iter(parts.into_iter().filter_map(Value::as_str)).join(" ")
        };
        Vec::from_iter(json_values(&task, &format!("truncates-{table}")).iter().map(summary))
    };
    assert_eq!(
        delivered("parent"),
        ["INSERT 1", "TRUNCATE", "INSERT 2", "TRUNCATE", "INSERT 3"],
        "a Kafka partition that receives no rows must receive no truncates"
    );
    assert_eq!(
        delivered("child"),
        ["INSERT 1", "TRUNCATE", "TRUNCATE"],
        "by CASCADE, then by name"
    );
    // Truncating only the leaf removes row 1 without producing a record. The precheck warns about
    // this.
    assert_eq!(delivered("root"), ["INSERT 1", "INSERT 11", "INSERT 2", "TRUNCATE", "TRUNCATE"]);
}
