//! Watches and operates a running cluster in a browser.

use tidewire_browser::{Browser, Key};
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::free_port;

use super::{inspect, open};

#[test]
#[ignore = "needs a browser"]
fn open_page_follows_failovers_and_marks_stale_data() -> Result<()> {
    let mut task = CdcTask::named("console-live").cluster(TestCluster::start(3, 2)).start();
    let browser = &Browser::start()?;
    open(browser, &task.cluster, "/tasks/console-live")?;
    browser.run("window.isSamePage = true", &[])?;
    let owner = task.settled_owner()?;
    browser.wait_for("#owner", &owner.name)?;
    let mut rows = 0;
    let mut deliver = |task: &mut CdcTask| {
        task.insert(rows + 1..=rows + 100);
        rows += 100;
        browser.wait_for("#records", &rows.to_string())
    };

    task.cluster.kill(&owner.name)?;
    let survivor = task.cluster.nodes().iter().find(|node| **node != owner).unwrap().clone();
    browser.wait_for("#owner", &survivor.name)?;
    browser.wait_for("#failovers", "1")?;
    deliver(&mut task)?;

    let leader = task.cluster.wait_for_leader(None)?;
    task.cluster.kill(&leader.name)?;
    deliver(&mut task)?;
    let new_leader = task.cluster.wait_for_leader(Some(&leader.name))?;

    // With a second coordinator down, there is no quorum.
    task.cluster.kill(&new_leader.name)?;
    browser.wait_for("#stale", "Stale data")?;
    browser.wait_for("#stale", "leader")?;
    inspect(browser, "task-stale")?;
    task.cluster.restart(&new_leader.name)?;
    deliver(&mut task)?;
    browser.until("current data", || Ok(browser.text("#stale")?.is_empty()))?;
    assert_eq!(browser.run("return window.isSamePage", &[])?, true);

    browser.click("Shards")?;
    browser.wait_for(".timeline", &format!("moved from {} to {}", owner.name, survivor.name))?;
    inspect(browser, "task-shards")?;
    browser.click("Logs")?;
    browser.wait_for("#logs", &survivor.name)?;
    inspect(browser, "task-logs")?;
    browser.click("Cluster")?;
    browser.wait_for(&format!("[id='coordinator:{}']", leader.name), "Unreachable")?;
    inspect(browser, "cluster-failing")?;
    browser.click("Tasks")?;
    browser.wait_for("#dead-coordinators", &leader.name)?;
    inspect(browser, "tasks-dead-coordinator")
}

/// Adds a rule whose channel leads to a closed port, and makes it fire.
fn operate_alerts(task: &CdcTask, browser: &Browser) -> Result<()> {
    browser.click("Alerts")?;
    inspect(browser, "alerts-empty")?;
    browser.click("Channels")?;
    browser.click("Add webhook")?;
    browser.fill("Name", "ops")?;
    browser.fill("URL: value", &format!("http://127.0.0.1:{}/key", free_port()?))?;
    inspect(browser, "channel")?;
    browser.click("Save")?;
    browser.click("Test ops")?;
    browser.wait_for("main .callout.bad", "failed")?;
    inspect(browser, "channels")?;
    browser.click("Rules")?;
    browser.click("Add rule")?;
    browser.fill("Name", "paused")?;
    browser.click("ops")?;
    browser.click("Save")?;
    browser.wait_for("[data-problem]", "has no condition")?;
    browser.click("Paused")?;
    inspect(browser, "alert-rule")?;
    browser.click("Save")?;
    browser.wait_for("#rules", "Quiet")?;
    task.pause();
    browser.wait_for("#rules", "Firing")?;
    inspect(browser, "alerts")?;
    browser.click("History")?;
    browser.wait_for("#messages", "Fired")?;
    inspect(browser, "alert-history")?;
    task.resume();
    browser.click("Rules")?;
    browser.click("Edit paused")?;
    browser.click("Delete…")?;
    browser.click("Delete rule")?;
    browser.wait_for("#rules", "No alert rules")
}

fn release_and_recover(task: &mut CdcTask, browser: &Browser) -> Result<()> {
    task.pause();
    open(browser, &task.cluster, &format!("/tasks/{}", task.name))?;
    let confirmation = format!("{}{}", task.name, Key::Enter);
    browser.click("More")?;
    browser.click("Release…")?;
    browser.press(&confirmation)?;
    browser.wait_for("#phase", "Paused")?;
    task.insert(-1..=-1);
    browser.click("More")?;
    browser.click("Recover…")?;
    browser.wait_for("#confirmation", "does not exist any more")?;
    inspect(browser, "task-recover")?;
    browser.press(&confirmation)?;
    until("the missed row is repaired", || task.ids_in(&task.name).contains(&-1));
    Ok(())
}

