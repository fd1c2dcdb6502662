//! Alert delivery by webhook and email, including a webhook that rejects the notification.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::thread;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::free_listener;
use tidewire_testbed::servers::mail::{Encryption, MailServer, PASSWORD, USER};
use tidewire_testbed::wait;

use super::support::local_copy;

/// A webhook server that records POST requests to `/ops` and returns 404 for other paths.
struct Receiver {
    address: String,
    notifications: Arc<Mutex<Vec<Value>>>,
}

impl Receiver {
    fn start() -> Self {
        let listener = free_listener().unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let notifications = Arc::<Mutex<Vec<Value>>>::default();
        let shared = Arc::clone(&notifications);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // Ignore connection errors: the sender retries.
                drop(handle_request(&stream, &shared));
            }
        });
        Self { address, notifications }
    }

    /// Registers a channel that posts to the path `/NAME`.
    fn register(&self, cluster: &TestCluster, name: &str) {
        let url = format!("url: {{value: '{}/{name}'}}", self.address);
        let channel = Document::new("webhook_channel", name).with(&url);
        cluster.run(&format!("alert apply -f {}", cluster.file(channel)));
    }

    /// The kinds of the notifications received for an alert, in order.
    fn kinds(&self, alert: &str) -> Vec<Value> {
        let notifications = self.notifications.lock().unwrap();
        notifications
            .iter()
            .filter(|it| it["alert"] == alert)
            .map(|it| it["kind"].clone())
            .collect()
    }

    /// Waits until the latest notification of an alert is of this kind.
    #[track_caller]
    fn wait_for(&self, alert: &str, kind: &str) {
        until(&format!("{alert} has {kind}"), || self.kinds(alert).last() == Some(&json!(kind)));
    }
}

fn handle_request(mut stream: &TcpStream, notifications: &Mutex<Vec<Value>>) -> Result<()> {
    let mut request = BufReader::new(stream);
    let (mut first, mut length) = (String::new(), 0);
    request.read_line(&mut first)?;
    loop {
        let mut header = String::new();
        request.read_line(&mut header)?;
        // An empty line ends the headers.
        let Some((name, value)) = header.split_once(':') else { break };
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse()?;
        }
    }
    let mut body = vec![0; length];
    request.read_exact(&mut body)?;
    let known = first.starts_with("POST /ops ");
    if known {
        notifications.lock().unwrap().push(serde_json::from_slice(&body)?);
    }
    let status = if known { "200 OK" } else { "404 Not Found" };
    write!(stream, "HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")?;
    Ok(())
}

/// Starts a cluster whose alerts resolve after five seconds instead of a minute, with a channel
/// `ops`.
fn start_cluster() -> Result<(TestCluster, Receiver)> {
    let timing = vec!["alertClear: 5s"];
    let cluster = TestCluster::with(ClusterOptions { timing, ..ClusterOptions::of(1, 1) })?;
    let ops = Receiver::start();
    ops.register(&cluster, "ops");
    Ok((cluster, ops))
}

/// A rate limit makes the task lag, then a size limit on the target blocks it.
#[test(guarantee = "Alerts fire and resolve by webhook and email")]
fn delay_and_failure_alerts_fire_and_resolve() -> Result<()> {
    const RECORDS: usize = 3_000;
    let (name, copy) = ("alerted", "alerted-copy");
    let ((cluster, ops), mut mails) = (start_cluster()?, MailServer::start(&Encryption::None)?);
    ops.register(&cluster, "nobody");
    let mailbox = Document::new("mail_channel", "ops-mail").with(&format!(
        "server: {}
         security: none
         user: {USER}
         password: {{value: {PASSWORD}}}
         from: Tidewire <tidewire@example.com>
         to: [ops@example.com]",
        mails.address()
    ));
    cluster.run(&format!("alert apply -f {}", cluster.file(mailbox)));
    let mut wait_for_mail = |state: &str| {
        let subject = format!("Subject: [{state}] task {name}: broken");
        until(&subject, || mails.received().unwrap().iter().any(|it| it.text.contains(&subject)));
    };
    kafka().create_topic(name, 1, &[])?;
    let lines = "shards: 1
         syncConfigs: {enabled: false}
         alerts.0: {name: late, when: {delayAbove: 3s}, to: [ops]}
         alerts.1: {name: broken, when: {phase: Failed}, to: [ops, ops-mail, nobody]}";
    let document = local_copy(kafka(), name, lines);
    cluster.apply(document.clone().with("limits: {rowsPerSecond: 30}"), "--start --wait");
    let task = (&cluster, name);
    let values: Vec<_> = (0..RECORDS).map(|number| format!("{number:0200}")).collect();
    kafka().send(name, &Vec::from_iter(values.iter().map(|it| ProducerRecord::value(&**it))));
    ops.wait_for("late", "fired");
    assert!(kafka().records(copy).len() < RECORDS, "the rate limit had no effect");

    kafka().alter_topic_config(copy, &[("max.message.bytes", Some("100"))])?;
    task.wait_for_problem("max.message.bytes 100");
    ops.wait_for("broken", "fired");
    wait_for_mail("FIRED");
    let reason = format!("{} returned HTTP 404", ops.address);
    cluster.poll("alert history", |history| {
        let mut pushes = items(history).flat_map(|it| items(&it["pushes"]));
        pushes
            .any(|it| it["channel"] == "nobody" && it["result"] == "failed" && it["why"] == reason)
    })?;

    kafka().alter_topic_config(copy, &[("max.message.bytes", None)])?;
    cluster.apply(&document, "");
    ops.wait_for("late", "resolved");
    ops.wait_for("broken", "resolved");
    wait_for_mail("RESOLVED");
    task.catch_up();
    assert!(kafka().values(copy) == values, "the copy differs from its source");
    Ok(())
}

