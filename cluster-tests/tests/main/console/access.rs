//! Tests who may use the console of a secure cluster, and for what.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use tidewire_browser::Browser;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::process::Process;
use tidewire_testbed::servers::free_port;
use tidewire_testbed::wait::TIMEOUT;

use super::{ODD_TEXT, inspect, open};

/// One request for each way to change something, or to make a node contact a server.
const CHANGES: [(&str, &str); 18] = [
    ("/new", "kind=kafka_to_kafka"),
    ("/tasks/mirror/start", ""),
    ("/tasks/mirror/modify", ""),
    ("/tasks/mirror/compare", ""),
    ("/tasks/mirror/translate", "offsets=orders:0:0"),
    ("/tasks/mirror/precheck", ""),
    ("/tasks/mirror/rename", "to=other"),
    ("/tasks/mirror/terminate", "confirm=mirror"),
    ("/tasks/mirror/delete", "confirm=mirror"),
    ("/nodes/node-1/drain", "confirm=yes"),
    ("/certificates/revoke", "role=node&name=node-1&confirm=yes"),
    ("/drills", "fault=kill-node&confirm=yes"),
    ("/connections", "test=local"),
    ("/connections/local/delete", "confirm=yes"),
    ("/new-connection/kafka_connection", "name=other&brokers=127.0.0.1:1"),
    ("/secrets", "name=planted&value=x"),
    ("/alerts/rule", "task=mirror&delete=true"),
    ("/tokens", "name=planted&role=admin"),
];

fn start() -> Result<TestCluster> {
    let cluster = TestCluster::secure(1, 1);
    let documents = [
        json!({"apiVersion": "tidewire/v1", "kind": "kafka_connection", "name": "local",
            "displayName": ODD_TEXT, "brokers": format!("127.0.0.1:{}", free_port()?)}),
        json!({"apiVersion": "tidewire/v1", "kind": "kafka_to_kafka", "name": "mirror", "displayName": ODD_TEXT,
            "source": {"connection": "local"}, "target": {"connection": "local"},
            "topics": [{"match": ["a"], "rename": "b"}]}),
    ];
    let file = cluster.file(documents.map(|it| it.to_string()).join("\n---\n"));
    cluster.run(&format!("apply -f {file}"));
    Ok(cluster)
}

/// Returns the response with its headers. curl verifies the console's certificate.
fn curl(cluster: &TestCluster, path: &str, arguments: &[&str]) -> Result<String> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--include", "--noproxy", "*", "--cacert"]);
    curl.arg(cluster.ca.as_ref().unwrap()).args(arguments);
    process::run(curl.arg(format!("{}{path}", cluster.console)))
}

fn state(cluster: &TestCluster) -> [Value; 3] {
    let node = cluster.query("nodes list")[0]["state"].take();
    [cluster.query("task get mirror"), cluster.query("secret list"), node]
}

fn sign_in(browser: &Browser, token: &str) -> Result<()> {
    browser.fill("API token", token)?;
    browser.click("Sign in")
}

#[test(main_path, guarantee = "The console enforces roles")]
#[ignore = "needs a browser"]
fn users_sign_in_and_get_only_the_actions_of_their_role() -> Result<()> {
    let (cluster, browser) = (&start()?, &Browser::start()?);
    open(browser, cluster, "/tokens")?;
    sign_in(browser, "wrong")?;
    browser.wait_for("main .callout", "token")?;
    inspect(browser, "sign-in")?;
    sign_in(browser, &format!(" {} ", cluster.token.as_ref().unwrap()))?;
    browser.fill("Name", "guest")?;
    browser.click("Create")?;
    let viewer = browser.text("#new-token")?;
    inspect(browser, "tokens")?;
    assert_eq!(browser.run("return document.cookie", &[])?, "");
    browser.click("Connections")?;
    browser.wait_for("#connections", ODD_TEXT)?;
    inspect(browser, "connections")?;
    browser.click("Sign out")?;

    sign_in(browser, &viewer)?;
    for control in ["New task", "Tokens", "Audit log"] {
        assert!(!browser.offers(control)?, "{control}");
    }
    inspect(browser, "tasks-viewer")?;
    browser.click(ODD_TEXT)?;
    assert!(!browser.offers("Start")? && !browser.offers("Modify")? && !browser.offers("More")?);
    assert!(!browser.offers("Records")?);
    assert_eq!(browser.run("return (await fetch('/tasks/mirror/records')).status", &[])?, 403);
    let before = state(cluster);
    let post = "return (await fetch(arguments[0], {method: 'POST', body: new URLSearchParams(arguments[1])})).status";
    for (path, form) in CHANGES {
        assert_eq!(browser.run(post, &[path, form])?, 403, "{path}");
    }
    assert_eq!(state(cluster), before);

    cluster.run("token revoke guest");
    browser.wait_for("h1", "Sign in")
}

