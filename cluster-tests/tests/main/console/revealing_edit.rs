//! The wizard asks before it applies an edit that makes hidden data visible.

use tidewire_browser::Browser;
use tidewire_cluster_tests::prelude::*;

use super::{inspect, open};

#[test(guarantee = "The console asks before an edit makes hidden data visible")]
#[ignore = "needs a browser"]
fn edit_that_removes_a_filter_is_confirmed() -> Result<()> {
    let task = CdcTask::named("console-reveal").with("objects.0.where: id > 1").start();
    let browser = &Browser::start()?;
    open(browser, &task.cluster, "/tasks/console-reveal")?;
    browser.click("Modify")?;
    browser.click("Mapping")?;
    browser.click("Customize public.t")?;
    browser.fill("Row filter", "")?;
    browser.click("Precheck")?;
    browser.wait_for("[data-item=revealed_data]", r#""public"."t""#)?;

    browser.click("Apply changes")?;
    browser.wait_for("#confirmation", r#""public"."t": rows that the previous"#)?;
    inspect(browser, "wizard-reveal")?;
    browser.click("Cancel")?;
    browser.wait_for("#changes", "id > 1")?;
    let status = task.status();
    assert!(status["revision"] == 1 && status["modification"].is_null(), "{status}");

    browser.click("Apply changes")?;
    browser.click("Reveal and apply")?;
    task.wait_for(|status| status["revision"] == 2);
    Ok(())
}
