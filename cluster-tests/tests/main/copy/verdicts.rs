//! The verdicts on the topics of a copy, and the signs of a wrong target.

use tidewire_cluster_tests::prelude::*;

use super::{blocking_findings, fill};

const COPY_AGAIN: [&str; 3] = ["pause", "rewind", "resume"];

/// Starts a copy of 100 records in `orders`, and waits until that has matched.
fn start_matched() -> CopyTask {
    start_matched_with("shards: 1")
}

fn start_matched_with(lines: &str) -> CopyTask {
    let cluster = TestCluster::with_flag("target_log_poll=1s,open_transaction=2s");
    let task = CopyTask::between(Broker::lease(), Broker::lease(), cluster);
    fill(&task.source, "orders", 1, 100);
    task.start(lines);
    wait_for_verdict(&task, "matched");
    task
}

fn wait_for_verdict(task: &CopyTask, result: &str) -> Value {
    task.wait_for(|status| status["verdicts"]["orders"]["result"] == result)
}

#[test(guarantee = "Records that are deleted in a copy's target are a problem, and the cutover \
                 refuses")]
fn deleted_copies_are_a_problem_until_they_are_copied_again() -> Result<()> {
    let task = start_matched();
    task.target.delete_records("orders", 0, 60)?;

    let problem = task.wait_for_cause("differs");
    assert_mentions(&problem.to_string(), &["60 missing records"]);
    assert_eq!(
        blocking_findings(&task, "--dry-run").0,
        json!({"differs:orders": null, "purged:orders/0": null})
    );

    task.follow_remedy(&problem, &COPY_AGAIN);
    task.catch_up();
    assert_eq!(task.target.values("orders")[40..], task.source.values("orders"));
    assert_eq!(wait_for_verdict(&task, "sampled")["problemCount"], 0);
    task.exits("verify", 1, &[]);
    assert_eq!(wait_for_verdict(&task, "sampled")["problemCount"], 0, "the repeats are no problem");
    task.run("cutover --dry-run");
    Ok(())
}

#[test]
fn size_limit_that_is_far_from_reached_explains_no_deletion() -> Result<()> {
    let task = start_matched_with("shards: 1\nnewTopics.configs: {retention.bytes: '1073741824'}");
    assert_eq!(task.target.config_overrides("orders")?["retention.bytes"], "1073741824");
    task.target.delete_records("orders", 0, 60)?;
    assert_mentions(&task.wait_for_cause("differs").to_string(), &["60 missing records"]);
    assert_mentions(&blocking_findings(&task, "--dry-run").0.to_string(), &["purged:orders/0"]);
    Ok(())
}

#[test]
fn cutover_passes_after_old_records_of_transactions_have_expired_in_the_target() -> Result<()> {
    let task = CopyTask::between(Broker::lease(), Broker::lease(), TestCluster::start(1, 1));
    task.source.create_topic("orders", 1, &[("retention.ms", "-1")])?;
    let mut writer = Writer::start(&task.source, "none", Some("history"))?;
    for number in 0..5 {
        let old = ProducerRecord { timestamp: Some(1_000_000), ..ProducerRecord::value([number]) };
        writer.begin()?;
        writer.send("orders", &vec![old; 10])?;
        writer.commit()?;
    }
    task.start("shards: 1");
    task.prove(&["orders"]);

    task.target.alter_topic_config("orders", &[("retention.ms", Some("604800000"))])?;
    task.target.delete_records("orders", 0, 45)?;
    task.run("cutover --dry-run --accept retention:orders");
    Ok(())
}

#[test]
fn copy_that_is_made_again_with_append_has_a_problem_until_that_is_dismissed() {
    let task = start_matched();
    task.run("delete --yes");
    let document = task.document("shards: 1\nexistingData: append");
    task.cluster.apply(document, "--start --wait");
    task.catch_up();
    assert_eq!(task.target.values("orders").len(), 200);

    task.exits("verify", 1, &[]);
    let problem = task.wait_for_cause("differs");
    assert_mentions(&problem.to_string(), &["100 extra records"]);
    assert_mentions(&task.query("cutover --dry-run").to_string(), &["100 extra records"]);
    task.exits("dismiss --topic order", 4, &["has no verdict"]);
    task.follow_remedy(&problem, &["dismiss"]);
    assert_mentions(&task.run("describe"), &["TOPIC", "differs (accepted)"]);
    task.exits("verify", 1, &[]);
    assert_eq!(wait_for_verdict(&task, "differs")["problemCount"], 0);
}

#[test(guarantee = "An open transaction in a target topic is a problem that names its producer")]
fn open_transaction_of_another_producer_is_a_problem_whose_command_aborts_it() -> Result<()> {
    let task = start_matched();
    let mut stranger = Writer::start(&task.target, "none", Some("stranger"))?;
    stranger.begin()?;
    stranger.send("orders", &[ProducerRecord::value("uncommitted")])?;
    task.source.write("orders", "orders", 100..150);

    let problem = task.wait_for_cause("target_transaction");
    assert_mentions(&problem.to_string(), &["transactional.id stranger"]);
    let [abort] = commands(&problem)[..] else { panic!("{problem}") };
    task.target.transactions_tool(abort.trim_start_matches("kafka-transactions.sh"))?;
    assert_eq!(task.prove(&["orders"]), 150);
    task.wait_for(|status| status["problemCount"] == 0);
    Ok(())
}

#[test]
fn open_transaction_whose_first_record_was_deleted_is_found_by_its_own_offset() -> Result<()> {
    let task = start_matched();
    let mut stranger = Writer::start(&task.target, "none", Some("stranger"))?;
    let start = task.target.end_offsets("orders")?.written[&0];
    stranger.begin()?;
    stranger.send("orders", &vec![ProducerRecord::value("uncommitted"); 2])?;
    task.target.delete_records("orders", 0, start + 1)?;

    // An earlier poll may have seen the whole transaction, so wait for a new owner.
    task.pause();
    task.resume();
    let problem = task.wait_for_cause("target_transaction").to_string();
    assert_mentions(&problem, &["transactional.id stranger", &format!("at offset {start},")]);
    Ok(())
}

#[test]
fn init_says_that_a_copy_keeps_records_for_longer_than_its_source() -> Result<()> {
    let [source, target] = [Broker::lease(), Broker::lease()];
    source.create_topic("orders", 1, &[("retention.ms", "3600000")])?;
    let init = format!("init --source {} --brokers {}", source.bootstrap(), target.bootstrap());
    let [_, notes] = Machine::default().exits(&init, 0);
    assert_mentions(&notes, &["keeps records for longer", "retention.ms"]);
    Ok(())
}