#[test]
#[ignore = "needs a browser"]
fn expiring_certificate_is_shown_and_its_member_can_be_revoked() -> Result<()> {
    let (cluster, browser) = (&start()?, &Browser::start()?);
    // Without the key of the CA, nothing renews the certificate.
    let data = cluster.folder().join("data").display().to_string();
    cluster.run(&format!(
        "cluster renew-cert --ca-dir {data}/admin {data}/tls/node-1 --valid-for 29d"
    ));
    fs::remove_file(format!("{data}/admin/ca.key"))?;
    open(browser, cluster, "/cluster")?;
    sign_in(browser, cluster.token.as_ref().unwrap())?;
    browser.wait_for("#members .callout", "node node-1: the certificate is valid only until")?;
    browser.click("Certificates")?;
    browser.wait_for("#certificates", "Manual")?;
    browser.fill("Name", "node-1")?;
    browser.click("Continue")?;
    browser.click("Revoke")?;
    browser.wait_for("#revocations", "node-1")?;
    inspect(browser, "certificates")
}

#[test(guarantee = "The console refuses requests from other sites")]
fn requests_from_other_sites_and_for_other_hosts_are_refused() -> Result<()> {
    let cluster = &start()?;
    let (own, token) = (format!("Origin: {}", cluster.console), cluster.token.as_ref().unwrap());
    let signed_in = curl(cluster, "/sign-in", &["-H", &own, "-d", &format!("token={token}")])?;
    let cookie = signed_in.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
    assert_mentions(cookie, &["HttpOnly", "SameSite=Lax", "Secure"]);
    assert!(!signed_in.contains(token.as_str()) && signed_in.contains("default-src 'none'"));
    let cookie = cookie.split(';').next().unwrap();

    let before = state(cluster);
    for (path, form) in CHANGES {
        for header in ["Origin: https://other.example", "Sec-Fetch-Site: same-site", "Accept: */*"]
        {
            let response = curl(cluster, path, &["-b", cookie, "-H", header, "-d", form])?;
            assert!(response.starts_with("HTTP/1.1 403"), "{path} with {header}: {response}");
        }
        // A link sends the cookie, so it must change nothing.
        curl(cluster, &format!("{path}?{form}"), &["-b", cookie])?;
        let anonymous = curl(cluster, path, &["-H", &own, "-d", form])?;
        assert!(anonymous.contains("location: /sign-in"), "{path}: {anonymous}");
    }
    assert_eq!(state(cluster), before);
    let other_host = curl(cluster, "/", &["-b", cookie, "-H", "Host: other.example"])?;
    assert_mentions(&other_host, &["--host NAME"]);

    curl(cluster, "/secrets", &["-b", cookie, "-H", &own, "-d", "name=own&value=x"])?;
    assert_eq!(cluster.query("secret list")[0]["name"], "own");
    curl(cluster, "/sign-out", &["-b", cookie, "-H", &own, "-d", ""])?;
    assert!(curl(cluster, "/", &["-b", cookie])?.contains("location: /sign-in"));
    Ok(())
}

#[test(guarantee = "A standalone console never uses its own token for a visitor, and exposes no \
                 plaintext")]
fn standalone_console_lends_no_token_and_exposes_no_plaintext() -> Result<()> {
    let cluster = start()?;
    cluster.exits("console --listen 0.0.0.0:0", 2, &["--allow-http"]);

    // The command has the admin token in its environment.
    let address = format!("127.0.0.1:{}", free_port()?);
    let log = cluster.folder().join("console.log");
    let mut console =
        Process::spawn("console", cluster.command().args(["console", "--listen", &address]), &log)?;
    console.wait_ready(TIMEOUT, || TcpStream::connect(&address).is_ok())?;
    let page = ureq::get(format!("http://{address}/")).call()?.into_body().read_to_string()?;
    assert!(page.contains("<h1>Sign in") && !page.contains("mirror"), "{page}");
    Ok(())
}
