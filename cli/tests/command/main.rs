//! Tests the output, errors and exit codes of the `tidewire` binary against a mock coordinator.

mod apply;
mod coordinator;
mod names;
mod profile;
mod setup;
mod snapshot;

use std::io::Write;
use std::process::{Command, Output, Stdio};

use tidewire_testbed::cluster::isolated_command;

const DOCUMENT: &str = "
apiVersion: tidewire/v1
kind: postgres_to_kafka
name: orders
source: {hosts: [db1:5432], database: shop, user: tidewire, password: {value: hunter2}}
target: {brokers: [k1:9092]}
objects: [{tables: [public.orders], topic: orders}]
format: {type: dts_avro}
";

fn command() -> Command {
    let mut command = isolated_command(env!("CARGO_BIN_EXE_tidewire").as_ref());
    command.env_remove("TIDEWIRE_LOG");
    command
}

fn tidewire(arguments: &[&str]) -> Output {
    command().args(arguments).output().expect("the command runs")
}

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).expect("text")
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).expect("text")
}

fn code(output: &Output) -> i32 {
    output.status.code().unwrap_or_else(|| panic!("killed: {}", stderr(output)))
}

fn document(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().expect("a file");
    std::fs::write(file.path(), text).expect("written");
    file
}

/// Returns an endpoint with no listener.
fn dead_endpoint() -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    format!("http://{}", listener.local_addr().expect("an address"))
}

#[test]
fn unreachable_coordinator_exits_6_with_remedy() {
    let endpoint = dead_endpoint();
    let output = tidewire(&["task", "get", "orders", "--endpoint", &endpoint]);
    assert_eq!(code(&output), 6);
    let text = stderr(&output);
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines.len(), 3, "{text}");
    assert_eq!(lines[0], "error: task orders (unreachable)");
    assert_eq!(lines[1], format!("  why: no coordinator is listening at {endpoint}"));
    assert!(lines[2].contains("--endpoint"));
    assert_eq!(stdout(&output), "");

    let output = tidewire(&["cluster", "status", "-o", "json", "--endpoint", &endpoint]);
    assert_eq!(code(&output), 6);
    let error: serde_json::Value = serde_json::from_str(&stderr(&output)).expect("one object");
    assert_eq!(error["error"]["code"], "unreachable");
    assert_eq!(error["error"]["object"], "cluster");
}

#[test]
fn fails_over_to_next_coordinator() {
    let endpoints = format!("{},http://{}", dead_endpoint(), coordinator::serve());
    let output = tidewire(&["nodes", "list", "-o", "json", "--endpoint", &endpoints]);
    assert_eq!(code(&output), 0, "{}", stderr(&output));
    let nodes: serde_json::Value = serde_json::from_str(&stdout(&output)).expect("json");
    assert_eq!(nodes[0]["id"], "node-1");
}

#[test]
fn errors_map_to_exit_codes() {
    let endpoint = format!("http://{}", coordinator::serve());
    let cases: [(&[&str], i32, &str); 11] = [
        (&["cluster", "finalize-upgrade"], 1, "run the same version of tidewire"),
        (
            &["task", "get", "nope"],
            3,
            "error: task nope (not found)\n  why: there is none\n  do:  see",
        ),
        (&["task", "pause", "orders"], 4, "is NotStarted and cannot be paused"),
        (&["task", "precheck", "orders"], 5, "precheck failed at wal_level"),
        (
            &["task", "start", "orders", "--wait"],
            5,
            "wal_level failed, found replica: the server writes no logical log",
        ),
        (&["task", "start", "broken", "--wait"], 1, "task broken: slot tidewire_k3v9"),
        (&["task", "terminate", "orders", "--timeout", "500ms"], 6, "unknown outcome"),
        (&["task", "resume", "orders"], 7, "viewers may not resume"),
        (&["task", "wait", "broken", "--for", "Paused"], 1, "was dropped"),
        (&["task", "get", "No_Name"], 2, "is not a task name"),
        (
            &["task", "wait", "resting", "--for", "caught-up"],
            4,
            "until it is resumed\n  do:  1. resume the task:\n            tidewire task resume resting\n",
        ),
    ];
    for (arguments, expected, message) in cases {
        let output = tidewire(&[arguments, &["--endpoint", &endpoint]].concat());
        let text = stderr(&output);
        assert_eq!(code(&output), expected, "{arguments:?}: {text}");
        assert!(text.contains(message), "{arguments:?}: {text}");
    }
}

