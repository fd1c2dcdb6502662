//! Pauses, verifies and cuts over the topics of a copy task in a browser.

use tidewire_browser::Browser;
use tidewire_cluster_tests::prelude::*;

use super::{inspect, open};
use crate::broker_admin::BrokerAdmin as _;

#[test]
#[ignore = "needs a browser"]
fn console_pauses_verifies_and_cuts_over_topics() -> Result<()> {
    let task = CopyTask::new(1);
    for topic in ["orders", "clicks", "stays"] {
        task.source.create_topic(topic, 1, &[])?;
        task.source.write(topic, topic, 0..5);
    }
    // The wizard's default must not block a cutover between brokers without an authorizer.
    task.start("shards: 1\nsyncAcls: true\ntopics: [{all: true, exclude: [stays]}]");
    task.prove(&["orders", "clicks"]);
    let browser = &Browser::start()?;
    let open = |tab: &str| open(browser, &task.cluster, &format!("/tasks/mirror/{tab}"));
    open("topics?search=clicks")?;
    browser.click("Pause topic")?;
    browser.wait_for("main .flush", "Paused")?;
    inspect(browser, "topic-paused")?;
    browser.click("Resume")?;
    task.wait_for(|status| status["heldTopics"] == json!({}));

    open("partitions?search=orders")?;
    browser.wait_for("#partitions", "orders")?;
    let full_lag = "return document.querySelector('progress.lag').max";
    browser.until("a bar that a few offsets do not fill", || {
        Ok(browser.run(full_lag, &[])? == 1_000)
    })?;

    task.target.write("orders", "foreign", 0..1);
    open("verify")?;
    browser.click("Verify")?;
    browser.wait_for("#verification", "is not in the source")?;
    inspect(browser, "copy-verified")?;

    open("translate")?;
    browser.fill("Offsets to translate", "clicks:0:0\n<b>:0:1")?;
    browser.click("Translate")?;
    browser.wait_for("#translations", "Exact")?;
    browser.wait_for("#translations", "<b>:0:1")?;
    inspect(browser, "offsets-translated")?;

    open("cutover")?;
    browser.fill("Topics", "clicks")?;
    task.source.commit("stray", "clicks", 1, "");
    browser.click("Check")?;
    browser.wait_for("main", "is not in syncGroups")?;
    browser.wait_for("#cut-over-refused", "The cutover is refused")?;
    inspect(browser, "cutover-blocked")?;
    browser.click("Accept not_synchronized:stray")?;
    browser.click("Check")?;
    browser.wait_for("main", "Nothing prevents the cutover")?;
    assert_eq!(browser.text("#uncopied p")?, "stays");
    inspect(browser, "cutover-ready")?;
    browser.fill("Task name", task.name())?;
    browser.click("Cut over")?;
    browser.wait_for("#cut-over-done", &task.target.bootstrap())?;
    assert_eq!(task.status()["heldTopics"], json!({"clicks": "cut_over"}));
    inspect(browser, "cutover-done")?;
    assert!(!browser.offers("Check")?);
    browser.wait_for("#cut-over-done", "Cut over other topics")?;
    assert!(!browser.text("#task")?.contains("All topics"));

    task.run("cutover --force");
    open("shards")?;
    browser.wait_for("#resume:not(.primary)", "Resume")?;
    browser.wait_for("#task", "All topics are cut over")?;
    inspect(browser, "cutover-finished")?;
    browser.click("Tidewire")?;
    browser.wait_for("#tasks", "Cut over")?;
    // The foreign record remains a problem after the cutover.
    browser.wait_for("#tasks .first-problem", "orders")?;
    until("`task get` shows the cutover", || task.run("get").contains("progress: cut over"));
    open("records?topic=clicks")?;
    browser.wait_for(".record", "clicks 4")?;
    inspect(browser, "records-copy")
}
