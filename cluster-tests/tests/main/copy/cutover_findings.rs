//! Cutovers that must not succeed, because a client would miss records or could not run.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::application::Application;
use tidewire_testbed::client_library::Library;
use tidewire_testbed::servers::KafkaOptions;
use tidewire_testbed::wait::TIMEOUT;

use super::{blocking_findings, consume, fill, unread};
use crate::broker_admin::BrokerAdmin as _;

#[test(
    main_path,
    guarantee = "A cutover fails if a group would miss records, and the topics that are not \
                 copied are listed"
)]
fn group_that_would_miss_records_blocks_until_it_is_repaired_or_accepted() {
    let task = CopyTask::new(1);
    let CopyTask { source, target, .. } = &task;
    for topic in ["late", "early", "other", "count-totals-changelog"] {
        fill(source, topic, 1, 100);
    }
    task.start("shards: 1\nstart: latest\ntopics: [{match: [late, early]}]\nsyncGroups: {match: ['*'], exclude: [stray]}");
    task.catch_up();
    // One producer has moved while another still writes to the source.
    target.write("early", "moved", 0..20);
    source.write("early", "early", 100..105);
    task.catch_up();
    let offsets = [
        ("behind", "late", 60),
        ("drained", "early", 105),
        ("count", "late", 100),
        ("stray", "late", 100),
    ];
    for (group, topic, offset) in
        offsets.into_iter().chain([("wide", "late", 100), ("wide", "other", 5)])
    {
        source.commit(group, topic, offset, "");
    }

    let expected = json!({
        "missed:behind": 40, "skipped:drained": 20, "uncopied:count": null, "uncopied:wide": null, "not_synchronized:stray": null
    });
    assert_eq!(blocking_findings(&task, "--dry-run").0, expected);
    let (findings, report) = blocking_findings(&task, "");
    assert_eq!(findings, expected);
    assert_eq!(report["uncopiedTopics"], json!(["count-totals-changelog", "other"]));
    task.exits(
        "cutover --accept behind",
        4,
        &[
            "would miss 40 records",
            "--to late/0=60 --yes",
            "--to-offset 0 --execute --topic early:0",
            "--accept behind matches no finding",
        ],
    );
    assert_eq!(task.status()["heldTopics"], json!({}));

    task.pause();
    task.run("rewind --to late/0=60 --yes");
    task.resume();
    task.catch_up();
    target.commit("drained", "early", 0, "");
    let accept = "--accept uncopied:* --accept not_synchronized:stray";
    assert_eq!(blocking_findings(&task, accept).0, json!({"moved:drained": null}));
    let report = task.run(&format!("cutover {accept} --accept moved:drained"));
    assert_mentions(&report, &["does not copy these topics", "  count-totals-changelog"]);
    assert_eq!(unread(target, "behind", "late").unwrap()[..1], ["late 60"]);
    assert_eq!(unread(target, "drained", "early").unwrap().len(), 25);
    assert_mentions(&task.run("history"), &["accepted moved:drained"]);

    // The map tells the copies from the records of the producer that moved.
    assert_eq!(task.query("verify --topic early")["partitions"][0]["result"], "match");

    task.run("cutover");
    source.commit("behind", "late", 70, "");
    assert_eq!(blocking_findings(&task, "").0, json!({"late_commit:behind": null}));
    task.run("resume --topic late");
    task.run(&format!("cutover {accept}"));
    assert_eq!(unread(target, "behind", "late").unwrap()[..1], ["late 70"]);
}

#[test(guarantee = "A copy retains what its source does and the ACLs are known, or the cutover \
                 refuses")]
