//! Measures the console's pages for a copy of many topics.

use std::time::Duration;

use anyhow::Result;
use tidewire_browser::Browser;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::document::Document;

use super::Timings;
use crate::broker::{self, Distance};
use crate::report::{ResultTable, step};

const PARTITIONS: u32 = 3;
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// The name and the path of each page, and an element and its text that show that it has loaded.
const PAGES: [(&str, &str, &str, &str); 17] = [
    ("tasks", "/", "#tasks", "mirror"),
    ("cluster", "/cluster", "#nodes", "node-1"),
    ("overview", "/tasks/mirror", "#details", "Records"),
    ("records", "/tasks/mirror/records", "#records-tab", "Read them with a consumer"),
    ("topics", "/tasks/mirror/topics", "#topic-list", "topic-"),
    ("one-topic", "/tasks/mirror/partitions?topic=topic-0", "#partitions", "topic-0"),
    ("partitions", "/tasks/mirror/partitions", "#partitions", "topic-"),
    ("groups", "/tasks/mirror/groups", "#group-list", "No groups to show"),
    ("shards", "/tasks/mirror/shards", "#shards", "node-1"),
    ("logs", "/tasks/mirror/logs", "#logs", "node-1"),
    ("history", "/tasks/mirror/history", "#history", "The task was created"),
    ("precheck", "/tasks/mirror/precheck", "#active", "Precheck passed"),
    ("yaml", "/tasks/mirror/yaml", "main pre", "apiVersion"),
    ("offsets", "/tasks/mirror/translate", "main h2", "Translate offsets"),
    ("verify", "/tasks/mirror/verify", "main h2", "Verify the target"),
    ("cutover", "/tasks/mirror/cutover", "main h2", "Cut over"),
    ("rewind", "/tasks/mirror/rewind", "main h2", "Rewind"),
];

/// Copies `topics` idle topics, and opens each page of the task `rounds` times.
pub(crate) fn measure(topics: usize, rounds: usize) -> Result<ResultTable> {
    step(&format!("copying {topics} topics"));
    let (source, _) = broker::start(Distance::Local)?;
    let (target, _) = broker::start(Distance::Local)?;
    let names = (0..topics).map(|number| format!("topic-{number}"));
    broker::create_topics(&source, names, PARTITIONS)?;

    let cluster = Cluster::start(ClusterOptions { nodes: 1, ..ClusterOptions::default() })?;
    let document = Document::copy("mirror", &source.bootstrap(), &target.bootstrap());
    cluster.apply_and_start(document.with("topics: [{all: true}]\nsyncGroups.match: ['*']"))?;
    cluster.wait("mirror", "caught-up", START_TIMEOUT)?;

    let browser = Browser::start()?;
    let mut timings = Timings::default();
    for (name, path, selector, text) in PAGES {
        let url = format!("{}{path}", cluster.console);
        for _ in 0..rounds {
            browser.open("about:blank")?;
            timings.time(name, || {
                browser.open(&url)?;
                browser.wait_for(selector, text)
            })?;
        }
        browser.inspect(&format!("many-topics-{name}"))?;
    }

    for (name, kafka) in [("east", &source), ("west", &target)] {
        let file = cluster.document(format!(
            "{{apiVersion: tidewire/v1, kind: kafka_connection, name: {name}, brokers: '{}'}}",
            kafka.bootstrap()
        ))?;
        cluster.cli_ok(&["apply", "-f", &file])?;
    }
    for _ in 0..rounds {
        time_wizard(&browser, &cluster, &mut timings)?;
    }
    Ok(timings.table(format!("Console in Chromium: a copy of {topics} topics")))
}

/// Selects every topic by name for a new task, and opens the existing task in the wizard.
fn time_wizard(browser: &Browser, cluster: &Cluster, timings: &mut Timings) -> Result<()> {
    let mut time_click = |name, button, selector, text| {
        timings.time(name, || {
            browser.click(button)?;
            browser.wait_for(selector, text)
        })?;
        browser.inspect(&format!("many-topics-{name}"))
    };

    browser.open(&format!("{}/new", cluster.console))?;
    browser.click("Kafka → Kafka")?;
    browser.fill("Task name", "large")?;
    browser.select("Source connection", "east")?;
    browser.select("Target connection", "west")?;
    time_click("wizard-picker", "Next", "#available", "topic-0")?;
    time_click("wizard-add-all", "Add all", "#selected", "topic-0")?;
    time_click("wizard-mapping", "Next", ".rule h2", "topics or patterns")?;
    time_click("wizard-options", "Next", "#wizard", "Start position")?;

    browser.open(&format!("{}/tasks/mirror", cluster.console))?;
    time_click("modify", "Modify", "#selected", "All topics")
}
