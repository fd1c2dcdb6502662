//! Pausing, rewinding and cutting over single topics; forced cutovers; failback.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tidewire_browser::Browser;
use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_cluster_tests::faults::{kill_leader, kill_owner, wait_blocked_at};
use tidewire_kafka::Settings;
use tidewire_kafka::topics::{GroupOffset, Topics};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::Kafka;
use tidewire_testbed::task::CopyDocument;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::console_wizard::inspect;
use crate::copy_options::until;
use crate::copy_topic_changes::{values, write};
use crate::prometheus::wait_for_sample;
use crate::task_fixture::TIMEOUT;

/// Starts a copy of `orders` and `clicks`, which have five records each.
fn two_topics(lines: &str) -> CopyFixture {
    let fixture = CopyFixture::start(1, 2).unwrap();
    for topic in ["orders", "clicks"] {
        fixture.source.create_topic(topic, 1, &[]).unwrap();
        write(&fixture.source, topic, topic, 0..5);
    }
    fixture.copy(lines).unwrap();
    fixture.prove(&["orders", "clicks"], str::to_owned).unwrap();
    fixture
}

fn task(fixture: &CopyFixture, verb: &str, arguments: &[&str]) -> Value {
    fixture.cluster.json(&[&["task", verb, COPY], arguments].concat()).unwrap()
}

/// Reads as a group, and returns the values.
fn consume(kafka: &Kafka, group: &str, topic: &str, count: usize) -> Vec<String> {
    let records = Reader::as_group(kafka, (group, true), topic, count).unwrap();
    records.into_iter().map(|it| String::from_utf8(it.value.unwrap()).unwrap()).collect()
}

#[test]
#[ignore = "long"]
fn topic_is_paused_rewound_and_resumed_while_others_continue() {
    let mut fixture = two_topics("shards: 2\ntopics: [{match: ['/orders|c.*s/']}]");
    let refused = fixture.cluster.cli(&["task", "pause", COPY, "--topic", "clickss"]).unwrap();
    assert!(refused.code == 3 && refused.stderr.contains("did you mean clicks?"), "{refused:?}");
    assert_eq!(
        task(&fixture, "pause", &["--topic", "clicks", "--wait"])["heldTopics"],
        json!({"clicks": "paused"})
    );
    write(&fixture.source, "clicks", "clicks", 5..8);
    kill_owner(&mut fixture).unwrap();
    write(&fixture.source, "orders", "orders", 5..8);
    until("the other topic is copied", || values(&fixture.target, "orders").len() == 8);
    until("the waiting records are reported", || {
        let status = task(&fixture, "get", &[]);
        status["error"]["object"] == "source topic clicks"
            && (&status["health"], &status["caughtUp"]) == (&json!("degraded"), &json!(false))
    });
    assert_eq!(values(&fixture.target, "clicks").len(), 5);
    wait_for_sample(
        &fixture.cluster,
        r#"tidewire_task_held_topics{task="mirror",state="paused"} 1"#,
    );

    let refused =
        fixture.cluster.cli(&["task", "rewind", COPY, "--to", "orders=earliest", "--yes"]).unwrap();
    assert!(refused.code == 4 && refused.stderr.contains("--topic"), "{refused:?}");
    assert_eq!(task(&fixture, "rewind", &["--to", "clicks/0=7", "--yes"])["desired"], "running");
    task(&fixture, "resume", &["--topic", "clicks"]);
    fixture.prove(&["orders"], str::to_owned).unwrap();
    assert_eq!(values(&fixture.target, "clicks")[4..], ["clicks 4", "clicks 7"]);
}

