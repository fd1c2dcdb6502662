//! Tests that a form does what it shows, and that no refresh or autosave moves what was entered.

use tidewire_browser::{Browser, Key};
use tidewire_cluster_tests::prelude::*;
use tidewire_kafka::topics::GroupOffset;
use tidewire_testbed::wait::TIMEOUT;

use super::{inspect, open};
use crate::broker_admin::BrokerAdmin as _;

/// Returns the fields of the wizard's page, as its autosave would send them.
const FIELDS: &str = "return `${new URLSearchParams(new FormData(document.forms.wizard))}&go=save`";
/// Posts fields to the open page, and returns the status.
const POST: &str = "
    const body = new URLSearchParams(arguments[0]);
    return (await fetch(location.href, {method: 'POST', body})).status";

/// Opens the page of a rule that masks `email` and `card`.
fn edit_masks(name: &str) -> Result<(CdcTask, Browser)> {
    let masks =
        "objects.0.masks: [{columns: [email], replace: one}, {columns: [card], replace: two}]";
    let schema = "CREATE TABLE t (id int PRIMARY KEY, email text, card text)";
    let task = CdcTask::named(name).schema(schema).with(masks).create();
    task.cluster.apply(&task.document, "");
    let browser = Browser::start()?;
    open(&browser, &task.cluster, &format!("/tasks/{name}"))?;
    for button in ["Modify", "Mapping", "Names, columns, masks and filters"] {
        browser.click(button)?;
    }
    Ok((task, browser))
}

/// Replaces the text of a mask's field. The fields of all masks have the same labels.
fn fill_mask(browser: &Browser, mask: usize, key: &str, text: &str) -> Result<()> {
    let select = "const it = document.getElementById(arguments[0]); it.focus(); it.select()";
    browser.run(select, &[&format!("objects[0].masks[{mask}].{key}")])?;
    browser.press(&format!("{}{text}", Key::Backspace))
}

fn is_ticked(browser: &Browser, label: &str) -> Result<bool> {
    Ok(browser.run("return control(arguments[0]).checked", &[label])? == true)
}

#[test(guarantee = "Emptying a mask in the console removes no other mask")]
#[ignore = "needs a browser"]
fn emptied_mask_is_the_only_one_removed() -> Result<()> {
    let (_task, browser) = &edit_masks("console-masks")?;
    fill_mask(browser, 0, "columns", "")?;
    fill_mask(browser, 0, "replace", "")?;
    browser.until("the autosave", || {
        let yaml = browser.text("#yaml pre")?;
        Ok(yaml.contains("card") && !yaml.contains("email") && !yaml.contains("replace: one"))
    })?;
    browser.click("Done")?;
    browser.wait_for(".rule", "Source")?;
    let yaml = browser.text("#yaml pre")?;
    assert_mentions(&yaml, &["card", "replace: two"]);
    assert!(!yaml.contains("email"), "{yaml}");

    // A problem appears at its own mask, although the one above it has left the document.
    browser.click("Names, columns, masks and filters")?;
    fill_mask(browser, 1, "columns", "email")?;
    fill_mask(browser, 1, "truncate", "many")?;
    browser.wait_for("#yaml", "many")?;
    fill_mask(browser, 0, "columns", "")?;
    fill_mask(browser, 0, "replace", "")?;
    browser.click("Done")?;
    browser.wait_for("[id='error:objects[0].masks[1].truncate']", ";")?;
    inspect(browser, "wizard-emptied-mask")?;
    fill_mask(browser, 1, "truncate", "2")?;
    browser.click("Done")?;
    browser.wait_for(".rule", "Source")?;
    let yaml = browser.text("#yaml pre")?;
    assert_mentions(&yaml, &["email", "truncate: 2"]);
    assert!(!yaml.contains("card"), "{yaml}");
    Ok(())
}

#[test]
#[ignore = "needs a browser"]
fn page_of_another_tab_does_not_undo_an_edit() -> Result<()> {
    let (_task, browser) = &edit_masks("console-tabs")?;
    let url = browser.run("return location.href", &[])?;
    let reload = || browser.open(url.as_str().unwrap());
    let of_first_tab = browser.run(FIELDS, &[])?;

    reload()?;
    // A page that has not yet seen the answer to its own autosave is still current.
    let of_second_tab = browser.run(FIELDS, &[])?;
    for filter in ["id", "id+%3E+7"] {
        let fields = of_second_tab.as_str().unwrap().replace("where=", &format!("where={filter}"));
        assert_eq!(browser.run(POST, &[&fields])?, 200);
    }

    assert_eq!(browser.run(POST, &[of_first_tab.as_str().unwrap()])?, 409);
    reload()?;
    assert_eq!(browser.value("Row filter")?, "id > 7");

    browser.click("Tables")?;
    browser.fill("Add by name or pattern", "sales.*")?;
    browser.click("Refresh")?;
    assert_eq!(browser.value("Add by name or pattern")?, "sales.*");
    browser.click("Add pattern")?;
    browser.wait_for("#selected", "sales.*")?;
    assert_eq!(browser.value("Add by name or pattern")?, "");
    Ok(())
}