#[test]
fn alert_fires_once_its_condition_has_lasted_long_enough() -> Result<()> {
    check_alerts_of_a_paused_task("calling", |_, _| Ok(()))
}

#[test]
fn alert_repeats_at_its_interval() -> Result<()> {
    const SHORTEST_INTERVAL: Duration = Duration::from_mins(5);
    check_alerts_of_a_paused_task("calling-again", |ops, paused| {
        wait::within(SHORTEST_INTERVAL + wait::TIMEOUT, "the alert repeats", || {
            ops.kinds("insistent") == ["fired", "repeated"]
        })?;
        ensure!(paused.elapsed() >= SHORTEST_INTERVAL, "repeated after {:?}", paused.elapsed());
        Ok(())
    })
}

/// Pauses a task, calls `while_firing` with the time of the pause, and resumes the task.
fn check_alerts_of_a_paused_task(
    name: &str,
    while_firing: impl FnOnce(&Receiver, Instant) -> Result<()>,
) -> Result<()> {
    let (cluster, ops) = start_cluster()?;
    let rules = "alerts.0: {name: at-once, when: {phase: Paused}, to: [ops], repeat: 0s}
         alerts.1: {name: patient, when: {phase: Paused, for: 6s}, to: [ops]}
         alerts.2: {name: insistent, when: {phase: Paused}, to: [ops], repeat: 5m}";
    let mut task = CdcTask::named(name).cluster(cluster).with(rules).start();
    let paused = Instant::now();
    task.pause();
    ops.wait_for("patient", "fired");
    assert!(paused.elapsed() >= Duration::from_secs(6), "fired after {:?}", paused.elapsed());
    ops.wait_for("at-once", "fired");
    ops.wait_for("insistent", "fired");

    while_firing(&ops, paused)?;
    task.resume();
    ops.wait_for("insistent", "resolved");
    for alert in ["at-once", "patient"] {
        ops.wait_for(alert, "resolved");
        assert_eq!(ops.kinds(alert), ["fired", "resolved"], "{alert} must not repeat");
    }
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    Ok(())
}

#[test]
fn warning_of_a_table_fires_until_it_is_dismissed() -> Result<()> {
    let (cluster, ops) = start_cluster()?;
    let task = CdcTask::named("alerted-drift").cluster(cluster);
    let mut task = task.with("alerts: [{name: drift, when: {warning: true}, to: [ops]}]").start();
    task.sql("INSERT INTO t VALUES (1); TRUNCATE t");
    ops.wait_for("drift", "fired");
    task.run("dismiss");
    ops.wait_for("drift", "resolved");
    Ok(())
}

#[test]
fn failure_alert_fires_for_an_automatic_recovery() -> Result<()> {
    let (cluster, ops) = start_cluster()?;
    let mut task = CdcTask::named("alerted-recovery")
        .cluster(cluster)
        .with(
            "alerts: [{name: lost, when: {phase: Failed}, to: [ops]}]
         source.onSlotLoss: repair",
        )
        .start();
    task.drop_slot("INSERT INTO t VALUES (1)");
    ops.wait_for("lost", "resolved");
    assert_eq!(ops.kinds("lost"), ["fired", "resolved"]);
    assert_eq!(task.verify_inserts(), 1);
    Ok(())
}
