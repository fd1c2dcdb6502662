//! One host of a test network: its commands, files and firewall.

use std::cell::RefCell;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::forward::Forwarder;
use super::namespace::Namespace;
use crate::process::{self, Process};

/// Mounts the host's private directories, creates the file `$1`, and keeps the mount namespace
/// alive. An empty `/run` also hides the machine's service manager from package scripts.
const BOOT: &str = r#"
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/home
for folder in /etc /usr /var; do
    mkdir -p "/run/upper$folder" "/run/work$folder"
    mount -t overlay -o "lowerdir=$folder,upperdir=/run/upper$folder,workdir=/run/work$folder" overlay "$folder"
done
touch "$1"
read -r line
"#;
const BOOT_TIMEOUT: Duration = Duration::from_secs(60);
const HOME: &str = "/run/home";

/// A host of a [`Network`](super::Network). Prints the end of its log if the test panics.
#[derive(Debug)]
pub struct Host {
    name: String,
    address: Ipv4Addr,
    log: PathBuf,
    forwarders: RefCell<Vec<Forwarder>>,
    init: Process,
    namespace: Namespace,
}

impl Host {
    pub(super) fn boot(
        name: &str,
        address: Ipv4Addr,
        namespace: Namespace,
        folder: &Path,
    ) -> Result<Self> {
        let (log, booted) =
            (folder.join(format!("{name}.log")), folder.join(format!("{name}.booted")));
        // `ip netns exec` creates a mount namespace whose mounts do not propagate to the machine.
        let mut command = Command::new("ip");
        command.args(["netns", "exec", namespace.name(), "sh", "-ec", BOOT, "boot"]).arg(&booted);
        let mut init = Process::spawn(name, &mut command, &log)?;
        init.wait_ready(BOOT_TIMEOUT, || booted.exists())?;
        Ok(Self {
            name: name.to_owned(),
            address,
            log,
            forwarders: RefCell::default(),
            init,
            namespace,
        })
    }

    /// The name under which all hosts resolve this one.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The host's address on the subnet.
    #[must_use]
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// Runs `work` with the host's network and the machine's files. The threads and processes that
    /// it starts stay on that network.
    pub fn enter_network<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        self.namespace.enter(|| Ok(work()))?
    }

    /// Returns a command that runs as root in a private home directory, with a clean environment.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command
            .args(["--net", "--mount", "--target", &self.init.pid().to_string()])
            .args(["env", "--chdir", HOME, program])
            .env_clear()
            .env("HOME", HOME)
            .env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        command
    }

    /// Starts a [`Host::command`] with its output in the host's log.
    pub fn spawn(&self, command: &mut Command) -> Result<Process> {
        Process::spawn(&self.name, command, &self.log)
    }

    /// Runs a Bash script and returns its standard output. Fails at the script's first unsuccessful
    /// command.
    pub fn shell(&self, script: &str) -> Result<String> {
        process::run(self.command("bash").args(["-euo", "pipefail", "-c", script]))
            .with_context(|| format!("on {}: {script}", self.name))
    }

    /// Writes a file in one of the host's private directories.
    pub fn write(&self, path: &str, text: &str) -> Result<()> {
        ensure_private(path)?;
        let script = r#"printf %s "$2" > "$1""#;
        process::run(self.command("sh").args(["-c", script, "write", path, text])).map(drop)
    }

    /// Mounts a file or directory of the machine at `target`, like a container volume. `target`
    /// must be in one of the host's private directories.
    pub fn mount(&self, source: &Path, target: &str, read_only: bool) -> Result<()> {
        ensure_private(target)?;
        let create = if source.is_dir() { "mkdir -p" } else { "install -D /dev/null" };
        let mode = if read_only { "ro" } else { "rw" };
        let script = format!(r#"{create} "$2" && mount --bind -o {mode} "$1" "$2""#);
        process::run(self.command("sh").args(["-c", &script, "mount"]).arg(source).arg(target))
            .map(drop)
    }

    /// Copies a file or directory in the home directory to the home directory of `target`.
    pub fn copy_to(&self, path: &str, target: &Self) -> Result<()> {
        let home = format!("/proc/{}/root{HOME}", target.init.pid());
        process::run(self.command("cp").args(["-r", path, &home])).map(drop)
    }

    /// Serves the machine's `127.0.0.1:server_port` at `port` on all addresses of this host.
    pub fn forward(&self, port: u16, server_port: u16) -> Result<()> {
        let listener = self.namespace.enter(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)))?;
        self.forwarders.borrow_mut().push(Forwarder::start(listener, server_port)?);
        Ok(())
    }

    /// Silently drops all packets between this host and `others`, until [`Partition::heal`]. Fails
    /// if the host is already partitioned.
    pub fn partition<'a>(
        &self,
        others: impl IntoIterator<Item = &'a Self>,
    ) -> Result<Partition<'_>> {
        let others: Vec<_> = others.into_iter().map(|host| host.address.to_string()).collect();
        let others = others.join(", ");
        self.filter([("input", "saddr"), ("output", "daddr")].map(|(hook, side)| {
            (hook, format!("ip {side} {{ {others} }} counter name dropped drop"))
        }))
    }

    /// Cuts this host off from a [forwarded](Self::forward) port, until [`Partition::heal`].
    /// `verdict` is that of nftables, such as `drop` or `reject with tcp reset`. Fails if the host
    /// is already partitioned.
    pub fn block_port(&self, port: u16, verdict: &str) -> Result<Partition<'_>> {
        self.filter([
            ("input", format!("tcp dport {port} counter name dropped {verdict}")),
            // The server does not learn that its connections are broken.
            ("output", format!("tcp sport {port} tcp flags & rst == 0 counter name dropped drop")),
        ])
    }

    fn filter(&self, rules_by_hook: [(&str, String); 2]) -> Result<Partition<'_>> {
        let mut rules = "create table ip partition; add counter ip partition dropped;".to_owned();
        for (hook, rule) in rules_by_hook {
            rules.push_str(&format!(
                "add chain ip partition {hook} {{ type filter hook {hook} priority 0; }};\
                 add rule ip partition {hook} {rule};"
            ));
        }
        process::run(self.command("nft").arg(rules))?;
        Ok(Partition(self))
    }
}

fn ensure_private(path: &str) -> Result<()> {
    let is_private = ["/etc/", "/run/", "/usr/", "/var/"].iter().any(|it| path.starts_with(it));
    ensure!(is_private, "{path} is shared with the machine");
    Ok(())
}

impl Drop for Host {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("log of {}:\n{}", self.name, process::tail(&self.log, 2_000));
        }
    }
}

/// Firewall rules that separate a host from others.
#[derive(Debug)]
#[must_use]
pub struct Partition<'a>(&'a Host);

impl Partition<'_> {
    /// Removes the rules and returns the number of packets that they dropped.
    pub fn heal(self) -> Result<u64> {
        let listed = self.0.shell("nft --json list counters; nft delete table ip partition")?;
        let listed: Value = serde_json::from_str(&listed)?;
        let mut objects = listed["nftables"].as_array().into_iter().flatten();
        objects.find_map(|it| it["counter"]["packets"].as_u64()).context("nft listed no counter")
    }
}