#[test]
fn rewind_is_not_retried_after_lost_response() {
    let endpoint = format!("http://{}", coordinator::serve());
    let arguments = ["task", "rewind", "orders", "--to", "orders=earliest", "--yes"];
    let output = tidewire(&[arguments.as_slice(), &["--endpoint", &endpoint]].concat());
    let text = stderr(&output);
    assert_eq!(code(&output), 6, "{text}");
    assert!(text.contains("unknown outcome"), "{text}");
    assert!(text.contains(" tidewire positions show orders\n"), "{text}");
}

#[test]
fn wait_returns_when_phase_is_reached() {
    let endpoint = format!("http://{}", coordinator::serve());
    let arguments = ["task", "wait", "slow", "--for", "synchronizing", "-o", "json"];
    let output = tidewire(&[arguments.as_slice(), &["--endpoint", &endpoint]].concat());
    assert_eq!(code(&output), 0, "{}", stderr(&output));
    let task: serde_json::Value = serde_json::from_str(&stdout(&output)).expect("json");
    assert_eq!(task["phase"], "Synchronizing");
    assert_eq!(task["caughtUp"], false);
}

/// Runs the command in a pseudo-terminal and types `answer`.
fn at_a_terminal(arguments: &[&str], answer: &str) -> (i32, String) {
    let command = format!("{} {}", env!("CARGO_BIN_EXE_tidewire"), arguments.join(" "));
    let mut script = isolated_command("script".as_ref());
    script.args(["--quiet", "--return", "--command", &command, "/dev/null"]);
    script.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut script = script.spawn().expect("script, of util-linux");
    let mut keys = script.stdin.take().expect("a pipe");
    keys.write_all(answer.as_bytes()).expect("typed");
    // Keep stdin open, or EOF would be sent before the prompt appears.
    let output = script.wait_with_output().expect("ended");
    drop(keys);
    (code(&output), stdout(&output))
}

#[test]
fn deleting_running_task_prompts_only_on_terminal() {
    let endpoint = format!("http://{}", coordinator::serve());
    let delete = |name: &'static str| ["task", "delete", name, "--endpoint", &endpoint];
    let slow = delete("slow");
    let (code_no, text) = at_a_terminal(&slow, "n\n");
    assert!(text.contains("task slow is Initializing: delete it"), "{text}");
    assert!(
        code_no == 2 && text.contains("nothing was deleted") && text.contains("--yes"),
        "{text}"
    );
    let (code_yes, text) = at_a_terminal(&slow, "y\n");
    assert!(code_yes == 0 && text.contains("task slow deleted"), "{text}");
    let with_yes = [slow.as_slice(), &["--yes"]].concat();
    for (arguments, name) in [(with_yes.as_slice(), "slow"), (&delete("resting"), "resting")] {
        let (code, text) = at_a_terminal(arguments, "");
        assert!(code == 0 && text.contains("deleted") && !text.contains("[y/N]"), "{text}");
        assert!(text.contains(&format!("task {name}")), "{text}");
    }
    let output = tidewire(&slow);
    assert_eq!((code(&output), stderr(&output).as_str()), (0, ""), "a script is not asked");
}

#[test]
fn start_warns_only_if_no_node_is_connected() {
    let start = |address: std::net::SocketAddr| {
        stderr(&tidewire(&["task", "start", "slow", "--endpoint", &address.to_string()]))
    };
    assert_eq!(start(coordinator::serve()), "");
    let text = start(coordinator::Coordinator::without_nodes().serve());
    assert!(text.starts_with("warning: no node is connected"), "{text}");
}

#[test]
fn wait_times_out() {
    let endpoint = format!("http://{}", coordinator::serve());
    let wait = ["task", "wait", "slow", "--for", "Paused", "--timeout", "6s", "--endpoint"];
    let output = tidewire(&[wait.as_slice(), &[&endpoint]].concat());
    assert_eq!(code(&output), 6);
    assert!(stderr(&output).contains("did not become Paused in time"), "{}", stderr(&output));
}

