//! Each periodic job is a problem of its task while it fails or hangs.

use std::collections::BTreeSet;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::mock_registry::MockRegistry;

const FLAGS: &str = "failing_job=1s,max_job_round=2s,target_log_poll=1s";

const POSTGRES_JOBS: &[&str] = &[
    "source_wal",
    "source_tables",
    "source_catalog",
    "source_hosts",
    "slot_copies",
    "heartbeat",
    "cleanup_policies",
    "backfills",
    "comparisons",
    "target_topics",
    "target_offsets",
    "target_logs",
];

const COPY_JOBS: &[&str] = &[
    "source_topics",
    "source_offsets",
    "target_topics",
    "target_offsets",
    "target_logs",
    "topic_settings",
    "offset_maps",
    "group_sync",
    "config_sync",
    "acl_sync",
    "schema_sync",
];

/// Makes each job fail and then hang, and waits for its problem to begin and to end.
fn disrupt_in_turn(task: &impl Task, jobs: &[&str]) -> Result<()> {
    for job in jobs {
        let problem = |status: &Value| {
            items(&status["problems"])
                .find(|problem| problem["cause"] == *job)
                .map(Value::to_string)
        };
        for (action, text) in
            [("fail", "made the round fail"), ("hang", "has not finished a round")]
        {
            task.cluster().points.while_set(job, action, || {
                task.wait_for(|status| {
                    problem(status).is_some_and(|problem| problem.contains(text))
                });
            })?;
            task.wait_for(|status| problem(status).is_none());
        }
    }
    task.wait_for(|status| status["problemCount"] == 0);
    Ok(())
}

#[test]
fn each_job_of_a_postgres_task_is_a_problem_while_it_fails_or_hangs() -> Result<()> {
    let builder = CdcTask::named("disrupted-jobs").cluster(TestCluster::with_flag(FLAGS));
    let mut task = builder.with("source.heartbeat: {mode: table, interval: 1s}").start();
    disrupt_in_turn(&task, POSTGRES_JOBS)?;

    task.insert(1..=3);
    assert_eq!(task.ids(), [1, 2, 3]);
    Ok(())
}

#[test]
fn each_job_of_a_copy_is_a_problem_while_it_fails_or_hangs() -> Result<()> {
    let (old, new) = (MockRegistry::start()?, MockRegistry::start()?);
    let task = CopyTask::between(
        acl_broker().clone(),
        acl_broker().clone(),
        TestCluster::with_flag(FLAGS),
    );
    task.source.create_topic("disrupted-jobs", 1, &[])?;
    // A source without ACLs would make their synchronization fail.
    task.source.allow("User:ANONYMOUS", "ALL", "disrupted-jobs")?;
    task.start(&format!(
        "shards: 1
         topics: [{{match: [disrupted-jobs], rename: 'copied-{{topic}}'}}]
         syncGroups: {{match: ['disrupted-*']}}
         syncAcls: true
         schemas: {{source: {{url: '{}'}}, target: {{url: '{}'}}, sync: true}}",
        old.url, new.url
    ));
    disrupt_in_turn(&task, COPY_JOBS)?;

    task.source.write("disrupted-jobs", "order", 0..5);
    task.catch_up();
    task.exits("verify", 0, &[]);
    Ok(())
}

#[test]
fn manual_lists_the_same_jobs() {
    let page = include_str!("../../../../docs/reference/problems.md");
    let section = page.split("## Periodic jobs").nth(1).unwrap();
    let first_cells = section.lines().filter_map(|line| line.split('|').nth(1)).skip(2);
    let listed = first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let tested = POSTGRES_JOBS.iter().chain(COPY_JOBS).copied();
    assert_eq!(BTreeSet::from_iter(listed), BTreeSet::from_iter(tested));
}
