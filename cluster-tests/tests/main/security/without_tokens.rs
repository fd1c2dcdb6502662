//! Tests who gets in without a token, and when a coordinator refuses to start instead.

use std::fs::File;
use std::io::ErrorKind;
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output};

use tidewire_cluster_tests::deployment::{guide_block, install_binary};
use tidewire_cluster_tests::machine::READY;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::{binary, isolated_command};
use tidewire_testbed::network::Network;
use tidewire_testbed::process::Process;
use tidewire_testbed::servers::free_port;
use tidewire_testbed::wait::TIMEOUT;

/// A user without an account.
const STRANGER: u32 = 61_234;
const ROOT: u32 = 0;
/// A document that `run` accepts without contacting a server.
const CONNECTION: &str =
    "{apiVersion: tidewire/v2, kind: kafka_connection, name: local, brokers: ['127.0.0.1:1']}";
/// A method of each kind of caller.
const METHODS: [&str; 6] = [
    "tidewire.admin.v1.AdminService/ListTasks",
    "tidewire.recovery.v1.RecoveryService/Backup",
    "tidewire.node.v1.NodeService/Session",
    "tidewire.raft.v1.RaftService/Join",
    "tidewire.peer.v1.PeerService/EndTerm",
    "grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
];

fn as_user(uid: u32, program: &str) -> Command {
    let mut command = isolated_command("setpriv".as_ref());
    command.args([format!("--reuid={uid}"), format!("--regid={uid}")]);
    command.args(["--clear-groups", program]);
    command
}

/// Returns the stranger's CLI. It starts in the binary's directory, whose parents may be private.
fn stranger_cli(endpoint: &str, line: &str) -> Result<Command> {
    let binary = binary()?.canonicalize()?;
    let mut command = as_user(STRANGER, &format!("./{}", binary.file_name().unwrap().display()));
    command.current_dir(binary.parent().unwrap()).env("TIDEWIRE_ENDPOINT", endpoint);
    command.args(line.split(' '));
    Ok(command)
}

#[track_caller]
fn assert_not_allowed(command: &mut Command, fragments: &[&str]) {
    let Output { status, stderr, .. } = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&stderr);
    assert_eq!(status.code(), Some(7), "{stderr}");
    assert_mentions(&stderr, fragments);
}

/// Returns the response with its headers.
fn curl(uid: u32, url: &str, arguments: &[&str]) -> Result<String> {
    let mut curl = as_user(uid, "curl");
    curl.args(["--disable", "--silent", "--show-error", "--include", "--noproxy", "*"]);
    process::run(curl.args(arguments).arg(url))
}

/// Returns whether a gRPC call without a message ends with `PERMISSION_DENIED`.
fn is_denied(uid: u32, address: &str, method: &str) -> Result<bool> {
    let grpc = ["--http2-prior-knowledge", "-X", "POST", "-H", "content-type: application/grpc"];
    let response = curl(uid, &format!("http://{address}/{method}"), &grpc)?;
    ensure!(response.starts_with("HTTP/2 200"), "{method}: {response}");
    Ok(response.contains("grpc-status: 7\r"))
}

/// Asserts that the console serves root, and neither shows nor changes anything for the stranger.
fn assert_console_refuses_the_stranger(console: &str) -> Result<()> {
    let secrets = format!("{console}/secrets");
    let origin = format!("Origin: {console}");
    curl(ROOT, &secrets, &["-H", &origin, "-d", "name=of-root&value=x"])?;
    for arguments in [&[][..], &["-H", &origin, "-d", "name=planted&value=x"]] {
        let page = curl(STRANGER, &secrets, arguments)?;
        assert!(page.starts_with("HTTP/1.1 403") && !page.contains("of-root"), "{page}");
        assert_mentions(&page, &[&format!("uid {STRANGER}"), "group tidewire"]);
    }
    let page = curl(ROOT, &secrets, &[])?;
    assert!(page.contains("of-root") && !page.contains("planted"), "{page}");
    assert!(curl(STRANGER, &format!("{console}/healthz"), &[])?.starts_with("HTTP/1.1 200"));
    Ok(())
}

/// Starts `tidewire run`, and returns it with the URL of its console.
fn run(machine: &Machine, flags: &str) -> (Process, String) {
    machine.declare([CONNECTION]);
    let process = machine.run(flags);
    let log = machine.log();
    let console = log.rsplit_once(READY).unwrap().1.split_whitespace().next().unwrap();
    (process, console.to_owned())
}

