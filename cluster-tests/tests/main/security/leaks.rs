//! Plants secrets and row values in a secure cluster, provokes errors that involve them, and
//! searches everything that the cluster emits: trace-level logs, metrics, API replies and a backup.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::thread;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::free_listener;
use tidewire_testbed::servers::mail::{self, Encryption, MailServer};

/// Every planted secret contains this, and every planted row value the next.
const SECRET: &str = "Zs3cr3tZ";
const ROW: &str = "Zr0wZ";

/// A cluster and everything that it has emitted, by origin.
struct Recorder {
    cluster: TestCluster,
    outputs: Vec<(String, String)>,
}

impl Recorder {
    /// Runs a command, checks its exit code and records what it prints.
    fn run(&mut self, line: &str, code: i32) {
        let output = self.cluster.output(&format!("{line} -o json"));
        assert_eq!(output.code, code, "{line}: {:?}", output.stderr.lines().last());
        self.outputs.push((line.to_owned(), output.stdout + &output.stderr));
    }

    fn apply(&mut self, kind: &str, name: &str, keys: &str) {
        let file = self.cluster.file(Document::new(kind, name).with(keys));
        self.run(&format!("apply -f {file}"), 0);
    }

    fn read(&mut self, path: &Path) {
        let text = String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned();
        self.outputs.push((path.display().to_string(), text));
    }

    /// Returns the first line of each output that contains `text`, also as a `Debug` byte list.
    fn find(&self, text: &str) -> Vec<String> {
        let bytes = format!("{:?}", text.as_bytes()).replace(['[', ']'], "");
        let found = self.outputs.iter().filter_map(|(origin, output)| {
            let line = output.lines().find(|line| line.contains(text) || line.contains(&bytes))?;
            Some(format!("{text} in {origin}: {line:.600}"))
        });
        found.collect()
    }
}

/// Starts a web server that quotes the request in its error page, as many do.
fn echoing_server() -> String {
    let listener = free_listener().unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut line = String::new();
            drop(BufReader::new(&stream).read_line(&mut line));
            let length = line.len();
            drop(write!(
                stream,
                "HTTP/1.1 404 Not Found\r\ncontent-length: {length}\r\n\r\n{line}"
            ));
            drop(io::copy(&mut stream, &mut io::sink()));
        }
    });
    format!("http://{address}")
}

/// Sends test alerts through two webhooks that reject them and a mail server that accepts them.
fn plant_channel_secrets(recorder: &mut Recorder) {
    let url = format!("url: '{}/hook/{SECRET}-path?key={SECRET}-query'", echoing_server());
    recorder.apply("webhook_channel", "signed", &format!("{url}\nsign: {{value: {SECRET}-sign}}"));
    recorder.apply("webhook_channel", "chat", &format!("{url}\nshape: slack"));
    let server = MailServer::start(&Encryption::None).unwrap();
    let (address, user, password) = (server.address(), mail::USER, mail::PASSWORD);
    let keys = format!(
        "server: {address}\nsecurity: none\nuser: {user}\npassword: {{value: {password}}}\n\
         from: tidewire@example.com\nto: [ops@example.com]"
    );
    recorder.apply("mail_channel", "mail", &keys);
    for (channel, code) in [("signed", 1), ("chat", 1), ("mail", 0)] {
        recorder.run(&format!("alert test {channel}"), code);
        recorder.run(&format!("alert get {channel}"), 0);
    }
}

