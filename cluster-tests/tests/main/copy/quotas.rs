//! A copy task whose user may create only one partition per second on the target.

use tidewire_cluster_tests::prelude::*;

use super::fill;

/// Runs `test` with the document lines of a task whose client ID has the quota.
fn under_mutation_quota(client: &str, test: impl FnOnce(&CopyTask, &str)) {
    let task = CopyTask::new(1);
    let alter = format!("--bootstrap-server {} --alter --client {client}", task.target.bootstrap());
    task.target.configs_tool(&format!("{alter} --add-config controller_mutation_rate=1")).unwrap();
    test(&task, &format!("shards: 1\ntarget.properties: {{client.id: {client}}}"));
    task.target.configs_tool(&format!("{alter} --delete-config controller_mutation_rate")).unwrap();
}

/// Validating the positions topic alone uses up the quota for longer than a precheck may take.
#[test]
fn copy_starts_although_the_precheck_uses_up_the_mutation_quota() {
    under_mutation_quota("slow-precheck", |task, lines| {
        fill(&task.source, "orders", 2, 5);
        task.start(lines);
        assert_eq!(task.prove(&["orders"]), 5);

        // A new topic waits for the quota, and the others continue.
        fill(&task.source, "clicks", 1, 5);
        task.wait_for_log(&["quota controller_mutation_rate"]);
        task.source.write("orders", "later", 0..5);
        until("the first topic is copied", || task.target.values("orders").len() == 10);
        assert!(!task.target.topics().unwrap().contains(&"clicks".to_owned()));
    });
}

#[test]
fn startup_names_the_mutation_quota_while_it_waits() {
    under_mutation_quota("slow-startup", |task, lines| {
        // The topic waits for its own validation, which the dead-letter topic's creation reveals.
        fill(&task.source, "orders", 25, 5);
        let options = "delivery: at_least_once\nonBadRecord: {deadLetterTopic: rejected}";
        task.cluster.apply(task.document(&format!("{lines}\n{options}")), "--start");
        task.wait_for(|status| {
            let step = status["shards"][0]["startupStep"].as_str();
            step.is_some_and(|step| step.contains("the quota controller_mutation_rate"))
        });
        assert_eq!(task.prove(&["orders"]), 5);
    });
}