#[test]
#[ignore = "needs a browser"]
fn refresh_leaves_every_kind_of_control_with_its_object() -> Result<()> {
    const SCRIPT: &str = "
        const page = (names) => `${names.includes('b') ? '' : '<div>A new banner</div>'}
          <div><select name=choice>${names.map((it) => `<option>${it}</option>`).join('')}</select>
          ${names.map((it) => `<p><input type=radio name=one value=${it}><input name=text-${it}></p>
            <div data-key=${it}><details title=${it}></details></div>`).join('')}</div>`;
        const form = (names) => Object.assign(document.createElement('form'), {id: 'sample', innerHTML: page(names)});
        const shown = document.querySelector('main').appendChild(form(['a', 'b', 'c', 'd']));
        shown.choice.value = shown.one.value = 'c';
        shown['text-c'].value = 'typed';
        shown['text-c'].focus();
        shown.querySelector('[title=c]').open = true;
        update(shown, form(['c', 'd', 'e']));
        const opened = [...shown.querySelectorAll('[open]')].map((it) => it.title);
        return [`${new URLSearchParams(new FormData(shown))}`, opened, document.activeElement.name]";
    let browser = &Browser::start()?;
    open(browser, cluster(), "/new")?;
    let fields = "choice=c&one=c&text-c=typed&text-d=&text-e=";
    assert_eq!(browser.run(SCRIPT, &[])?, json!([fields, ["c"], "text-c"]));
    Ok(())
}

/// Opens the cutover of a copy whose `groups` have offsets that it does not synchronize.
fn open_cutover(groups: &[&str], query: &str) -> Result<(CopyTask, Browser)> {
    let task = CopyTask::new(1);
    for topic in ["clicks", "orders"] {
        task.source.create_topic(topic, 1, &[])?;
        task.source.write(topic, topic, 0..5);
    }
    groups.iter().for_each(|group| task.source.commit(group, "orders", 1, ""));
    task.start("shards: 1");
    task.prove(&["clicks", "orders"]);
    let browser = Browser::start()?;
    open(&browser, &task.cluster, &format!("/tasks/mirror/cutover{query}"))?;
    Ok((task, browser))
}

#[test(guarantee = "The console's cutover uses the topics and Force as its form shows them")]
#[ignore = "needs a browser"]
fn cutover_acts_on_the_form_as_shown() -> Result<()> {
    // The address ticks Force, and must not keep it in effect either.
    let (task, browser) = &open_cutover(&[], "?force=on")?;
    task.pause();
    task.source.write("orders", "orders", 5..8);
    browser.click("Check")?;
    browser.wait_for("main", "Nothing prevents the cutover")?;
    let forced = browser.text("#cutover-confirmation")?;
    browser.click("Force: stop at the offsets copied so far")?;
    let unforced = browser.text("#cutover-confirmation")?;
    browser.fill("Task name", task.name())?;
    browser.click("Cut over")?;
    assert_eq!(task.status()["heldTopics"], json!({}));
    browser.wait_for("#cut-over-refused", "The cutover is refused")?;
    assert_mentions(&forced, &["all topics, with Force"]);
    assert_mentions(&unforced, &["all topics, without Force"]);
    assert!(!unforced.contains("Nothing prevents"), "{unforced}");

    task.resume();
    task.prove(&["clicks", "orders"]);
    browser.click("Check")?;
    browser.fill("Task name", "miror")?;
    browser.click("Cut over")?;
    browser.wait_for("#mismatch", "Nothing was changed")?;
    browser.fill("Task name", task.name())?;
    browser.click("Check")?;
    for (topics, error) in [("clikcs", "did you mean clicks?"), (",", "has no name")] {
        browser.fill("Topics", topics)?;
        browser.click("Cut over")?;
        browser.until(error, || Ok(browser.text("#notice")?.to_lowercase().contains(error)))?;
    }
    assert_eq!(task.status()["heldTopics"], json!({}));

    browser.fill("Topics", "clicks")?;
    browser.wait_for("#cutover-confirmation", "clicks, without Force")?;
    inspect(browser, "cutover-confirmation")?;
    browser.fill("Task name", &format!("{}{}", task.name(), Key::Enter))?;
    browser.wait_for("#cut-over-done", "These topics are cut over")?;
    assert_eq!(task.status()["heldTopics"], json!({"clicks": "cut_over"}));
    Ok(())
}

#[test]
#[ignore = "needs a browser"]
fn accepted_finding_stays_with_its_group() -> Result<()> {
    let (task, browser) = &open_cutover(&["audit", "billing", "shipping"], "")?;
    let accept = |group: &str| format!("Accept not_synchronized:{group}");
    browser.click("Check")?;
    browser.click(&accept("audit"))?;
    browser.click(&accept("shipping"))?;

    let offsets =
        [GroupOffset { topic: "orders".into(), partition: 0, offset: 0, metadata: String::new() }];
    until("the group is deleted", || {
        task.source.client().delete_group_offsets("audit", &offsets, TIMEOUT).is_ok()
    });
    browser.click("Check")?;
    assert!(!browser.offers(&accept("audit"))?);
    assert!(!is_ticked(browser, &accept("billing"))?);
    assert!(is_ticked(browser, &accept("shipping"))?);
    Ok(())
}
