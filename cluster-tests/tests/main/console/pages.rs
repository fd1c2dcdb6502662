//! Opens the console's pages and submits its forms over HTTP, without a browser.

use std::collections::BTreeSet;

use anyhow::Context as _;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::free_port;
use tidewire_testbed::wait::TIMEOUT;

use super::ODD_TEXT;

/// Returns a client that uses no proxy, and fails unless the status is a success or a redirection.
fn client() -> ureq::Agent {
    let config = ureq::Agent::config_builder().proxy(None).max_redirects(0);
    config.timeout_global(Some(TIMEOUT)).build().into()
}

/// Follows every link from the start page, and returns the paths. Queries are left out.
fn open_linked_pages(console: &str) -> Result<BTreeSet<String>> {
    let mut opened = BTreeSet::new();
    let mut pending = vec!["/".to_owned()];
    while let Some(path) = pending.pop() {
        if !opened.insert(path.clone()) {
            continue;
        }
        let response = client().get(format!("{console}{path}")).call();
        let mut body = response.with_context(|| path.clone())?.into_body();
        if body.mime_type() != Some("text/html") {
            continue;
        }

        let page = body.read_to_string()?;
        assert!(!page.contains("<blink>"), "{path} has a user's text as markup");

        let links =
            page.split(" href=\"/").skip(1).filter_map(|it| it.split(['"', '?', '#']).next());
        pending.extend(links.map(|link| format!("/{link}")));
    }
    Ok(opened)
}

#[test(
    main_path,
    guarantee = "The console's pages open, and its forms operate tasks, secrets and nodes"
)]
fn linked_pages_open_and_forms_operate_the_cluster() -> Result<()> {
    let task = CdcTask::named("pages").with(&format!("displayName: {}", json!(ODD_TEXT)));
    let mut task = task.cluster(TestCluster::start(1, 1)).start();
    let console = &task.cluster.console.clone();
    let submit = |path: &str, fields: &[(&str, &str)]| {
        let request = client().post(format!("{console}{path}")).header("Origin", console);
        request.send_form(fields.to_vec()).context(path.to_owned())
    };

    let opened = open_linked_pages(console)?;
    for path in ["/alerts", "/audit", "/cluster", "/secrets", "/tasks/pages/records"] {
        assert!(opened.contains(path), "{path} is not in {opened:?}");
    }

    submit("/tasks/pages/pause", &[])?;
    task.wait("Paused");
    submit("/tasks/pages/resume", &[])?;
    task.wait("Synchronizing");

    task.insert(1..=2);
    for page in ["wait", "catch-up-and-release"] {
        let fields = [("confirm", "pages"), ("request", "one")];
        let step = || submit(&format!("/tasks/pages/{page}"), &fields).unwrap();
        until(page, || step().status().is_redirection());
    }
    assert_eq!(task.status()["phase"], "Paused");
    assert_eq!(task.ids_in("pages"), [1, 2]);
    assert!(task.texts("SELECT pubname::text FROM pg_publication").is_empty());

    submit("/secrets", &[("name", "extra"), ("value", "x")])?;
    assert_mentions(&task.cluster.run("secret list"), &["extra"]);

    submit("/tasks/pages/delete", &[("confirm", "pages")])?;
    until("the task is deleted", || task.output("get").code == 3);

    submit("/nodes/node-1/drain", &[("confirm", "yes")])?;
    task.cluster.poll("nodes list", |nodes| nodes[0]["state"] != "ready").map(drop)
}

#[test]
fn task_is_listed_with_its_endpoints_and_modified_as_a_short_document() -> Result<()> {
    let cluster = TestCluster::start(3, 1);
    // The task is never started, so it needs no brokers.
    let source = format!("127.0.0.1:{}", free_port()?);
    let target = format!("127.0.0.1:{}", free_port()?);
    let document = json!({
        "apiVersion": "tidewire/v2", "kind": "kafka_to_kafka", "name": "short",
        "source": {"brokers": [source]}, "target": {"brokers": [target]}, "topics": [{"all": true}],
    });
    cluster.apply(document, "");
    let console = &cluster.console;
    let text = |path: &str| {
        anyhow::Ok(client().get(format!("{console}{path}")).call()?.into_body().read_to_string()?)
    };
    assert_mentions(&text("/")?, &[&format!("{source} → {target}")]);

    let request = client().post(format!("{console}/tasks/short/modify")).header("Origin", console);
    let response = request.send_form([("modify", "")])?;
    let step = response.headers()["location"].to_str()?;
    let short = cluster.run("task get short --document --short");
    for path in [step.replace("/objects", "/download"), "/tasks/short/download".to_owned()] {
        assert_eq!(text(&path)?.trim(), short.trim(), "{path}");
    }
    assert_mentions(&text("/tasks/short/yaml?complete=true")?, &["tidewire/v2"]);

    let leader = cluster.wait_for_leader(None)?;
    cluster.kill(&leader.name)?;
    let banner = format!("A coordinator is not responding: <strong>{}</strong>", leader.name);
    until("the list has a banner", || text("/").is_ok_and(|page| page.contains(&banner)));
    Ok(())
}

#[test]
fn rejected_records_of_a_copy_are_dismissed_from_its_problem() -> Result<()> {
    let copy = CopyTask::new(1);
    copy.source.create_topic("orders", 1, &[])?;
    copy.source.send("orders", &[ProducerRecord::value(vec![b'x'; 10_000])]);
    copy.cluster.apply(copy.document("onBadRecord: skip\nlimits.recordBytes: 4KiB"), "");
    copy.run("start --override message_size --wait");
    copy.wait_for(|status| status["problems"][0]["cause"] == "records_rejected");

    let console = &copy.cluster.console;
    let url = format!("{console}/tasks/{}", copy.name());
    let text = |url: &str| anyhow::Ok(client().get(url).call()?.into_body().read_to_string()?);
    assert_mentions(&text(&url)?, &["/repair?dismiss=true"]);
    assert_mentions(&text(&format!("{url}/repair?dismiss=true"))?, &["the rejected records"]);

    let request = client().post(format!("{url}/repair")).header("Origin", console);
    request.send_form([("dismiss", "true"), ("confirm", "yes")])?;
    assert_eq!(copy.status()["problemCount"], 0);
    Ok(())
}