/// Logs in with a password in each form, and with wrong ones.
fn plant_passwords(recorder: &mut Recorder, host: &str, file: &Path) {
    recorder.run(&format!("secret set shop --file {}", file.display()), 0);
    let login =
        |password: &str| format!("url: postgres://leaks@{host}/leaks\npassword: {password}");
    for (name, keys, code) in [
        ("inline", login(&format!("{{value: {SECRET}}}")), 0),
        ("stored", login("{secret: shop}"), 0),
        ("file", login(&format!("{{file: {}}}", file.display())), 0),
        ("env", login("{env: PLANTED}"), 0),
        ("url", format!("url: postgres://leaks:{SECRET}@{host}/leaks"), 0),
        ("wrong", login(&format!("{{value: {SECRET}-wrong}}")), 5),
        ("not-pem", login("{secret: shop}\ntls: {mode: verify-ca, ca: {secret: shop}}"), 6),
    ] {
        recorder.apply("postgres_connection", name, &keys);
        recorder.run(&format!("connection test {name}"), code);
        recorder.run(&format!("connection get {name}"), 0);
    }
    let keys = format!(
        "brokers: ['{}']\nsecurity: {{protocol: sasl_plaintext, mechanism: PLAIN, user: leaks, \
         password: {{value: {SECRET}-sasl}}}}",
        kafka().bootstrap()
    );
    recorder.apply("kafka_connection", "sasl", &keys);
    recorder.run("connection test sasl", 5);
}

/// Replicates an ordinary row and an oversized one, which stops one task and is dead-lettered by
/// the other.
fn plant_rows(recorder: &mut Recorder, host: &str, database: &mut postgres::Client) {
    let keys = |topic: &str, source: &str, on_bad_record: &str| {
        format!(
            "source: {{{source}}}\ntarget: {{brokers: ['{}']}}\nformat: {{type: canal_json}}\n\
             objects: [{{tables: [public.notes], topic: {topic}}}]\nlimits: {{recordBytes: 20KiB}}\n\
             onBadRecord: {on_bad_record}\n\
             alerts: [{{name: broken, when: {{phase: [Failed]}}, to: [signed, chat]}}]",
            kafka().bootstrap()
        )
    };
    let url = |password: &str| format!("url: 'postgres://leaks:{password}@{host}/leaks'");
    let tasks = [
        ("leaks-stop", url(SECRET), "stop", "Failed"),
        ("leaks-skip", "connection: stored".into(), "{deadLetterTopic: leaks-dead}", "caught-up"),
    ];
    kafka().create_topic("leaks-dead", 1, &[]).unwrap();
    for (name, source, on_bad_record, _) in &tasks {
        kafka().create_topic(name, 1, &[]).unwrap();
        // The first revision puts a change of password into the task's history.
        for source in [&url(&format!("{SECRET}-old")), source] {
            recorder.apply("postgres_to_kafka", name, &keys(name, source, on_bad_record));
        }
        recorder.run(&format!("task start {name}"), 0);
        (&recorder.cluster, *name).wait("Synchronizing");
    }
    for count in [1, 10_000] {
        let insert = format!("INSERT INTO notes VALUES ('{ROW}{count}', repeat('{ROW}', {count}))");
        database.batch_execute(&insert).unwrap();
    }
    for (name, _, _, outcome) in tasks {
        (&recorder.cluster, name).wait(outcome);
        for command in ["get", "history", "logs", "indicators"] {
            recorder.run(&format!("task {command} {name}"), 0);
        }
    }
    let tail = recorder.cluster.run("task tail leaks-skip");
    assert!(tail.contains(ROW), "rows pass through the coordinator");
    recorder.cluster.poll("alert history", |it| it.to_string().contains("HTTP 404")).unwrap();
}

/// Copies the dead letters, which hold row values, with a size limit that rejects them.
fn plant_kafka_records(recorder: &mut Recorder) {
    let brokers = format!("{{brokers: ['{}']}}", kafka().bootstrap());
    let keys = format!(
        "source: {brokers}\ntarget: {brokers}\nlimits: {{recordBytes: 2KiB}}\n\
         topics: [{{match: [leaks-dead], rename: 'copy-{{topic}}'}}]\nshards: 1"
    );
    kafka().create_topic("copy-leaks-dead", 1, &[]).unwrap();
    recorder.apply("kafka_to_kafka", "leaks-copy", &keys);
    recorder.run("task start leaks-copy --override message_size", 0);
    (&recorder.cluster, "leaks-copy").wait_for_problem("limits.recordBytes is 2048");
    recorder.run("task get leaks-copy", 0);
    recorder.run("task logs leaks-copy", 0);
}

