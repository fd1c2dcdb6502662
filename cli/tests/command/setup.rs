//! Tests the offline commands that create credentials.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Output;

use serde_json::{Value, json};

use crate::{code, command, stderr, stdout};

const INIT: &str = "cluster init --dir out --coordinators c1=c1.example,c2=[fd00::2]:7401";

/// Runs command lines in a temporary directory with its own profile file.
pub(crate) struct Shell(tempfile::TempDir);

impl Shell {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    /// Words of the form `TIDEWIRE_NAME=value` set environment variables.
    fn run(&self, line: &str) -> Output {
        let (variables, arguments): (Vec<_>, Vec<_>) =
            line.split(' ').partition(|word| word.starts_with("TIDEWIRE_"));
        let mut command = command();
        command.current_dir(&self.0).env("TIDEWIRE_PROFILES_FILE", "config/profiles.yaml");
        command.envs(variables.iter().filter_map(|it| it.split_once('=')));
        command.args(arguments).output().expect("the command runs")
    }

    pub(crate) fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert_eq!(code(&output), 0, "{line}: {}", stderr(&output));
        stdout(&output)
    }

    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} -o json"))).expect("JSON")
    }

    pub(crate) fn fails(&self, line: &str, exit: i32, message: &str) -> String {
        let output = self.run(line);
        let text = stderr(&output);
        assert!(code(&output) == exit && text.contains(message), "{line}: {output:?}");
        text
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn mode(&self, name: &str) -> u32 {
        self.path(name).metadata().expect(name).permissions().mode() & 0o777
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect(name)
    }
}

#[test]
fn init_writes_private_directories_and_never_overwrites() {
    let shell = Shell::new();
    let printed = shell.ok(&format!("{INIT} --nodes n1"));
    assert!(printed.contains("tidewire node --config out/n1/node.yaml"), "{printed}");
    for (dir, files) in [
        ("out/admin", "admin.token ca.crt ca.key profile.yaml secret.key"),
        ("out/c1", "ca.crt ca.key coordinator.yaml secret.key tls.crt tls.key"),
        ("out/n1", "ca.crt node.yaml tls.crt tls.key"),
    ] {
        assert_eq!(shell.mode(dir), 0o700);
        assert_eq!(shell.path(dir).read_dir().unwrap().count(), files.split(' ').count());
        assert!(files.split(' ').all(|file| shell.mode(&format!("{dir}/{file}")) == 0o600));
    }
    assert_eq!(shell.read("out/c1/secret.key"), shell.read("out/c2/secret.key"));
    let token = shell.read("out/admin/admin.token");
    assert!(!(printed + &shell.read("out/c1/coordinator.yaml")).contains(token.trim()));

    shell.fails(&format!("{INIT} --nodes n1"), 4, "never overwritten");
    assert_eq!(shell.json(&format!("{INIT} --nodes n1 --if-missing"))["created"], false);
    shell.fails(&format!("{INIT} --nodes n1,n2 --if-missing"), 4, "without node n2");
    shell.fails(&format!("{} --if-missing", INIT.replace("7401", "7402")), 4, ":7401");
    assert_eq!(shell.read("out/admin/admin.token"), token);

    shell.ok("profile set prod --from out/admin/profile.yaml");
    let endpoints = json!(["https://c1.example:7400", "https://[fd00::2]:7401"]);
    assert_eq!(shell.json("profile list")[0]["endpoints"], endpoints);
}

#[test]
fn init_rejects_invalid_members_before_writing() {
    let shell = Shell::new();
    for (rest, message) in [
        (" --nodes c1", "used twice"),
        (" --nodes admin", "reserved"),
        (",c3=c1.example:7400", "used twice"),
        (",c3=0.0.0.0:7400", "can reach"),
        (",c3", "NAME=HOST:PORT"),
        (" --san lb.example:443", "without a scheme or port"),
        (" --valid-for 0s", "longer than zero"),
    ] {
        shell.fails(&format!("{INIT}{rest}"), 2, message);
    }
    assert!(!shell.path("out").exists());
}

#[test]
fn certificates_are_issued_and_renewed_offline() {
    let shell = Shell::new();
    shell.ok(&format!("{INIT} --shared"));
    let issue = "cluster issue-cert --ca-dir out/admin --node n2 --out n2 --valid-for 1d";
    let issued = shell.json(issue);
    shell.fails(issue, 4, "never overwritten");

    let renewed = shell.json("cluster renew-cert --ca-dir out/admin n2");
    assert_eq!((&renewed["role"], &renewed["name"]), (&json!("node"), &json!("n2")));
    assert!(renewed["expiresAt"].as_str() > issued["expiresAt"].as_str());

    let shared = shell.json("cluster renew-cert --ca-dir out/admin out/coordinator --san lb");
    assert_eq!(shared["name"], Value::Null);
    assert_eq!(
        shared["hosts"],
        json!(["127.0.0.1", "::1", "c1.example", "fd00::2", "lb", "localhost"])
    );
}