#[test(guarantee = "Without a token, another user of the machine reaches neither the API nor the \
                 console")]
#[ignore = "needs another user"]
fn run_refuses_another_user_unless_it_allows_anyone() -> Result<()> {
    let machine = Machine::default();
    let (process, console) = run(&machine, "");

    let listener = TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    machine.write("private", "the password");
    let task = json!({
        "apiVersion": "tidewire/v2", "kind": "postgres_to_kafka", "name": "probe",
        "source": {"url": format!("postgres://u@{}/d", listener.local_addr()?),
            "password": {"file": machine.path("private")}},
        "target": {"connection": "local"}, "objects": [{"tables": ["public.*"]}],
    });
    machine.write("probe.yaml", task);
    let mut precheck = stranger_cli(&machine.address, "task precheck -f - --timeout 10s")?;
    precheck.stdin(File::open(machine.path("probe.yaml"))?);
    assert_not_allowed(&mut precheck, &[&format!("uid {STRANGER}"), "group tidewire"]);
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);

    for method in METHODS {
        assert!(is_denied(STRANGER, &machine.address, method)?, "{method}");
        assert!(!is_denied(ROOT, &machine.address, method)?, "{method}");
    }
    assert!(!is_denied(STRANGER, &machine.address, "grpc.health.v1.Health/Check")?);
    assert_console_refuses_the_stranger(&console)?;

    drop(process);
    let (_process, console) = run(&machine, "--allow-anyone");
    assert_mentions(&process::run(&mut stranger_cli(&machine.address, "secret list")?)?, &["root"]);
    assert_mentions(&curl(STRANGER, &format!("{console}/secrets"), &[])?, &["of-root"]);
    Ok(())
}

#[test]
#[ignore = "needs another user"]
fn dev_and_a_standalone_console_refuse_another_user() -> Result<()> {
    let cluster = TestCluster::start(2, 1);
    // A follower would forward the call as its own user.
    for endpoint in &cluster.endpoints {
        assert_not_allowed(&mut stranger_cli(endpoint, "task list")?, &["group tidewire"]);
    }
    assert_console_refuses_the_stranger(&cluster.console)?;

    let address = format!("127.0.0.1:{}", free_port()?);
    let log = cluster.folder().join("console.log");
    let mut console =
        Process::spawn("console", cluster.command().args(["console", "--listen", &address]), &log)?;
    console.wait_ready(TIMEOUT, || TcpStream::connect(&address).is_ok())?;
    assert_console_refuses_the_stranger(&format!("http://{address}"))
}

#[test]
#[ignore = "needs another user"]
fn another_user_needs_a_token_while_the_cluster_moves_to_tls() -> Result<()> {
    let mut cluster = TestCluster::secure(1, 1);
    cluster.set_flag("c1", "--tls-mode", "prefer")?;
    cluster.stop("c1")?;
    cluster.restart("c1")?;
    cluster.wait_for_leader(None)?;

    let plaintext = cluster.endpoints[0].replace("https:", "http:");
    assert_not_allowed(&mut stranger_cli(&plaintext, "task list")?, &["none was sent"]);
    let mut with_token = stranger_cli(&plaintext, "task list --insecure")?;
    process::run(with_token.env("TIDEWIRE_TOKEN", cluster.token.as_ref().unwrap()))?;
    assert_mentions(&curl(STRANGER, &cluster.console, &["--insecure"])?, &["location: /sign-in"]);
    assert!(curl(ROOT, &cluster.console, &["--insecure"])?.starts_with("HTTP/1.1 200"));
    Ok(())
}

#[test(guarantee = "A coordinator that requires no token refuses to listen on the network")]
fn coordinator_that_requires_no_token_listens_only_on_loopback() -> Result<()> {
    let machine = Machine::default();
    machine.declare([CONNECTION]);
    machine.exits("cluster init --dir tls --coordinators c1=c1.example:7400", 0);
    let listen = format!("--listen 0.0.0.0:{}", free_port()?);
    let plain = format!("coordinator --name c1 --bootstrap --data-dir c1 {listen}");
    let secure = format!("coordinator --config tls/c1/coordinator.yaml --data-dir c1 {listen}");
    for (line, remedy) in [
        (format!("{plain} --advertise {}", machine.address), "tidewire cluster init"),
        (plain, "tidewire cluster init"),
        (format!("run -f tasks.yaml --console-listen 127.0.0.1:0 {listen}"), "cluster init"),
        (format!("{secure} --tls-mode allow"), "tls.mode to require"),
        (format!("{secure} --tls-mode prefer"), "tls.mode to require"),
    ] {
        assert_mentions(&machine.exits(&line, 2)[1], &[remedy, "--allow-anyone"]);
    }
    Ok(())
}

