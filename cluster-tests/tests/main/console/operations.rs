//! Watches and operates a running cluster in a browser.

use anyhow::Result;
use tidewire_browser::Browser;
use tidewire_cluster_tests::{Fixture, TASK, kafka};
use tidewire_testbed::cluster::ClusterOptions;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::servers::free_port;
use tidewire_testbed::workload;

use crate::console_wizard::inspect;

fn open(fixture: &Fixture<'_>, browser: &Browser, path: &str) -> Result<()> {
    browser.open(&format!("{}{path}", fixture.cluster.console))
}

#[test]
#[ignore = "long"]
fn open_page_follows_failovers_and_marks_stale_data() -> Result<()> {
    let three_coordinators = ClusterOptions::default();
    let mut fixture = Fixture::with_cluster(
        "console_live",
        three_coordinators,
        kafka(),
        &workload::TABLES,
        workload::create_tables,
    )?;
    let browser = &Browser::start()?;
    open(&fixture, browser, &format!("/tasks/{TASK}"))?;
    browser.run("window.isSamePage = true", &[])?;
    let owner = fixture.cluster.owner(TASK)?;
    browser.wait_for("#owner", &owner.name)?;
    let mut rows = 0;
    let mut deliver = |fixture: &mut Fixture<'_>| {
        workload::big_transaction(&mut fixture.client, rows + 1, 100)?;
        rows += 100;
        browser.wait_for("#records", &rows.to_string())
    };

    process::signal(owner.pid, Signal::KILL)?;
    let survivor = fixture.cluster.nodes().iter().find(|node| **node != owner).unwrap().clone();
    browser.wait_for("#owner", &survivor.name)?;
    browser.wait_for("#failovers", "1")?;
    deliver(&mut fixture)?;

    let leader = fixture.cluster.leader()?;
    process::signal(leader.pid, Signal::KILL)?;
    deliver(&mut fixture)?;
    let new_leader = fixture.cluster.leader()?;
    assert_ne!(new_leader, leader);

    // With a second coordinator down, there is no quorum.
    process::signal(new_leader.pid, Signal::KILL)?;
    browser.wait_for("#stale", "Stale data")?;
    browser.wait_for("#stale", "leader")?;
    inspect(browser, "task-stale")?;
    fixture.cluster.restart(&new_leader.name)?;
    deliver(&mut fixture)?;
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
    inspect(browser, "cluster-failing")
}

/// Adds a rule whose channel leads to a closed port, and makes it fire.
fn operate_alerts(fixture: &Fixture<'_>, browser: &Browser) -> Result<()> {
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
    fixture.cluster.cli_ok(&["task", "pause", TASK, "--wait"])?;
    browser.wait_for("#rules", "Firing")?;
    inspect(browser, "alerts")?;
    browser.click("History")?;
    browser.wait_for("#messages", "Fired")?;
    inspect(browser, "alert-history")?;
    fixture.cluster.cli_ok(&["task", "resume", TASK, "--wait"])?;
    browser.click("Rules")?;
    browser.click("Edit paused")?;
    browser.click("Delete…")?;
    browser.click("Delete rule")?;
    browser.wait_for("#rules", "No alert rules")
}

fn operate_cluster(fixture: &Fixture<'_>, browser: &Browser) -> Result<()> {
    let owner = fixture.cluster.owner(TASK)?.name;
    browser.click("Cluster")?;
    browser.wait_for(&format!("[id='node:{owner}']"), "orders/0")?;
    inspect(browser, "cluster")?;
    browser.click(&format!("Drain {owner}"))?;
    browser.click("Drain node")?;
    browser.wait_for(&format!("[id='node:{owner}']"), "Drained")?;
    browser.click(&format!("Resume {owner}"))?;
    fixture.cluster.wait(TASK, "caught-up", crate::task_fixture::TIMEOUT)?;
    assert_ne!(fixture.cluster.owner(TASK)?.name, owner);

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
#[ignore = "long"]
fn every_other_page_performs_its_actions() -> Result<()> {
    let (mut fixture, browser) = (Fixture::start("console_tour", 2, kafka())?, &Browser::start()?);
    let options = workload::WorkloadOptions::default();
    let load = workload::Workload::start(&fixture.address, &options)?;
    open(&fixture, browser, "/")?;
    operate_alerts(&fixture, browser)?;
    operate_cluster(&fixture, browser)?;
    open(&fixture, browser, &format!("/tasks/{TASK}"))?;
    inspect(browser, "task")?;
    load.stop()?;

    browser.click("More")?;
    browser.click("Snapshot…")?;
    browser.select("Table", "public.lines")?;
    inspect(browser, "task-snapshot")?;
    browser.click("Start snapshot")?;
    fixture.cluster.wait(TASK, "caught-up", crate::task_fixture::TIMEOUT)?;
    assert!(fixture.cluster.cli_ok(&["task", "history", TASK])?.contains("public.lines"));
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

    fixture.client.batch_execute("DROP TABLE lines; CREATE TABLE lines (id int PRIMARY KEY)")?;
    open(&fixture, browser, "/")?;
    browser.wait_for("#tasks .error", "lines")?;
    inspect(browser, "tasks-failing")?;
    browser.click(TASK)?;
    browser.wait_for("#task-error .fix", "Copy")?;
    inspect(browser, "task-failing")?;
    open(&fixture, browser, "/tasks/missing")?;
    inspect(browser, "not-found")
}