fn operate_cluster(task: &CdcTask, browser: &Browser) -> Result<()> {
    let owner = task.settled_owner()?.name;
    browser.click("Cluster")?;
    browser.wait_for(&format!("[id='node:{owner}']"), "console-tour/0")?;
    inspect(browser, "cluster")?;
    browser.click(&format!("Drain {owner}"))?;
    browser.click("Drain node")?;
    browser.wait_for(&format!("[id='node:{owner}']"), "Drained")?;
    browser.click(&format!("Resume {owner}"))?;
    task.catch_up();
    assert_ne!(task.settled_owner()?.name, owner);

    browser.click("Drills")?;
    inspect(browser, "drills-empty")?;
    browser.fill("Longest interruption", "30s")?;
    browser.click("Review")?;
    browser.click("Run drill")?;
    browser.wait_for("#result", "Passed")?;
    browser.wait_for(".timeline", "Delivery resumed after")?;
    inspect(browser, "drill")?;
    browser.click("Drills")?;
    browser.wait_for("#drills", "Kill node")?;
    inspect(browser, "drills")
}

#[test]
#[ignore = "needs a browser"]
fn every_other_page_performs_its_actions() -> Result<()> {
    let mut task = CdcTask::named("console-tour")
        .schema(&format!(
            "{TABLE}; CREATE TABLE lines (id int PRIMARY KEY); INSERT INTO lines VALUES (1)"
        ))
        .with("objects.0.tables: [public.t, public.lines]")
        .cluster(TestCluster::start(1, 2))
        .start();
    task.insert(1..=10);
    let browser = &Browser::start()?;
    open(browser, &task.cluster, "/")?;
    operate_alerts(&task, browser)?;
    operate_cluster(&task, browser)?;
    open(browser, &task.cluster, "/tasks/console-tour")?;
    inspect(browser, "task")?;

    browser.click("More")?;
    browser.click("Snapshot…")?;
    browser.select("Table", "public.lines")?;
    inspect(browser, "task-snapshot")?;
    browser.click("Start snapshot")?;
    task.catch_up();
    assert_mentions(&task.run("history"), &["public.lines"]);
    browser.click("More")?;
    browser.click("Verify…")?;
    browser.fill("Table", "lines")?;
    browser.click("Verify")?;
    browser.wait_for("#verification", "The target matches the source")?;
    inspect(browser, "task-verify")?;
    browser.click("YAML")?;
    inspect(browser, "task-yaml")?;
    browser.click("Precheck")?;
    browser.click("Run precheck")?;
    inspect(browser, "task-precheck")?;

    release_and_recover(&mut task, browser)?;

    browser.click("Secrets")?;
    browser.fill("Name", "extra")?;
    browser.fill("Value", "never shown")?;
    browser.click("Store")?;
    browser.wait_for("#secrets", "extra")?;
    assert_eq!(browser.value("Value")?, "");
    inspect(browser, "secrets")?;
    browser.click("Delete ops-url")?;
    browser.click("Delete secret")?;
    browser.wait_for("#notice", "ops")?;
    browser.click("Audit log")?;
    browser.fill("Search by caller, object or action", "console secret")?;
    browser.wait_for("#entries tbody tr", "Refused")?;
    inspect(browser, "audit")?;

    // Only a replacement without a key stops the task.
    task.sql(
        "DROP TABLE lines; CREATE TABLE lines (id int); ALTER TABLE lines REPLICA IDENTITY FULL",
    );
    open(browser, &task.cluster, "/")?;
    browser.wait_for("#tasks .first-problem", "lines")?;
    inspect(browser, "tasks-failing")?;
    browser.click(&task.name)?;
    browser.wait_for(".problem .fix", "tidewire task resume")?;
    // The page may not read the clipboard, so the selection shows what the first problem's last
    // button copied. One script does both, because a live update would clear the selection.
    let script =
        "[...document.querySelectorAll('.problem:first-of-type [data-copy]')].at(-1).click();
                  return getSelection().toString()";
    let copied = browser.run(script, &[])?;
    assert_eq!(copied, format!("tidewire task resume {}", task.name));
    inspect(browser, "task-failing")?;
    open(browser, &task.cluster, "/tasks/missing")?;
    inspect(browser, "not-found")
}

#[test]
#[ignore = "needs a browser"]
fn release_shows_its_progress_until_the_task_has_caught_up() -> Result<()> {
    let task = CdcTask::named("console-release").kafka(&Broker::lease());
    let mut task = task.cluster(TestCluster::start(1, 1)).start();
    let browser = &Browser::start()?;
    open(browser, &task.cluster, "/tasks/console-release")?;
    browser.click("Wait until caught up")?;
    browser.wait_for("body", "has caught up with")?;
    inspect(browser, "task-caught-up")?;

    browser.click("More")?;
    browser.click("Release…")?;
    browser.fill("Type the task's name to confirm", "console-release")?;
    assert_eq!(browser.text("#confirmation h1")?, "Release the slot of console-release?");
    inspect(browser, "task-release")?;
    task.cluster.points.arm("before_end_txn")?;
    task.insert(1..=2);
    task.cluster.points.wait_hit("before_end_txn")?;
    browser.run("document.querySelector('#confirmation button').click()", &[])?;
    browser.wait_for("#pending", "Keep this page open")?;
    inspect(browser, "task-release-pending")?;

    task.cluster.points.release("before_end_txn")?;
    browser.wait_for("body", "its slot is released")?;
    assert_eq!(task.ids_in("console-release"), [1, 2]);
    Ok(())
}
