//! The web console.

mod access;
mod copy_views;
mod cutover;
mod forms;
mod import;
mod last_known;
mod operations;
mod pages;
mod pictures;
mod problems;
mod records;
mod revealing_edit;
mod wizard;
mod wizard_choices;

use tidewire_browser::Browser;
use tidewire_cluster_tests::prelude::*;

/// Has markup, both kinds of quotes and Chinese text. A browser that parsed it would create a
/// `blink`.
const ODD_TEXT: &str = "<blink>\"订单\" & 'x'</blink>";

fn open(browser: &Browser, cluster: &TestCluster, path: &str) -> Result<()> {
    browser.open(&format!("{}{path}", cluster.console))
}

/// Checks labels, IDs and the width, and that no text has become markup.
fn inspect(browser: &Browser, name: &str) -> Result<()> {
    assert_eq!(browser.run("return document.querySelector('blink')", &[])?, Value::Null, "{name}");
    browser.inspect(name)
}
