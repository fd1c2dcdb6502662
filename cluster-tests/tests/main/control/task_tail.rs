//! Reads delivered records with `task tail`.

use tidewire_cluster_tests::prelude::*;

use super::support::Follower;

/// Returns the printed lines without their timestamps and offsets.
fn contents(stdout: &str) -> Vec<&str> {
    stdout.lines().map(|line| line.split_once("  ").unwrap().1).collect()
}

#[test(guarantee = "`task tail` shows only committed records, and is audited")]
fn shows_and_follows_only_committed_rows() -> Result<()> {
    let name = "tailed";
    let mut task = CdcTask::named(name).kafka(acl_broker()).start();
    task.exits("tail", 0, &["has no delivered records"]);
    task.exits("tail --topic __tidewire_positions", 4, &["such as tailed"]);

    let mut follower = Follower::start(&task, "tail");
    task.sql("INSERT INTO t VALUES (1, 'confidential')");
    follower.wait_for_line("confidential");
    // More than one page.
    task.insert(2..=1_100);
    follower.wait_for_line(r#""id":"1100""#);
    task.pause();

    let mut writer = Writer::start(acl_broker(), "none", Some(name))?;
    writer.begin()?;
    let aborted = writer.send(name, &vec![ProducerRecord::value("aborted"); 100])?;
    assert!(aborted[0] > 1_100, "the aborted records must follow the rows");
    writer.abort()?;
    let last =
        [1_099, 1_100].map(|id| format!(r#"INSERT tailed.public.t {{"id":"{id}","note":"x"}}"#));
    assert_eq!(contents(&task.run("tail -n 2")), last);
    assert_eq!(contents(&task.run("tail --with-key 1099")), last[..1]);
    let offset = &task.query("tail --with-key 1099")["offset"];
    assert_eq!(contents(&task.run(&format!("tail --from 0@{offset}"))), last);
    assert_mentions(&task.run("tail -n 1 --from 2020-01-01"), &["confidential"]);
    task.exits("tail --from 2999-01-01", 0, &["has no such records"]);

    writer.begin()?;
    writer.send(name, &[ProducerRecord::value("not Avro")])?;
    writer.commit()?;
    follower.wait_for_line("not Avro");
    let ids = follower.received.iter().map(|record| record["value"]["after"]["id"].clone());
    let expected = (1..=1_100).map(|id| json!(id.to_string())).chain([Value::Null]);
    assert_eq!(Vec::from_iter(ids), Vec::from_iter(expected));
    assert_eq!(cluster().logged("confidential")?, 0);
    // All of these polls share one entry, which the coordinators also log.
    let audit = cluster().query("audit task tailed");
    let tails = items(&audit).filter(|it| it["action"].as_str().unwrap().starts_with("tail"));
    let [entry] = Vec::from_iter(tails)[..] else { panic!("{audit}") };
    let line =
        format!("audit by={} object=\"task {name}\" action={}", entry["by"], entry["action"]);
    let log = std::fs::read_to_string(cluster().folder().join("data/c1.log"))?;
    assert!(log.contains(&line), "{line}");

    acl_broker().allow_only(name, &["Describe", "DescribeConfigs", "Write"])?;
    until("the ACL applies", || task.output("tail").code != 0);
    task.exits("tail", 4, &["Describe and Read on its target topics"]);
    Ok(())
}

#[test]
fn merges_the_topics_of_a_copy_within_the_size_limits() -> Result<()> {
    let task = (cluster(), "tailed-copy");
    let tombstone = ProducerRecord {
        partition: 1,
        key: Some(b"k".to_vec()),
        headers: vec![("h".to_owned(), Some(b"v".to_vec()))],
        ..ProducerRecord::default()
    };
    let records = [
        ("tailed-b", ProducerRecord::value("text")),
        ("tailed-a", tombstone),
        ("tailed-a", ProducerRecord::value([0xff])),
    ];
    kafka().create_topic("tailed-a", 2, &[])?;
    kafka().create_topic("tailed-b", 1, &[("max.message.bytes", "8000000")])?;
    for (at, (topic, record)) in (jiff::Timestamp::now().as_millisecond()..).zip(records) {
        kafka().send(topic, &[ProducerRecord { timestamp: Some(at), ..record }]);
    }
    acl_broker().create_topic("dr.tailed-x", 1, &[])?;
    let document = Document::copy(task.name(), &kafka().bootstrap(), &acl_broker().bootstrap());
    cluster().apply_and_start(document.with(
        "shards: 1
         limits: {recordBytes: 8MiB}
         topics: [{match: ['tailed-?'], exclude: [tailed-x], rename: 'dr.{topic}'}]",
    ))?;
    task.catch_up();

    let all = ["text", "key=k  [h=v]  (tombstone)", "base64:/w=="];
    assert_eq!(contents(&task.run("tail")), all);
    assert_eq!(contents(&task.run("tail -n 2")), all[1..]);
    assert_eq!(contents(&task.run("tail --topic *-b")), all[..1]);
    task.exits("tail --topic dr.tailed-x", 4, &["none matches"]);

    for megabytes in [4, 4, 4, 4, 4, 5] {
        kafka().send("tailed-b", &[ProducerRecord::value("x".repeat(megabytes * 1_000_000))]);
    }
    task.catch_up();
    let output = task.exits("tail --topic *-b", 0, &["the 16MiB limit"]);
    assert_eq!(contents(&output.stdout)[4..], ["(5000000 bytes, too large to show)"]);
    task.run("delete --yes");
    Ok(())
}
