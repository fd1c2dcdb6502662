//! Checks the page in the README's picture. `UPDATE_EXPECT=1` rewrites the picture.

use std::env;

use tidewire_browser::Browser;
use tidewire_cluster_tests::deployment::repository_path;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::wait;

use super::open;

/// An open page samples its task at each refresh, which gives a chart a new point about every 4 s.
const POINTS: u64 = 4;
/// The points that fill about a third of a chart.
const PICTURE_POINTS: u64 = 30;

/// Waits until each of the three charts has a line with at least this many points.
fn wait_for_points(browser: &Browser, points: u64) -> Result<()> {
    let script = "return [...document.querySelectorAll('.chart:has(polygon)')]
        .map((chart) => chart.querySelectorAll('.hover').length)";
    wait::within(wait::TIMEOUT * 3, &format!("each chart has {points} points"), || {
        let counts = browser.run(script, &[])?;
        let drawn = items(&counts).filter(|count| count.as_u64() >= Some(points));
        ensure!(drawn.count() == 3, "the charts have {counts} points");
        Ok(true)
    })
}

#[test]
#[ignore = "needs a browser"]
fn open_overview_charts_a_task_under_load() -> Result<()> {
    let task = CdcTask::named("webshop").workload().cluster(TestCluster::start(1, 2));
    let task = task.kafka(&Broker::lease()).with("apiVersion: tidewire/v2");
    let task = task.with("format: {type: debezium_json}").start();
    let browser = Browser::start()?;
    task.catch_up();
    let load = task.start_load()?;

    let writes_picture = env::var_os("UPDATE_EXPECT").is_some();
    open(&browser, &task.cluster, "/tasks/webshop")?;
    wait_for_points(&browser, if writes_picture { PICTURE_POINTS } else { POINTS })?;
    browser.wait_for("#task .health", "Healthy")?;
    browser.until("a rate of records", || {
        let rate = browser.text(".charts figure:nth-child(2) strong")?;
        Ok(rate.replace(',', "").parse::<u64>()? > 0)
    })?;

    if writes_picture {
        browser.save_picture(&repository_path("docs/images/console.png"))?;
    }
    load.stop().map(drop)
}
