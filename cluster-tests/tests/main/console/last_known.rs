//! The tables and verdicts of a task that is paused or has failed.

use tidewire_cluster_tests::prelude::*;

fn page(task: &CdcTask, tab: &str) -> Result<String> {
    let agent: ureq::Agent = ureq::Agent::config_builder().proxy(None).build().into();
    let url = format!("{}/tasks/{}/{tab}", task.cluster.console, task.name);
    Ok(agent.get(url).call()?.into_body().read_to_string()?)
}

/// Checks the API, the command line and the console, and returns the table's JSON.
fn assert_last_known(task: &CdcTask) -> Result<Value> {
    let status = task.wait_for(|status| status["lastKnownTables"][0]["name"] == "public.t");
    let table = status["lastKnownTables"][0].clone();
    assert_eq!(table["topic"], task.name.as_str());
    assert_eq!(table["verdict"]["result"], "matched");
    assert_eq!((&status["tables"], &status["caughtUp"]), (&json!([]), &json!(false)));
    assert_ne!(status["health"], "healthy");

    assert_mentions(&task.run("get"), &["matched 1 (last known)", "last known tables: 1"]);
    assert_mentions(&page(task, "tables")?, &["shown as last known", "public.t", "Matched"]);
    assert_mentions(&page(task, "records?table=public.t")?, &["4711"]);
    Ok(table)
}

#[test]
fn stopped_task_shows_its_last_known_tables_also_after_a_restart_of_the_coordinator() -> Result<()>
{
    let mut task = CdcTask::named("last-known")
        .cluster(TestCluster::start(1, 1))
        .with("format: {type: debezium_json, flatten: {}}")
        .start();
    task.insert(4711..=4711);
    task.catch_up();
    task.run("verify");
    task.wait_for(|status| status["tables"][0]["verdict"]["result"] == "matched");

    task.pause();
    assert_eq!(assert_last_known(&task)?["inserts"], 1, "from the final report");

    let leader = task.cluster.leader()?.name;
    task.cluster.kill(&leader)?;
    task.cluster.restart(&leader)?;
    assert_eq!(assert_last_known(&task)?["inserts"], Value::Null, "from the position");

    task.resume();
    let status = task.wait_for(|status| status["tables"][0]["name"] == "public.t");
    assert_eq!(status["lastKnownTables"], Value::Null);

    task.drop_slot("");
    task.wait("Failed");
    assert_last_known(&task).map(drop)
}