/// Uses valid, too weak, revoked and malformed tokens, and returns the real ones.
fn plant_tokens(recorder: &mut Recorder) -> [String; 3] {
    let viewer = recorder.cluster.run("token create ann --role viewer");
    let viewer = viewer.trim();
    recorder.run(&format!("task list --token {viewer}"), 0);
    recorder.run(&format!("token list --token {viewer}"), 7);
    recorder.run("token revoke ann", 0);
    recorder.run(&format!("task list --token {viewer}"), 7);
    recorder.run(&format!("task list --token {SECRET}-token"), 7);
    let join = recorder.cluster.run("cluster join-token --role node");
    let (_fingerprint, join) = join.trim().split_once('.').unwrap();
    [viewer.to_owned(), join.to_owned(), recorder.cluster.token.clone().unwrap()]
}

fn record_cluster_outputs(recorder: &mut Recorder) {
    for subject in ["task", "connection", "alert", "secret", "token", "nodes"] {
        recorder.run(&format!("{subject} list"), 0);
    }
    for line in
        ["cluster status --timeout 2m", "alert history", "audit", "connection discover inline"]
    {
        recorder.run(line, 0);
    }
    let folder = recorder.cluster.folder().to_owned();
    recorder.run(&format!("cluster backup {}", folder.join("backup").display()), 0);
    recorder.read(&folder.join("backup"));
    for member in [recorder.cluster.coordinators(), recorder.cluster.nodes()].concat() {
        let url = format!("{}/metrics", member.http);
        let metrics = ureq::get(&url).call().unwrap().body_mut().read_to_string().unwrap();
        recorder.outputs.push((url, metrics));
        recorder.read(&folder.join(format!("data/{}.log", member.name)));
    }
}

#[test(guarantee = "Secrets and row values appear in no log, metric, reply or backup")]
fn secrets_and_row_values_appear_in_no_output() {
    let address = postgres().create_database("leaks").unwrap();
    let mut database = address.connect().unwrap();
    let schema = format!(
        "CREATE TABLE notes (id text PRIMARY KEY, note text); \
         CREATE ROLE leaks LOGIN REPLICATION PASSWORD '{SECRET}'; \
         ALTER TABLE notes OWNER TO leaks; GRANT CREATE ON DATABASE leaks TO leaks"
    );
    database.batch_execute(&schema).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, SECRET).unwrap();
    let env = [
        ("PLANTED", SECRET),
        ("TIDEWIRE_ALLOW_ENV", "PLANTED"),
        ("TIDEWIRE_ALLOW_FILES", file.path().to_str().unwrap()),
        ("TIDEWIRE_LOG", "trace"),
    ];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    // With trace logs on a busy machine, a Raft heartbeat can take longer than the default allows.
    let timing = vec!["raftHeartbeat: 1s", "electionMin: 4s", "electionMax: 5s", "quorum: 8s"];
    let options = ClusterOptions { secure: true, env, timing, ..ClusterOptions::of(2, 1) };
    let cluster = TestCluster::with(options);
    let mut recorder = Recorder { cluster: cluster.unwrap(), outputs: Vec::new() };
    // The first coordinator leads, so this sends the commands through the relay.
    recorder.cluster.endpoints.reverse();

    let host = format!("{}:{}", address.host, address.port);
    plant_channel_secrets(&mut recorder);
    plant_passwords(&mut recorder, &host, file.path());
    plant_rows(&mut recorder, &host, &mut database);
    plant_kafka_records(&mut recorder);
    let [viewer, join, admin] = plant_tokens(&mut recorder);
    record_cluster_outputs(&mut recorder);

    for evidence in ["DEBUG ureq", "login failed", "to dead-letter topic", "task=\"leaks-skip\""] {
        assert!(!recorder.find(evidence).is_empty(), "no output contains {evidence}");
    }
    let planted = [SECRET, ROW, mail::PASSWORD, &viewer, &join, &admin, "PRIVATE KEY"];
    let leaks = planted.map(|text| recorder.find(text)).concat();
    assert!(leaks.is_empty(), "{leaks:#?}");
    for task in ["leaks-stop", "leaks-skip"] {
        recorder.run(&format!("task delete {task}"), 0);
    }
}