#[test]
#[ignore = "long"]
fn interrupted_cutover_of_one_topic_resumes_and_force_covers_a_dead_source() {
    let mut fixture = two_topics("shards: 2\nsyncGroups: {match: [app]}");
    consume(&fixture.source, "app", "orders", 2);
    consume(&fixture.source, "app", "clicks", 3);
    consume(&fixture.source, "unlisted", "orders", 1);
    fixture.points.arm("cutover_translate").unwrap();
    let mut client = fixture
        .cluster
        .command()
        .args(["task", "cutover", COPY, "--topic", "orders"])
        .spawn()
        .unwrap();
    wait_blocked_at(&fixture, "cutover_translate").unwrap();
    client.kill().unwrap();
    client.wait().unwrap();
    kill_leader(&mut fixture).unwrap();
    fixture.points.release("cutover_translate").unwrap();
    assert_eq!(task(&fixture, "get", &[])["heldTopics"], json!({"orders": "cutting_over"}));

    // A record that arrives while the topic is stopped is still copied.
    write(&fixture.source, "orders", "orders", 5..6);
    let report = task(&fixture, "cutover", &["--topic", "orders"]);
    assert_eq!(report["partitions"][0]["copiedOffset"], 6, "{report}");
    let states: Vec<_> =
        report["groups"].as_array().unwrap().iter().map(|it| &it["state"]).collect();
    assert_eq!(states, ["translated", "not_synchronized"]);
    assert_eq!(
        consume(&fixture.target, "app", "orders", 4),
        ["orders 2", "orders 3", "orders 4", "orders 5"]
    );
    write(&fixture.source, "orders", "late", 0..1);
    for (verb, code) in [("cutover", 4), ("verify", 1)] {
        assert_eq!(
            fixture.cluster.cli(&["task", verb, COPY, "--topic", "orders"]).unwrap().code,
            code,
            "{verb}"
        );
    }
    fixture.source.delete_topic("orders").unwrap();
    write(&fixture.source, "clicks", "clicks", 5..7);
    assert_eq!(fixture.prove(&["clicks"], str::to_owned).unwrap(), 7);
    until("the group is translated", || {
        !fixture.target.group_offsets("app", "clicks").unwrap().is_empty()
    });
    until("the deleted topic is ignored", || task(&fixture, "get", &[])["health"] == "healthy");

    fixture.source.kill_broker(0);
    let refused = fixture.cluster.cli(&["task", "cutover", COPY]).unwrap();
    assert!(refused.code == 4 && refused.stderr.contains("--force"), "{refused:?}");
    let report = task(&fixture, "cutover", &["--force"]);
    let clicks = json!({"topic": "clicks", "partition": 0, "targetTopic": "clicks", "copiedOffset": 7, "endOffset": null});
    assert_eq!((&report["result"], &report["partitions"][0]), (&json!("done"), &clicks));
    assert!(report["warnings"][0].as_str().unwrap().contains("unreachable"), "{report}");
    assert_eq!(consume(&fixture.target, "app", "clicks", 1), ["clicks 3"]);
    assert!(
        fixture
            .cluster
            .cli_ok(&["task", "history", COPY])
            .unwrap()
            .contains("forced; clicks/0 at 7")
    );
}

#[test]
#[ignore = "long"]
fn at_least_once_copy_is_cut_over() {
    let fixture = two_topics("shards: 2\ndelivery: at_least_once\nsyncGroups: {match: [app]}");
    consume(&fixture.source, "app", "orders", 3);
    write(&fixture.source, "orders", "orders", 5..7);
    let report = task(&fixture, "cutover", &[]);
    assert_eq!(report["groups"][0]["state"], "translated", "{report}");
    assert_eq!(report["partitions"][1]["copiedOffset"], 7, "{report}");
    assert_eq!(
        consume(&fixture.target, "app", "orders", 4),
        ["orders 3", "orders 4", "orders 5", "orders 6"]
    );
}

/// Starts a copy that prefixes topics with `a.`, and one in the other direction, called `back`.
fn copy_both_ways(fixture: &CopyFixture) {
    let (a, b) = (&fixture.source, &fixture.target);
    let lines = |own, other| {
        format!(
            "shards: 1\nsyncGroups: {{match: [app]}}\ntopics: [{{all: true, exclude: ['{other}.*'], rename: '{own}.{{topic}}'}}]"
        )
    };
    fixture.copy(&lines("a", "b")).unwrap();
    let back = CopyDocument {
        name: "back",
        source: &b.bootstrap(),
        target: &a.bootstrap(),
        lines: &lines("b", "a"),
    };
    let file = fixture.cluster.document("back", &back.yaml()).unwrap();
    let apply = [
        "task",
        "apply",
        "-f",
        file.to_str().unwrap(),
        "--override",
        "topics_match",
        "--start",
        "--wait",
    ];
    fixture.cluster.cli_ok(&apply).unwrap();
    fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
}

/// Resets the group on the target to an offset behind its source offset, and afterwards restores it.
fn check_reset_is_not_undone(fixture: &CopyFixture) {
    let b = &fixture.target;
    let target =
        Topics::new(&Settings::for_inspection(&[b.bootstrap()], &Default::default()).unwrap())
            .unwrap();
    let reset = |offset| GroupOffset {
        topic: "a.orders".to_owned(),
        partition: 0,
        offset,
        metadata: String::new(),
    };
    let before = b.group_offsets("app", "a.orders").unwrap()[&0].try_into().unwrap();
    target.alter_group_offsets("app", &[reset(5)], TIMEOUT).unwrap();
    until("the reset is seen", || {
        target.group_offsets("app", TIMEOUT).unwrap()[0].metadata == "tidewire superseded"
    });
    assert_eq!(
        task(fixture, "cutover", &["--dry-run"])["groups"][0]["offsets"][0]["targetOffset"],
        5
    );
    target.alter_group_offsets("app", &[reset(before)], TIMEOUT).unwrap();
}

