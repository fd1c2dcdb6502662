//! Visits the console's pages while tasks have problems. `inspect` fails if a page scrolls
//! sideways.

use std::net::TcpListener;

use anyhow::Context as _;
use tidewire_browser::{Browser, Key};
use tidewire_cluster_tests::prelude::*;

use super::{inspect, open};

const CDC: &str = "console-problems";
/// The 60 tables without a key are left out. They fill more than a page of the list of tables.
const SCHEMA: &str = "
    CREATE TABLE t (id int PRIMARY KEY, note text);
    CREATE TABLE order_lines_with_a_name_that_is_wider_than_a_phone (id int PRIMARY KEY);
    INSERT INTO order_lines_with_a_name_that_is_wider_than_a_phone SELECT generate_series(1, 9);
    DO $$ BEGIN
      FOR n IN 1..60 LOOP EXECUTE format('CREATE TABLE log_%s (id int)', n); END LOOP;
    END $$";
const SETTINGS: &str = "
    objects.0: {tables: ['public.*']}
    format: {type: debezium_json}
    unpublishableTables: leave_out
    snapshot: {mode: initial, verifyInterval: 7d}
    target.createTopics: {enabled: true, partitions: 1, replicationFactor: 1}
    onBadRecord: {deadLetterTopic: console-problems-dead}
    limits.recordBytes: 20KiB
    alerts: [{name: any, when: {problem: true}, to: [ops]}]";

/// `operations` inspects the pages that need a drill or a released slot, and `access` those that
/// need tokens.
const CLUSTER_PAGES: &str = "
    new import cluster certificates drills connections connections/bus connections/bus/delete
    new-connection/postgres_connection new-connection/kafka_connection secrets alerts alerts/history
    alerts/rule?task=console-problems&rule=any channels channels/ops channels/ops/delete
    new-channel/webhook_channel new-channel/mail_channel audit sign-in";
const TASK_PAGES: &str =
    "records shards logs history precheck yaml verify compare rewind rename terminate delete";
const CDC_PAGES: &str = "tables snapshot repair catch-up-and-release";
const COPY_PAGES: &str = "topics groups partitions cutover translate";

/// Starts a copy in which one topic has lost its source and another its target.
fn start_copy() -> Result<CopyTask> {
    let copy = CopyTask::new(1);
    let topics = ["gone", "lost", "orders.with.a.name.that.is.wider.than.the.screen.of.a.phone"];
    for topic in topics {
        copy.source.create_topic(topic, 1, &[])?;
        copy.source.write(topic, topic, 0..5);
    }
    copy.start("shards: 1");
    copy.prove(&topics);
    copy.cluster.poll("task topics mirror --topic lost", |report| {
        report["topics"][0]["verdict"]["result"] == "matched"
    })?;

    copy.source.delete_topic("gone")?;
    copy.target.delete_topic("lost")?;
    copy.wait_for(|status| items(&status["topicProblems"]).count() >= 2);
    Ok(copy)
}

/// Starts a PostgreSQL task with tables that are left out, and with a dead letter.
fn start_cdc(cluster: &TestCluster) -> Result<CdcTask> {
    kafka().create_topic("console-problems-dead", 1, &[])?;
    let task = CdcTask::named(CDC).schema(SCHEMA).with(SETTINGS);
    let mut task = task.cluster(cluster.clone()).start();
    task.catch_up();

    task.insert(1..=30);
    task.sql("INSERT INTO t VALUES (0, repeat('x', 30000))");
    task.catch_up();
    Ok(task)
}

/// Asserts that the elements are visible without scrolling sideways, also within their card.
fn assert_in_view(browser: &Browser, selector: &str) -> Result<()> {
    let script = "const boxes = [...document.querySelectorAll(arguments[0])].map((it) => it.getBoundingClientRect());
                  return boxes.length > 0 && boxes.every((it) => it.width > 0 && it.right <= innerWidth)";
    browser.at_each_width(|width| {
        ensure!(browser.run(script, &[selector])? == true, "{selector} is hidden at {width} px");
        Ok(())
    })
}

fn check_problems(browser: &Browser, cluster: &TestCluster) -> Result<()> {
    open(browser, cluster, &format!("/tasks/{CDC}"))?;
    browser.wait_for(".problem[data-kind=topic_differs] .fix", "--show-keys")?;
    browser.click("Show all 60 names")?;
    browser.wait_for(".problem[data-kind=left_out] .names", "public.log_60")?;
    browser.wait_for("#task .health", "problems")?;
    assert_in_view(browser, "#phase, #task .health, .problem .fix")?;
    inspect(browser, "problems-cdc")?;

    open(browser, cluster, "/tasks/mirror")?;
    browser.wait_for("#problems", "gone")?;
    browser.wait_for("#problems", "lost")?;
    browser.wait_for(".charts figure:last-child strong", "—")?;
    inspect(browser, "problems-copy")?;

    // The topic matched before its target was deleted.
    for tab in ["topics", "partitions"] {
        open(browser, cluster, &format!("/tasks/mirror/{tab}?search=lost"))?;
        browser.wait_for("tbody .badge.bad", "Blocked")?;
        browser.wait_for(".comparison .badge.neutral", "Matched")?;
        browser.wait_for(".comparison time", ":")?;
    }

    open(browser, cluster, "/")?;
    browser.wait_for("#tasks .name", "mirror")?;
    browser.wait_for("#tasks .first-problem", "Partly blocked")?;
    browser.wait_for(&format!("[id='task:{CDC}'] small a"), "more")?;
    assert_eq!(browser.text("[id='task:mirror'] .good")?, "", "a blocked task is not green");
    assert_in_view(browser, "#tasks :is(.badge, .health, .endpoints, .first-problem)")?;
    inspect(browser, "problems-tasks")
}