#[test]
fn apply_does_not_echo_password() {
    let endpoint = format!("http://{}", coordinator::serve());
    let file = document(DOCUMENT);
    let path = file.path().to_str().expect("a path");
    let output = tidewire(&["task", "apply", "-f", path, "--endpoint", &endpoint]);
    assert_eq!(code(&output), 0, "{}", stderr(&output));
    assert!(stdout(&output).contains("NotStarted"));
    assert!(stderr(&output).contains("warning: source.password: "));
    assert!(!stderr(&output).contains("hunter2"));
}

#[test]
fn secret_is_read_from_pipe_or_file_without_echo() {
    let endpoint = format!("http://{}", coordinator::serve());
    let set = ["secret", "set", "shop", "-o", "json", "--endpoint", &endpoint];
    let file = document("hunter2\n");
    let path = file.path().to_str().expect("a path");
    let mut piped = command();
    piped.args(set).stdin(std::fs::File::open(path).expect("a file"));
    let by_file = tidewire(&[set.as_slice(), &["--file", path]].concat());
    for output in [piped.output().expect("the command runs"), by_file] {
        assert_eq!((code(&output), stderr(&output).as_str()), (0, ""));
        let shown: serde_json::Value = serde_json::from_str(&stdout(&output)).expect("json");
        assert_eq!((&shown["name"], &shown["revision"]), (&"shop".into(), &7.into()), "{shown}");
        assert!(!stdout(&output).contains("hunter2"));
    }
}

#[test]
fn document_error_includes_location() {
    let file = document(&DOCUMENT.replace("database", "databse"));
    let path = file.path().to_str().expect("a path");
    let output = tidewire(&["task", "explain", "-f", path]);
    assert_eq!(code(&output), 2);
    assert_eq!(
        stderr(&output),
        format!(
            "error: {path}:5:29: source.databse (invalid)\n  why: unknown key\n  do:  did you mean `database`?\n"
        )
    );
    let alerting = document(&format!(
        "{DOCUMENT}alerts: [{{name: late, when: {{delayAbove: 30s, for: 1m}}, to: [ops]}}]\n"
    ));
    let output = tidewire(&["task", "explain", "-f", alerting.path().to_str().expect("a path")]);
    assert_eq!(code(&output), 0, "{}", stderr(&output));
    assert!(stdout(&output).contains("repeat: 4h"), "{}", stdout(&output));
}