#[test]
#[ignore = "long"]
fn group_returns_to_the_source_without_reading_records_again() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    let (a, b) = (&fixture.source, &fixture.target);
    a.create_topic("orders", 1, &[]).unwrap();
    // Aborted records give the two clusters different offsets.
    let mut writer = Writer::start(a, "none", Some("aborting")).unwrap();
    writer.begin().unwrap();
    writer.send("orders", &vec![ProducerRecord::value("aborted"); 7]).unwrap();
    writer.abort().unwrap();
    let written = write(a, "orders", "order", 0..100);
    copy_both_ways(&fixture);
    let wait_for = |kafka: &Kafka, topic: &str, next: &str| {
        let records = Reader::all(kafka, &[topic]).unwrap();
        let record =
            records.iter().find(|it| it.value.as_deref() == Some(next.as_bytes())).unwrap();
        let expected = BTreeMap::from([(0, record.offset)]);
        until(&format!("{next} is next in {topic}"), || {
            kafka.group_offsets("app", topic).unwrap() == expected
        });
    };

    let mut read = consume(a, "app", "orders", 10);
    wait_for(b, "a.orders", "order 10");
    read.extend(consume(b, "app", "a.orders", 50));
    wait_for(a, "orders", "order 60");
    // Once it has returned, the group is synchronized forward again.
    read.extend(consume(a, "app", "orders", 20));
    wait_for(b, "a.orders", "order 80");

    check_reset_is_not_undone(&fixture);

    // After a cutover, the group also reads what producers write to the target.
    task(&fixture, "cutover", &[]);
    write(b, "a.orders", "moved", 0..3);
    read.extend(consume(b, "app", "a.orders", 22));
    let end = a.end_offsets("orders").unwrap().stable;
    until("the group is at the end of the source", || {
        a.group_offsets("app", "orders").unwrap() == end
    });
    assert_eq!(read[..100], written);
}

#[test]
#[ignore = "long"]
fn group_returns_from_restamped_records_only_once_it_has_read_them_all() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    let (a, b) = (&fixture.source, &fixture.target);
    a.create_topic("orders", 1, &[]).unwrap();
    b.create_topic("a.orders", 1, &[("message.timestamp.type", "LogAppendTime")]).unwrap();
    write(a, "orders", "order", 0..10);
    copy_both_ways(&fixture);

    consume(b, "app", "a.orders", 4);
    until("the group is reported", || {
        let log = fixture.cluster.cli_ok(&["task", "logs", "back"]).unwrap();
        log.contains("cannot translate the offset of consumer group app")
    });
    assert_eq!(a.group_offsets("app", "orders").unwrap(), BTreeMap::new());

    consume(b, "app", "a.orders", 6);
    until("the group is at the end of the source", || {
        a.group_offsets("app", "orders").unwrap() == BTreeMap::from([(0, 10)])
    });
}

#[test]
#[ignore = "long"]
fn console_pauses_verifies_and_cuts_over_topics() -> anyhow::Result<()> {
    let fixture = two_topics("shards: 1");
    let browser = &Browser::start()?;
    let open = |tab: &str| browser.open(&format!("{}/tasks/{COPY}/{tab}", fixture.cluster.console));
    open("partitions?search=clicks")?;
    browser.click("Pause topic")?;
    browser.wait_for("#partitions", "Paused")?;
    inspect(browser, "topic-paused")?;
    browser.click("Resume")?;
    until("the topic is resumed", || task(&fixture, "get", &[])["heldTopics"] == json!({}));

    write(&fixture.target, "orders", "foreign", 0..1);
    open("verify")?;
    browser.click("Verify")?;
    browser.wait_for("#verification", "is not in the source")?;
    inspect(browser, "copy-verified")?;

    open("cutover")?;
    browser.fill("Topics", "clicks")?;
    browser.click("Check")?;
    browser.wait_for("main", "Nothing prevents the cutover")?;
    inspect(browser, "cutover-ready")?;
    browser.fill("Task name", COPY)?;
    browser.click("Cut over")?;
    browser.wait_for("#cut-over-done", &fixture.target.bootstrap())?;
    assert_eq!(task(&fixture, "get", &[])["heldTopics"], json!({"clicks": "cut_over"}));
    inspect(browser, "cutover-done")
}