#[test(guarantee = "A cluster that has had tokens does not start without a certificate")]
fn secure_cluster_is_neither_restored_nor_restarted_without_its_certificate() -> Result<()> {
    let cluster = TestCluster::secure(1, 1);
    let backup = cluster.folder().join("backup");
    cluster.run(&format!("cluster backup {}", backup.display()));
    cluster.kill("c1")?;
    cluster.wait_for_exit("c1")?;

    let key = "--name c1 --secret-key-file data/secret.key";
    let restore = format!("cluster restore backup {key} --data-dir");
    cluster.process_exits(&format!("{restore} restored"), 0, &["no certificate"]);
    cluster.process_exits(&format!("{restore} kept --keep-tokens"), 0, &[]);
    let hash = cluster.flag("c1", "--admin-token-hash")?;
    let new = format!("new --bootstrap --admin-token-hash {hash}");

    // The first two have their tokens in a snapshot, and the third has them in its log.
    for directory in ["restored", "kept", "data/c1", &new] {
        for open in ["", "--allow-anyone"] {
            let line = format!(
                "coordinator {key} --listen 127.0.0.1:0 --exit-with-parent --data-dir {directory} \
                 {open}"
            );
            cluster.process_exits(&line, 2, &["has no certificate", "token", "--cert"]);
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn package_admits_root_and_its_group_and_other_machines_only_on_purpose() -> Result<()> {
    let network = Network::new(&["server", "other"])?;
    install_binary(&network)?;
    let (server, other) = (&network["server"], &network["other"]);
    let postinst = include_str!("../../../../docker/debian/postinst");
    server.shell(&format!("set -- configure\n{postinst}\nuseradd alice"))?;
    server.write("/etc/tidewire/tasks.yaml", CONNECTION)?;
    let start = |line: &str| {
        let mut command = server.command("setpriv");
        command.args(["--reuid=tidewire", "--regid=tidewire", "--init-groups", "tidewire"]);
        server.spawn(command.args(line.split_whitespace()))
    };
    let page = "curl --fail --silent --noproxy '*'";

    let run = start("run -f /etc/tidewire/tasks.yaml --data-dir /var/lib/tidewire/run")?;
    let both = format!("tidewire task list && {page} 127.0.0.1:7490");
    until("root gets in", || server.shell(&both).map(Some));
    let as_user = |user: &str, script: &str| {
        let mut command = server.command("setpriv");
        command.args(["--reuid", user, "--regid", user, "--clear-groups", "env", "-u", "HOME"]);
        command.args(["sh", "-c", script]);
        command
    };
    process::run(&mut as_user("tidewire", &both))?;
    assert_not_allowed(&mut as_user("alice", &both), &["usermod --append --groups tidewire alice"]);
    assert!(process::run(&mut as_user("alice", &format!("{page} 127.0.0.1:7490"))).is_err());
    server.shell(&guide_block("security.md", "Without a token")?)?;
    process::run(&mut as_user("alice", &both))?;
    drop(run);

    let coordinator = "coordinator --name c1 --bootstrap --bootstrap-wait 0s --listen server:7400 \
                       --data-dir /var/lib/tidewire/c1";
    let refused =
        server.command("timeout").args(["60", "tidewire"]).args(coordinator.split(' ')).output()?;
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    let _coordinator = start(&format!("{coordinator} --allow-anyone"))?;
    until("another machine gets in", || {
        other.shell("tidewire task list --endpoint server:7400").map(Some)
    });

    let console = "console --endpoint server:7400 --allow-http --listen";
    let _closed = start(&format!("{console} server:7491"))?;
    let _open = start(&format!("{console} server:7492 --allow-anyone"))?;
    until("the consoles listen", || {
        other.shell(&format!("{page} server:7491/healthz && {page} server:7492")).map(Some)
    });
    let response = other.shell("curl --include --silent --noproxy '*' server:7491")?;
    assert_mentions(&response, &["HTTP/1.1 403", "--allow-anyone"]);
    Ok(())
}
