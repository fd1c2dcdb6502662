//! Rewinding copy tasks: skipping deleted records, replaying records, and restarting on a recreated
//! topic.

use std::ops::Range;

use tidewire_cluster_tests::prelude::*;

use super::record_in;

fn check_rewinds(delivery: &str) {
    let task = CopyTask::new(1);
    let write = |partition, numbers: Range<u32>| {
        let records = numbers.map(|number| record_in(partition, number.to_string()));
        task.source.send("orders", &Vec::from_iter(records));
    };
    let copied = |partition| -> Vec<u32> {
        task.catch_up();
        let records = task.target.records("orders").into_iter();
        records
            .filter(|it| it.partition == partition)
            .map(|it| it.text().parse().unwrap())
            .collect()
    };
    task.source.create_topic("orders", 2, &[]).unwrap();
    write(0, 0..10);
    write(1, 0..10);
    task.start(&format!("shards: 2\ndelivery: {delivery}"));
    assert_eq!(copied(0), Vec::from_iter(0..10));
    task.exits("rewind --to orders/0=0 --yes", 4, &[]);

    task.pause();
    write(0, 10..30);
    task.source.delete_records("orders", 0, 20).unwrap();
    task.resume();
    let remedy = "tidewire task rewind mirror --to orders/0=earliest --yes";
    assert_mentions(&task.pause_when_blocked(), &["10 to 19 were not copied yet", remedy]);
    task.exits("rewind --to orders/0=earliest", 2, &[]);
    let out_of_range = task.output("rewind --to orders/0=5 --yes").stderr;
    assert_mentions(&out_of_range, &["offset 5 is outside the available range 20 to 30"]);
    let effects = [
        "orders/0: 10 → 20, 10 offsets will be skipped",
        "orders/1: 10 → 7, 3 offsets will be copied again",
    ];
    task.exits("rewind --to orders/0=earliest,orders/1=7 --yes", 0, &effects);
    task.resume();
    assert_eq!(copied(0), Vec::from_iter((0..10).chain(20..30)));
    assert_eq!(copied(1), Vec::from_iter((0..10).chain(7..10)));
    assert_mentions(&task.run("history"), &["10 offsets will be skipped"]);

    task.source.delete_topic("orders").unwrap();
    task.source.create_topic("orders", 2, &[]).unwrap();
    write(0, 50..55);
    assert_mentions(&task.pause_when_blocked(), &["source topic orders"]);
    let one_partition = task.output("rewind --to orders/0=earliest --yes").stderr;
    assert_mentions(&one_partition, &["--to orders=earliest"]);
    task.run("rewind --to orders=earliest --yes");
    task.resume();
    assert_eq!(copied(0), Vec::from_iter((0..10).chain(20..30).chain(50..55)));
}

#[test(guarantee = "A rewind skips or repeats exactly the records that it reports")]
fn exactly_once_copy_rewinds() {
    check_rewinds("exactly_once");
}

#[test]
fn at_least_once_copy_rewinds() {
    check_rewinds("at_least_once");
}
