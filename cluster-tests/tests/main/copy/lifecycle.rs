//! Adding, removing and pausing topics, and the end of a copy task.

use tidewire_cluster_tests::prelude::*;

use super::{copy_two_topics, fill};

#[test(guarantee = "Topics can be added and removed while the others continue")]
fn add_and_remove_topics_then_terminate_and_delete() {
    let task = CopyTask::new(1);
    fill(&task.source, "orders", 2, 20);
    fill(&task.source, "clicks", 2, 20);
    let lines = |topics: &str| format!("shards: 2\ntopics: [{{match: [{topics}]}}]");
    task.start(&lines("orders"));
    task.prove(&["orders"]);
    task.update(&lines("orders, clicks"));
    task.prove(&["orders", "clicks"]);

    task.update(&lines("clicks"));
    task.wait_for(|status| {
        let has_only_clicks = |shard: &Value| {
            shard["phase"] == "Synchronizing" && shard["position"]["partitions"]["orders"].is_null()
        };
        items(&status["shards"]).all(has_only_clicks)
    });
    task.source.write("orders", "after", 0..20);
    task.source.write("clicks", "after", 0..20);
    assert_eq!(task.prove(&["clicks"]), 40, "the remaining topic must keep its position");
    assert_eq!(task.target.values("orders").len(), 20, "a removed topic must not be copied");
    let revisions = &task.query("history")["revisions"];
    assert_eq!(revisions[1]["changes"][0]["new"], "clicks", "{revisions}");
    assert_eq!(revisions[2]["changes"][0]["old"], "orders", "{revisions}");

    task.run("terminate");
    task.wait("Terminated");
    task.exits("start", 4, &["delete"]);
    task.exits("resume", 4, &["delete"]);
    task.run("delete --yes");
    until("the task is deleted", || task.output("get").code == 3);
    assert_eq!(task.target.values("clicks").len(), 40, "deletion must keep the target topics");
}

#[test(guarantee = "A topic can be paused and rewound while the others continue")]
fn topic_is_paused_rewound_and_resumed_while_others_continue() {
    let lines = "shards: 2\ntopics: [{match: ['/orders|c.*s/']}]";
    let mut task = copy_two_topics(CopyTask::new(2), lines);
    task.exits("pause --topic clickss", 3, &["did you mean clicks?"]);
    assert_eq!(
        task.query("pause --topic clicks --wait")["heldTopics"],
        json!({"clicks": "paused"})
    );
    task.source.write("clicks", "clicks", 5..8);
    faults::kill_owner(&mut task).unwrap();
    task.source.write("orders", "orders", 5..8);
    until("the other topic is copied", || task.target.values("orders").len() == 8);
    task.wait_for(|status| {
        status["error"]["object"] == "source topic clicks"
            && status["health"] == "degraded"
            && status["caughtUp"] == false
    });
    assert_eq!(task.target.values("clicks").len(), 5);
    task.cluster.wait_for_sample(r#"tidewire_task_held_topics{task="mirror",state="paused"} 1"#);

    task.exits("rewind --to orders=earliest --yes", 4, &["--topic"]);
    assert_eq!(task.query("rewind --to clicks/0=7 --yes")["desired"], "running");
    task.run("resume --topic clicks");
    task.prove(&["orders"]);
    assert_eq!(task.target.values("clicks")[4..], ["clicks 4", "clicks 7"]);
}