fn inherited_retention_is_copied_or_blocks_and_so_do_unreadable_acls() -> Result<()> {
    const LAG: &str = "min.compaction.lag.ms";
    const WEEK: &str = "604800000";
    let mut options = KafkaOptions::authorizing();
    options.settings.push((format!("log.cleaner.{LAG}"), WEEK.to_owned()));
    let task = CopyTask::between(Broker::start(options), Broker::lease(), TestCluster::start(1, 1));
    let CopyTask { source, target, .. } = &task;
    let compacted = [("cleanup.policy", "compact,delete")];
    source.create_topic("created", 1, &compacted)?;
    source.create_topic("existing", 1, &compacted)?;
    target.create_topic("existing", 1, &compacted)?;
    let version =
        |value| ProducerRecord { key: Some("key".into()), ..ProducerRecord::value(value) };
    source.send("existing", &["old", "new"].map(version));
    // The first ACL of the cluster denies all other operations on it. The broker itself needs this
    // one.
    source.allow_cluster("User:ANONYMOUS", "CLUSTER_ACTION")?;

    task.start("shards: 1\nsyncAcls: true");
    task.catch_up();
    let lag = || json!(target.config_overrides("created").unwrap())[LAG].take();
    assert_eq!(lag(), WEEK);
    assert_eq!(task.wait_for_problem(&format!("has {LAG} 0"))["topic"], "existing");
    for (own, effective) in [(Some("5"), "5"), (None, WEEK)] {
        source.alter_topic_config("created", &[(LAG, own)])?;
        until("the copy has the source's effective lag", || lag() == effective);
    }

    let (findings, report) = blocking_findings(&task, "");
    assert_eq!(findings, json!({"retention:existing": null, "unchecked:acls": null}));
    let fixes = [&format!("--add-config {LAG}={WEEK}"), "Describe on the source cluster"];
    assert_mentions(&report["findings"].to_string(), &fixes);

    // This leaves what compaction would.
    target.delete_records("existing", 0, 1)?;
    target.alter_topic_config("existing", &[(LAG, Some(WEEK))])?;
    assert_mentions(&task.exits("verify --topic existing", 4, &[]).stdout, &[LAG]);
    let cutover = "cutover --dry-run --accept unchecked:acls --accept purged:existing/0";
    assert_eq!(task.query(cutover)["result"], "ready");
    Ok(())
}

#[test]
fn missing_acls_block_and_other_settings_are_listed() {
    let [source, target] =
        [(); 2].map(|()| Broker::start(KafkaOptions::with_anonymous_superuser()));
    let task = CopyTask::between(source, target, TestCluster::start(1, 1));
    let CopyTask { source, target, .. } = &task;
    source
        .create_topic(
            "orders",
            1,
            &[("message.timestamp.type", "LogAppendTime"), ("retention.ms", "86400000")],
        )
        .unwrap();
    source.commit("app", "orders", 0, "");
    source.allow("User:reader", "READ", "orders").unwrap();
    source.allow_group("User:reader", "READ", "app").unwrap();
    source.allow("User:writer", "WRITE", "orders").unwrap();
    source.allow_transactions("User:writer", "WRITE", "shop-").unwrap();
    task.start("shards: 1\nsyncAcls: true\nsyncGroups.match: [app]");
    target.create_topic("later", 6, &[]).unwrap();
    source.create_topic("later", 2, &[]).unwrap();
    assert_eq!(task.wait_for_problem("has 6 partitions but the source has 2")["topic"], "later");

    let (findings, report) = blocking_findings(&task, "");
    assert_eq!(findings, json!({"acls:User:reader": null, "acls:User:writer": null}));
    let commands = [
        "User:reader --operation Read --group app",
        "User:writer --operation Write --topic orders",
        "--transactional-id shop- --resource-pattern-type prefixed",
    ];
    assert_mentions(&report["findings"].to_string(), &commands);

    target.allow("User:reader", "READ", "orders").unwrap();
    target.allow_group("User:reader", "READ", "app").unwrap();
    target.allow("User:writer", "ALL", "orders").unwrap();
    target.allow_transactions("User:writer", "WRITE", "shop").unwrap();
    let warnings = [
        "message.timestamp.type=LogAppendTime,retention.ms=86400000",
        "copy of topic later: has 6 partitions",
    ];
    assert_mentions(&task.query("cutover")["warnings"].to_string(), &warnings);
}

