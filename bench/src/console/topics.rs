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

/// The name and the path of each page.
const PAGES: [(&str, &str); 17] = [
    ("tasks", "/"),
    ("cluster", "/cluster"),
    ("overview", "/tasks/mirror"),
    ("records", "/tasks/mirror/records"),
    ("topics", "/tasks/mirror/topics"),
    ("one-topic", "/tasks/mirror/partitions?topic=topic-0"),
    ("partitions", "/tasks/mirror/partitions"),
    ("groups", "/tasks/mirror/groups"),
    ("shards", "/tasks/mirror/shards"),
    ("logs", "/tasks/mirror/logs"),
    ("history", "/tasks/mirror/history"),
    ("precheck", "/tasks/mirror/precheck"),
    ("yaml", "/tasks/mirror/yaml"),
    ("offsets", "/tasks/mirror/translate"),
    ("verify", "/tasks/mirror/verify"),
    ("cutover", "/tasks/mirror/cutover"),
    ("rewind", "/tasks/mirror/rewind"),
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
    for (name, path) in PAGES {
        let url = format!("{}{path}", cluster.console);
        for _ in 0..rounds {
            browser.open("about:blank")?;
            timings.time(name, || {
                browser.open(&url)?;
                // An error page names no task and no node.
                browser.wait_for("main", if name == "cluster" { "node-1" } else { "mirror" })
            })?;
        }
        browser.inspect(&format!("many-topics-{name}"))?;
    }
    Ok(timings.table(format!("Console in Chromium: a copy of {topics} topics")))
}