#[test]
fn failed_channel_test_exits_1() {
    let endpoint = format!("http://{}", coordinator::serve());
    let output = tidewire(&["alert", "test", "ops", "--endpoint", &endpoint]);
    assert_eq!((code(&output), stdout(&output)), (0, "channel ops: delivered\n".to_owned()));
    let output = tidewire(&["alert", "test", "dead", "--endpoint", &endpoint]);
    assert_eq!(code(&output), 1);
    assert_eq!(stdout(&output), "channel dead: failed, https://host answered 500\n");
    assert!(stderr(&output).starts_with("error: channel dead (not delivered)"), "{output:?}");
    let file = document(
        "apiVersion: tidewire/v1\nkind: webhook_channel\nname: new\nurl: https://host/hunter2\n",
    );
    let path = file.path().to_str().expect("a path");
    let output = tidewire(&["alert", "test", "-f", path, "-o", "json", "--endpoint", &endpoint]);
    assert_eq!(code(&output), 0, "{}", stderr(&output));
    assert!(stdout(&output).contains(r#""result":"delivered""#), "{output:?}");
    assert!(stderr(&output).contains("warning") && !stderr(&output).contains("hunter2"));
    let output = tidewire(&["alert", "list", "--endpoint", &endpoint]);
    assert!(stdout(&output).contains("no channels"), "{output:?}");
    assert!(stdout(&output).contains("FIRING"), "{output:?}");
}

#[test]
fn audit_filters_by_object_and_last() {
    let endpoint = format!("http://{}", coordinator::serve());
    let argv = ["audit", "task", "orders", "--endpoint", &endpoint];
    let table = stdout(&tidewire(&argv));
    let lines: Vec<String> =
        table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    assert_eq!(
        lines,
        [
            "AT BY OBJECT ACTION REFUSED",
            "1970-01-01T00:00:01.000Z ann@laptop task orders pause it does not run",
            "1970-01-01T00:00:02.000Z cluster task orders remove",
        ]
    );
    let newest = stdout(&tidewire(&[&argv[..], &["--last", "1", "-o", "json"]].concat()));
    let newest: serde_json::Value = serde_json::from_str(&newest).expect("JSON");
    assert_eq!(
        newest,
        serde_json::json!([{"at": "1970-01-01T00:00:02.000Z", "by": "cluster",
            "object": "task orders", "action": "remove", "refused": null}])
    );
}

#[test]
fn explain_is_idempotent() {
    let file = document(DOCUMENT);
    let output = tidewire(&["task", "explain", "-f", file.path().to_str().expect("a path")]);
    assert_eq!(code(&output), 0, "{}", stderr(&output));
    let explained = stdout(&output);
    assert!(explained.contains("partition: by_primary_key"), "{explained}");
    let again = document(&explained);
    let output = tidewire(&["task", "explain", "-f", again.path().to_str().expect("a path")]);
    assert_eq!(stdout(&output), explained);
}

#[test]
fn help_of_every_command_has_an_example() {
    let commands = [
        "coordinator",
        "node",
        "dev",
        "task apply",
        "task precheck",
        "task start",
        "task pause",
        "task resume",
        "task terminate",
        "task delete",
        "task get",
        "task list",
        "task wait",
        "task explain",
        "secret set",
        "secret list",
        "secret delete",
        "nodes list",
        "nodes drain",
        "nodes resume",
        "cluster status",
        "audit",
        "positions show",
        "completion",
    ];
    for command in commands {
        let argv: Vec<_> = command.split(' ').chain(["--help"]).collect();
        let output = tidewire(&argv);
        assert_eq!(code(&output), 0, "{command}");
        assert!(stdout(&output).contains("Example"), "{command}");
    }
}

#[test]
fn invalid_server_settings_are_rejected() {
    let file = document("name: node-1\ncoordinators: [http://127.0.0.1:1]\ncapacty: 3\n");
    let output = tidewire(&["node", "--config", file.path().to_str().expect("a path")]);
    assert_eq!(code(&output), 2);
    assert!(stderr(&output).contains("capacty"), "{}", stderr(&output));
    let output = tidewire(&["node", "--name", "node-1"]);
    assert_eq!(code(&output), 2);
    assert!(stderr(&output).contains("--coordinators"), "{}", stderr(&output));
    let output = tidewire(&["coordinator", "--name", "c1"]);
    assert_eq!(code(&output), 2);
    assert!(stderr(&output).contains("listen"), "{}", stderr(&output));
}

#[test]
fn server_configuration_has_the_limits_and_messages_of_documents() {
    let aliases: String = (1..40).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1)).collect();
    for (text, expected) in [
        ("[".repeat(200_000), "is too complex"),
        (format!("join: {}", "[".repeat(200_000)), "is too complex"),
        (format!("a0: &a0 x\n{aliases}"), "is too complex"),
        ("name:\u{a0}n1\nhttpListen: 'a:1'\n".to_owned(), "contains a no-break space"),
        ("name: n1\nalowDrills: true\n".to_owned(), "did you mean `allowDrills`?"),
    ] {
        let file = document(&text);
        for server in ["coordinator", "node"] {
            let output = tidewire(&[server, "--config", file.path().to_str().expect("a path")]);
            assert!(code(&output) == 2 && stderr(&output).contains(expected), "{output:?}");
        }
    }
}

#[test]
fn cluster_status_has_stable_keys() {
    let endpoint = format!("http://{}", coordinator::serve());
    let output = tidewire(&["cluster", "status", "-o", "json", "--endpoint", &endpoint]);
    let status: serde_json::Value = serde_json::from_str(&stdout(&output)).expect("json");
    for key in ["clusterId", "leader", "term", "committedIndex", "members", "nodes", "tasks"] {
        assert!(!status[key].is_null(), "{key}");
    }
    assert_eq!(status["members"][0]["role"], "leader");
    assert_eq!(status["nodes"][0]["lastHeartbeatMs"], 0);
    let table = stdout(&tidewire(&["cluster", "status", "--endpoint", &endpoint]));
    assert!(table.contains("leader c1") && table.contains("1 Failed"), "{table}");
}
