//! Alert delivery by webhook and email, including a webhook that rejects the notification.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::Value;
use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_cluster_tests::postgres;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::free_listener;
use tidewire_testbed::servers::mail::{Encryption, MailServer, PASSWORD, USER};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::copy_options::{apply, until};
use crate::task_fixture::{TABLE, Task, cluster};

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

    /// Counts the notifications of this kind received for an alert.
    fn count(&self, alert: &str, kind: &str) -> usize {
        let notifications = self.notifications.lock().unwrap();
        notifications.iter().filter(|it| it["alert"] == alert && it["kind"] == kind).count()
    }

    fn received(&self, alert: &str, kind: &str) -> bool {
        self.count(alert, kind) > 0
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

/// Returns a channel document that posts to the path `/<name>` on the receiver.
fn webhook(receiver: &str, name: &str) -> String {
    format!(
        "apiVersion: tidewire/v1\nkind: webhook_channel\nname: {name}\n\
         url: {{value: '{receiver}/{name}'}}\n"
    )
}

/// Returns three channel documents: a working webhook, one that returns 404, and email.
fn channels(receiver: &str, mail_server: &str) -> [String; 3] {
    let mailbox = format!(
        "apiVersion: tidewire/v1\nkind: mail_channel\nname: ops-mail\nserver: {mail_server}\n\
         security: none\nuser: {USER}\npassword: {{value: {PASSWORD}}}\n\
         from: Tidewire <tidewire@example.com>\nto: [ops@example.com]\n"
    );
    [webhook(receiver, "ops"), webhook(receiver, "nobody"), mailbox]
}

const ALERTS: &str = "alerts: [{name: late, when: {delayAbove: 3s}, to: [ops]}, \
                      {name: broken, when: {phase: Failed}, to: [ops, ops-mail, nobody]}]";

/// Returns whether an email for the alert `broken` arrived with this state in its subject.
fn mailed(mails: &mut MailServer, state: &str) -> bool {
    let subject = format!("Subject: [{state}] task {COPY}: broken");
    mails.received().unwrap().iter().any(|mail| mail.text.contains(&subject))
}

/// A rate limit makes the task lag, then a size limit on the target blocks it. An alert resolves a
/// minute after its condition clears; testing both together shares that wait.
#[test]
#[ignore = "long"]
fn delay_and_failure_alerts_fire_and_resolve() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    fixture.source.create_topic("orders", 1, &[]).unwrap();
    let (ops, mut mails) = (Receiver::start(), MailServer::start(&Encryption::None).unwrap());
    for channel in channels(&ops.address, &mails.address()) {
        apply(&fixture, "alert", &channel);
    }
    let lines = "shards: 1\nlimits: {rowsPerSecond: 500}\nsyncConfigs: {enabled: false}";
    fixture.copy(&format!("{lines}\n{ALERTS}")).unwrap();
    let mut writer = Writer::start(&fixture.source, "none", None).unwrap();
    for _ in 0..20 {
        writer.send("orders", &vec![ProducerRecord::value("x".repeat(1 << 10)); 1_000]).unwrap();
    }
    until("the delay alert fires", || ops.received("late", "fired"));
    let copied = Reader::until_end(&fixture.target, &["orders"]).unwrap().count();
    assert!(copied < 20_000, "copied {copied} records despite the rate limit");

    let set_max_bytes = |bytes: Option<&str>| {
        fixture.target.alter_topic_config("orders", &[("max.message.bytes", bytes)]).unwrap();
    };
    set_max_bytes(Some("1000"));
    crate::copy_problems::problem(&fixture.cluster, COPY, "max.message.bytes 1000");
    until("the failure alert fires", || {
        ops.received("broken", "fired") && mailed(&mut mails, "FIRED")
    });
    let reason = format!("{} returned HTTP 404", ops.address);
    until("the alert history shows the failed delivery", || {
        let history = fixture.cluster.json(&["alert", "history"]).unwrap();
        let pushes = history.as_array().unwrap().iter().flat_map(|it| it["pushes"].as_array());
        let mut rejected = pushes.flatten().filter(|push| push["channel"] == "nobody");
        rejected.any(|push| push["result"] == "failed" && push["why"] == reason.as_str())
    });

    set_max_bytes(None);
    apply(&fixture, "task", &fixture.document(&format!("shards: 1\n{ALERTS}")));
    assert_eq!(fixture.prove(&["orders"], str::to_owned).unwrap(), 20_000);
    until("both alerts resolve", || {
        let resolved = ["late", "broken"].iter().all(|alert| ops.received(alert, "resolved"));
        resolved && mailed(&mut mails, "RESOLVED")
    });
}

/// Tests the `for` and `repeat` options. The minimum repeat interval is five minutes.
#[test]
#[ignore = "long"]
fn alerts_honor_for_and_repeat_options() {
    const FIRE_DELAY: Duration = Duration::from_secs(20);
    const REPEAT_INTERVAL: Duration = Duration::from_secs(300);
    let ops = Receiver::start();
    let channel = cluster().document("alert", &webhook(&ops.address, "ops")).unwrap();
    cluster().cli_ok(&["alert", "apply", "-f", channel.to_str().unwrap()]).unwrap();
    let alerts = "alerts:\n  - {name: at-once, when: {phase: Paused}, to: [ops], repeat: 0s}\n  \
                  - {name: patient, when: {phase: Paused, for: 20s}, to: [ops]}\n  \
                  - {name: insistent, when: {phase: Paused}, to: [ops], repeat: 5m}\n";
    let mut task = Task::with("calling", postgres(), TABLE, |yaml| yaml + alerts);
    let paused = Instant::now();
    task.pause();
    until("the immediate alerts fire", || {
        ops.received("at-once", "fired") && ops.received("insistent", "fired")
    });
    assert!(
        paused.elapsed() > FIRE_DELAY || !ops.received("patient", "fired"),
        "the delayed alert fired too early"
    );
    until("the delayed alert fires", || ops.received("patient", "fired"));
    assert!(paused.elapsed() >= FIRE_DELAY, "fired after only {:?}", paused.elapsed());

    thread::sleep(REPEAT_INTERVAL.saturating_sub(paused.elapsed()));
    until("the alert repeats", || ops.received("insistent", "repeated"));
    assert!(paused.elapsed() >= REPEAT_INTERVAL, "repeated after only {:?}", paused.elapsed());
    let repeats = ["at-once", "patient"].map(|alert| ops.count(alert, "repeated"));
    assert_eq!(repeats, [0, 0], "an alert repeated without a repeat interval");
    task.resume();
    let all = ["at-once", "patient", "insistent"];
    until("all alerts resolve", || all.iter().all(|alert| ops.received(alert, "resolved")));
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
}