#[test]
fn streams_and_share_groups_move_and_an_unrelated_share_group_blocks_nothing() -> Result<()> {
    let settings = ["unstable.api.versions.enable", "unstable.feature.versions.enable"];
    let settings = settings.map(|key| (key.to_owned(), "true".to_owned())).into();
    let source = Broker::start(KafkaOptions { settings, ..KafkaOptions::default() });
    let task = CopyTask::between(source, Broker::lease(), TestCluster::start(1, 1));
    let CopyTask { source, target, .. } = &task;
    fill(source, "words", 1, 100);
    source.create_topic("counts", 1, &[])?;
    let streams = Application::start(source, "count", "streams", "words", "counts")?;
    let jobs = fill(source, "jobs", 1, 30);
    source.delete_records("jobs", 0, 5)?;
    fill(source, "stays", 1, 5);
    source.set_share_offset("unrelated", "stays", 2)?;
    source.set_share_offset("queue", "jobs", 5)?;
    let acknowledged = [&jobs[5..12], &jobs[20..21]].concat();
    Application::share(source, "queue", "jobs", &acknowledged)?;
    let start = source.share_offsets("queue", "jobs")?[&0];
    assert!((5..=12).contains(&start), "{start}");
    source.set_share_offset("done", "jobs", 5)?;
    Application::share(source, "done", "jobs", &jobs[5..])?;
    until("the words are counted", || source.values("counts").len() == 100);
    streams.stop()?;
    assert!(source.client().group_membership(TIMEOUT)?.is_empty(), "none is a consumer group");

    let topics = "shards: 2\ntopics: [{all: true, exclude: [stays]}]";
    task.start(&format!("{topics}\nsyncGroups.match: [count]"));
    task.catch_up();
    assert_eq!(
        blocking_findings(&task, "--dry-run").0,
        json!({"not_synchronized:done": null, "not_synchronized:queue": null})
    );
    task.update(&format!("{topics}\nsyncGroups.match: ['*']"));
    until("the share group is synchronized", || {
        target.share_offsets("queue", "jobs").is_ok_and(|it| it.get(&0) == Some(&(start - 5)))
    });
    let report = task.query("cutover");
    let states = items(&report["groups"]).map(|it| json!([it["name"], it["state"]]));
    assert_eq!(
        Value::from_iter(states),
        json!([["count", "translated"], ["done", "translated"], ["queue", "translated"]])
    );
    let repeats = format!("share group queue may receive up to {} record", 13 - start);
    assert_mentions(&report["warnings"].to_string(), &[&repeats, "done receives no record again"]);
    assert!(target.share_offsets("done", "jobs")?[&0] >= 25);
    assert_eq!(unread(target, "count", "words"), Some(Vec::new()));
    let rest = &source.values("jobs")[usize::try_from(start)? - 5..];
    assert_eq!(Application::share(target, "queue", "jobs", rest)?, rest);
    // Another cutover must not reset what the group has acknowledged on the target.
    task.run("resume --topic jobs");
    assert_eq!(blocking_findings(&task, "--dry-run").0, json!({"moved:queue": null}));
    Ok(())
}

#[test]
#[ignore = "needs Go"]
fn group_with_a_kafka_go_member_is_a_finding() -> Result<()> {
    let task = CopyTask::new(1);
    fill(&task.source, "orders", 1, 5);
    for group in ["java", "kafka-go"] {
        consume(&task.source, group, "orders", 5);
    }
    task.start("shards: 1\nsyncGroups.match: ['*']");
    task.catch_up();
    assert_eq!(task.query("cutover --dry-run")["findings"], json!([]));

    let mut member = Library::KafkaGo.consume(&task.source.bootstrap(), "orders")?;
    let mut writer = Writer::start(&task.source, "none", Some("shop"))?;
    writer.begin()?;
    writer.send("orders", &[ProducerRecord::value("last")])?;
    writer.commit()?;
    assert_eq!(member.values(1)?, ["last"]);
    task.catch_up();

    assert_eq!(blocking_findings(&task, "").0, json!({"unsupported_client:kafka-go": null}));
    assert_eq!(task.query("cutover --accept unsupported_client:kafka-go")["result"], "done");
    Ok(())
}