fn check_sorting(browser: &Browser, task: &mut CdcTask) -> Result<()> {
    let wait_for_first = |table: &str| {
        browser.until(&format!("{table} first"), || Ok(browser.text("#tables .name")? == table))
    };
    let lines = "public.order_lines_with_a_name_that_is_wider_than_a_phone";

    // As text, 9 would be greater than 30, and 30 greater than 100.
    open(browser, &task.cluster, &format!("/tasks/{CDC}/tables"))?;
    browser.click("Sort by Inserts")?;
    browser.wait_for("[aria-sort=descending]", "Inserts")?;
    wait_for_first("public.t")?;
    task.sql(&format!("INSERT INTO {lines} SELECT generate_series(10, 100)"));
    wait_for_first(lines)?;
    browser.wait_for("#tables tbody tr:first-child .comparison time", ":")?;

    // The heading keeps the focus, so Enter reverses the order.
    browser.click("Sort by Table and topic")?;
    wait_for_first("public.log_1")?;
    browser.press(&Key::Enter.to_string())?;
    wait_for_first("public.t")?;

    browser.fill("Search tables", "log_")?;
    wait_for_first("public.log_60")?;
    browser.click("Next")?;
    wait_for_first("public.log_10")
}

fn check_records(browser: &Browser, task: &mut CdcTask) -> Result<()> {
    let expanded = ".record:has([open]) .detail";
    task.sql("INSERT INTO t VALUES (31, 'earlier')");
    open(browser, &task.cluster, &format!("/tasks/{CDC}/records?table=t&follow=true"))?;
    browser.wait_for(".record", "note=earlier")?;
    assert_eq!(browser.text(".record .detail")?, "");

    browser.run("document.querySelector('.record summary').focus()", &[])?;
    browser.press(&Key::Enter.to_string())?;
    browser.wait_for(expanded, "earlier")?;

    task.sql("INSERT INTO t VALUES (32, 'later')");
    browser.wait_for(".record", "note=later")?;
    assert_mentions(&browser.text(expanded)?, &["earlier"]);
    inspect(browser, "problems-record-expanded")
}

/// Inspects the `pages` below `parent`, which are separated by whitespace.
fn visit(browser: &Browser, cluster: &TestCluster, parent: &str, pages: &str) -> Result<()> {
    for page in pages.split_whitespace() {
        let path = format!("{parent}/{page}");
        open(browser, cluster, &path)?;
        assert_eq!(browser.text("#error")?, "", "{path}");
        inspect(browser, &format!("problems{}", path.replace(['/', '?', '&', '='], "-")))?;
    }
    Ok(())
}

fn visit_wizard(browser: &Browser, cluster: &TestCluster, task: &str) -> Result<()> {
    open(browser, cluster, &format!("/tasks/{task}"))?;
    browser.click("Modify")?;
    browser.wait_for("#wizard", "Next")?;
    let path = browser.run("return location.pathname", &[])?;
    let draft = path.as_str().and_then(|it| it.strip_suffix("/objects")).context("no draft")?;

    for step in ["connections", "objects", "mapping", "mapping/0", "options", "precheck"] {
        open(browser, cluster, &format!("{draft}/{step}"))?;
        browser.wait_for("#wizard", "YAML")?;
        inspect(browser, &format!("problems-modify-{task}-{}", step.replace('/', "-")))?;
    }
    Ok(())
}

#[test(guarantee = "The console shows problems first, and no page scrolls sideways at 390 px")]
#[ignore = "needs a browser"]
fn pages_show_problems_and_fit_narrow_and_wide_windows() -> Result<()> {
    let copy = start_copy()?;
    let cluster = &copy.cluster;
    let webhook = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("url: {{value: 'http://{}/'}}", webhook.local_addr()?);
    let brokers = format!("brokers: '{}'", copy.target.bootstrap());
    for (kind, name, line) in
        [("webhook_channel", "ops", url), ("kafka_connection", "bus", brokers)]
    {
        cluster.run(&format!("apply -f {}", cluster.file(Document::new(kind, name).with(&line))));
    }
    let mut task = start_cdc(cluster)?;

    let browser = &Browser::start()?;
    check_problems(browser, cluster)?;
    check_sorting(browser, &mut task)?;
    check_records(browser, &mut task)?;

    visit(browser, cluster, "", CLUSTER_PAGES)?;
    for (name, own_pages) in [(CDC, CDC_PAGES), (copy.name(), COPY_PAGES)] {
        visit(browser, cluster, &format!("/tasks/{name}"), &format!("{TASK_PAGES} {own_pages}"))?;
        visit_wizard(browser, cluster, name)?;
    }
    Ok(())
}
