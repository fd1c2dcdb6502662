//! Runs a local cluster with `tidewire dev` and controls it through the CLI.

mod members;

use std::env;
use std::fmt::Display;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::Deserialize;
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::admission::Fixture;
use crate::guard::Guard;
use crate::json_lines::JsonLines;
use crate::process::{self, Process, ProcessHandle, Signal};
use crate::scratch::Scratch;
use crate::servers::first_free_port;
use crate::wait;

/// Options for [`Cluster::start`].
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// Number of coordinators.
    pub coordinators: usize,
    /// Number of nodes.
    pub nodes: usize,
    /// The binary to run. Defaults to the result of [`binary`].
    pub binary: Option<PathBuf>,
    /// Additional environment variables for all processes.
    pub env: Vec<(String, String)>,
    /// Whether the cluster requires TLS and tokens.
    pub secure: bool,
    /// The initial coordinators' `timing` settings, such as `lease: 9s`.
    pub timing: Vec<&'static str>,
    /// Additional arguments for the initial nodes.
    pub node_args: Vec<String>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            coordinators: 3,
            nodes: 2,
            binary: None,
            env: Vec::new(),
            secure: false,
            timing: Vec::new(),
            node_args: Vec::new(),
        }
    }
}

impl ClusterOptions {
    /// A cluster of this size, with the other options at their defaults.
    #[must_use]
    pub fn of(coordinators: usize, nodes: usize) -> Self {
        Self { coordinators, nodes, ..Self::default() }
    }
}

/// A coordinator or a node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Member {
    /// The member's name.
    pub name: String,
    /// The current process ID.
    pub pid: u32,
    /// Base URL of the metrics and health endpoints.
    pub http: String,
}

/// The output of `tidewire dev --json`.
#[derive(Debug, Deserialize)]
struct Announcement {
    endpoints: Vec<String>,
    #[serde(default)]
    console: String,
    coordinators: Vec<Member>,
    nodes: Vec<Member>,
    ca: Option<PathBuf>,
    token: Option<String>,
}

/// A member's command line, saved for restarts.
#[derive(Clone, Debug)]
struct Launch {
    name: String,
    program: PathBuf,
    arguments: Vec<String>,
    folder: PathBuf,
}

/// The result of a CLI invocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CliOutput {
    /// The exit code; -1 after a signal.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// A running cluster. Dropping it stops all of its processes.
#[derive(Debug)]
pub struct Cluster {
    dev: Dev,
    restarted: Vec<Process>,
    launches: Vec<Launch>,
    /// The admin API's addresses.
    pub endpoints: Vec<String>,
    /// The URL of the web console.
    pub console: String,
    /// The CA certificate with which CLI calls verify a secure cluster.
    pub ca: Option<PathBuf>,
    /// The token of CLI calls. On a secure cluster, it starts as the admin token.
    pub token: Option<String>,
    coordinators: Vec<Member>,
    nodes: Vec<Member>,
    binary: PathBuf,
    env: Vec<(String, String)>,
    folder: Scratch,
}

/// The `tidewire dev` process. On drop, sends it SIGINT and then kills any remaining members.
#[derive(Debug)]
struct Dev {
    lines: Option<JsonLines>,
    pid: u32,
    members: Vec<ProcessHandle>,
    binary: PathBuf,
    _guard: Guard,
}

/// Returns a guard that stops the cluster if this process exits without doing so.
fn guard(dev: u32) -> Result<Guard> {
    // The members are looked up late, because the PID of one that has exited may have been reused.
    let script = r#"set -- "$1" $(cat /proc/"$1"/task/*/children)
        kill -CONT "$@"; kill -INT "$1"; sleep 1; kill -KILL "$@""#;
    Guard::new(script, &[dev.to_string()])
}

impl Dev {
    fn detach(mut self) -> u32 {
        // Leak the pipes, because dropping them would kill the process.
        std::mem::forget(self.lines.take());
        self.pid
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let Some(lines) = self.lines.take() else { return };
        for member in &self.members {
            // A suspended member would block the shutdown.
            member.signal(Signal::CONT);
        }
        if process::signal(self.pid, Signal::INT).is_ok() {
            drop(wait::within(STOP_GRACE, "the cluster stops", || !process::alive(self.pid)));
        }
        drop(lines);
        for member in &self.members {
            member.signal(Signal::KILL);
        }
    }
}

const STOP_GRACE: Duration = Duration::from_secs(10);

/// Returns the binary under test: `TIDEWIRE_BIN` if set, otherwise the newer of the debug and
/// release builds.
pub fn binary() -> Result<PathBuf> {
    if let Some(binary) = env::var_os("TIDEWIRE_BIN") {
        return Ok(PathBuf::from(binary));
    }
    built_program("tidewire")
}

/// Returns the newest build of a program of the workspace. `cargo x` moves its debug build to
/// `fault-points`.
pub fn built_program(name: &str) -> Result<PathBuf> {
    let target = env::var_os("CARGO_TARGET_DIR")
        .map_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../target"), PathBuf::from);
    ["debug", "fault-points", "release"]
        .iter()
        .map(|profile| target.join(profile).join(name))
        .filter_map(|path| Some((fs::metadata(&path).ok()?.modified().ok()?, path)))
        .max()
        .map(|(_, path)| path)
        .ok_or_else(|| anyhow!("no {name} binary: run `cargo build`"))
}

/// Returns a command for `binary` that ignores the developer's own profiles and credentials.
#[must_use]
pub fn isolated_command(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    for name in ["ENDPOINT", "PROFILE", "CA", "TOKEN", "TOKEN_FILE", "JOIN_TOKEN"] {
        command.env_remove(format!("TIDEWIRE_{name}"));
    }
    command.env("TIDEWIRE_PROFILES_FILE", "/dev/null");
    command
}

impl Cluster {
    /// Starts coordinators and nodes and waits until all are up.
    pub fn start(options: ClusterOptions) -> Result<Self> {
        Fixture::Servers(options.coordinators + options.nodes).declare();
        let binary = options.binary.map_or_else(binary, Ok)?;
        let folder = Scratch::new("tidewire-cluster-")?;
        let log = folder.path().join("dev.log");
        let http_port = first_free_port(options.coordinators + options.nodes)?;

        let mut command = isolated_command(&binary);
        command
            .args(["dev", "--json", "--dir"])
            .arg(folder.path().join("data"))
            .args(["--coordinators", &options.coordinators.to_string()])
            .args(["--nodes", &options.nodes.to_string()])
            // Use ports that no other process will take while a member restarts.
            .args(["--port", &first_free_port(options.coordinators)?.to_string()])
            .env("TIDEWIRE_DEV_HTTP_PORT", http_port.to_string())
            .args(options.secure.then_some("--secure"))
            .args(options.node_args.iter().flat_map(|it| ["--node-arg", it]))
            .envs(options.env.iter().cloned());
        if !options.timing.is_empty() {
            let config = folder.path().join("timing.yaml");
            fs::write(&config, format!("timing: {{{}}}", options.timing.join(", ")))?;
            command.arg(format!("--coordinator-arg=--config={}", config.display()));
        }

        let mut dev = JsonLines::spawn(&mut command, Some(&log))?;
        let announced = dev
            .next::<Announcement>()
            .and_then(|line| line.ok_or_else(|| anyhow!("`tidewire dev` exited without output")));
        let announced = announced
            .with_context(|| format!("start a cluster\n{}", process::tail(&log, 3_000)))?;

        let launches = announced
            .coordinators
            .iter()
            .chain(&announced.nodes)
            .map(Launch::of)
            .collect::<Result<_>>()?;
        let members = announced.coordinators.iter().chain(&announced.nodes);
        let members =
            members.map(|member| ProcessHandle::open(member.pid)).collect::<Result<_>>()?;
        let dev = Dev {
            _guard: guard(dev.pid())?,
            pid: dev.pid(),
            lines: Some(dev),
            members,
            binary: fs::canonicalize(&binary)?,
        };

        Ok(Self {
            dev,
            restarted: Vec::new(),
            launches,
            endpoints: announced.endpoints,
            console: announced.console,
            ca: announced.ca,
            token: announced.token,
            coordinators: announced.coordinators,
            nodes: announced.nodes,
            binary,
            env: options.env,
            folder,
        })
    }

    /// Returns the coordinators with their current PIDs.
    #[must_use]
    pub fn coordinators(&self) -> &[Member] {
        &self.coordinators
    }

    /// Returns the nodes with their current PIDs.
    #[must_use]
    pub fn nodes(&self) -> &[Member] {
        &self.nodes
    }

    /// The process id of `tidewire dev`.
    #[must_use]
    pub fn dev_pid(&self) -> u32 {
        self.dev.pid
    }

    /// Returns the directory that holds logs and data.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Counts the occurrences of `text` in all node logs.
    pub fn logged(&self, text: &str) -> Result<usize> {
        let logs = self.nodes.iter().flat_map(|node| {
            [format!("data/{}.log", node.name), format!("{}.restarted.log", node.name)]
        });
        let logs = logs.map(|log| self.folder().join(log)).filter(|log| log.exists());
        let counts = logs.map(|log| Ok(fs::read_to_string(log)?.matches(text).count()));
        counts.sum()
    }

    /// Returns a `tidewire` command with this cluster's endpoints and credentials.
    #[must_use]
    pub fn command(&self) -> Command {
        self.command_with(&self.binary)
    }

    /// Like [`Self::command`], for another program.
    #[must_use]
    pub fn command_with(&self, binary: &Path) -> Command {
        let mut command = isolated_command(binary);
        command
            .env("TIDEWIRE_ENDPOINT", self.endpoints.join(","))
            .envs(self.ca.iter().map(|ca| ("TIDEWIRE_CA", ca)))
            .envs(self.token.iter().map(|token| ("TIDEWIRE_TOKEN", token)))
            .envs(self.env.iter().cloned())
            .stdin(Stdio::null());
        command
    }

    /// Runs `tidewire ARGS` against this cluster. A nonzero exit code is returned in the output.
    pub fn cli(&self, arguments: &[&str]) -> Result<CliOutput> {
        self.cli_with(&self.binary, arguments)
    }

    /// Like [`Cluster::cli`], but runs another binary than the one that started the cluster.
    pub fn cli_with(&self, binary: &Path, arguments: &[&str]) -> Result<CliOutput> {
        let output =
            self.command_with(binary).args(arguments).output().context("start tidewire")?;
        Ok(CliOutput {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8(output.stdout).context("standard output")?,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Runs `tidewire ARGS` and returns its standard output. Fails with its standard error if the
    /// exit code is nonzero.
    pub fn cli_ok(&self, arguments: &[&str]) -> Result<String> {
        let output = self.cli(arguments)?;
        let called = arguments.join(" ");
        ensure!(output.code == 0, "tidewire {called}: exit {}: {}", output.code, output.stderr);
        Ok(output.stdout)
    }

    /// Runs `tidewire ARGS -o json` and parses the output.
    pub fn json(&self, arguments: &[&str]) -> Result<Value> {
        let text = self.cli_ok(&[arguments, &["-o", "json"]].concat())?;
        serde_json::from_str(&text).with_context(|| format!("not JSON: {text}"))
    }

    /// Writes a document to a new file in the cluster's folder, and returns its path.
    pub fn document(&self, document: impl Display) -> Result<String> {
        let (_, file) = NamedTempFile::with_suffix_in(".yaml", self.folder())?.keep()?;
        fs::write(&file, document.to_string())?;
        Ok(file.display().to_string())
    }

    /// Applies a task document, starts the task, and waits until it is running.
    pub fn apply_and_start(&self, document: impl Display) -> Result<()> {
        let file = self.document(document)?;
        self.cli_ok(&["task", "apply", "-f", &file, "--start", "--wait", "--timeout", "2m"])?;
        Ok(())
    }

    /// Waits until a task reaches a phase or is `caught-up`.
    pub fn wait(&self, task: &str, awaited: &str, limit: Duration) -> Result<()> {
        let timeout = format!("{}s", limit.as_secs());
        self.cli_ok(&["task", "wait", task, "--for", awaited, "--timeout", &timeout]).map(drop)
    }

    /// The task as `task get -o json` shows it.
    pub fn task(&self, name: &str) -> Result<Value> {
        self.json(&["task", "get", name])
    }

    /// Returns the node that runs a task's first shard. Fails if the shard is unassigned.
    pub fn owner(&self, task: &str) -> Result<Member> {
        let shown = self.task(task)?;
        let name = shown
            .pointer("/shards/0/node")
            .and_then(Value::as_str)
            .filter(|name| !name.is_empty())
            .ok_or_else(|| anyhow!("task {task} has no owner"))?;
        self.member(name)
    }

    /// Returns the current leader.
    pub fn leader(&self) -> Result<Member> {
        let status = self.json(&["cluster", "status"])?;
        let name = status.pointer("/leader").and_then(Value::as_str).unwrap_or_default();
        self.member(name).context("the cluster has no leader")
    }

    /// Finds a member by name.
    pub fn member(&self, name: &str) -> Result<Member> {
        self.coordinators
            .iter()
            .chain(&self.nodes)
            .find(|member| member.name == name)
            .cloned()
            .ok_or_else(|| anyhow!("no coordinator or node named {name:?}"))
    }

    /// Waits for a node or coordinator to exit, then restarts it with its original command line.
    /// Waits until a coordinator listens or exits, because the CLI does not retry closed ports.
    pub fn restart(&mut self, name: &str) -> Result<()> {
        self.wait_for_exit(name)?;
        let pid = self.spawn(name, &format!("{name}.restarted.log"))?;
        self.set_pid(name, pid);
        let Ok(address) = self.flag(name, "--listen") else { return Ok(()) };
        let is_settled = || TcpStream::connect(&address).is_ok() || !process::alive(pid);
        wait::until(&format!("{name} listens"), is_settled)
    }

    /// Waits until a member's process has exited.
    pub fn wait_for_exit(&self, name: &str) -> Result<()> {
        let old = self.member(name)?;
        wait::until(&format!("{name} exits"), || !process::alive(old.pid))
    }

    fn launch(&mut self, name: &str) -> Result<&mut Launch> {
        let launch = self.launches.iter_mut().find(|launch| launch.name == name);
        launch.ok_or_else(|| anyhow!("{name} has no saved command line"))
    }

    /// Runs a member's saved command line and returns the PID.
    fn spawn(&mut self, name: &str, log: &str) -> Result<u32> {
        let launch = self.launch(name)?;
        let mut command = isolated_command(&launch.program);
        command.args(&launch.arguments).current_dir(&launch.folder).envs(self.env.iter().cloned());
        let process = Process::spawn(name, &mut command, &self.folder().join(log))?;
        let pid = process.pid();
        self.restarted.push(process);
        Ok(pid)
    }

    fn set_pid(&mut self, name: &str, pid: u32) {
        for member in self.coordinators.iter_mut().chain(&mut self.nodes) {
            if member.name == name {
                member.pid = pid;
            }
        }
    }

    /// Like [`Cluster::restart`], but the member runs `binary` from now on.
    pub fn restart_with(&mut self, name: &str, binary: &Path) -> Result<()> {
        self.launch(name)?.program = fs::canonicalize(binary)?;
        self.restart(name)
    }

    /// Like [`Self::restart`], under a tool such as a profiler, which gets the member's command
    /// line after its own `arguments`.
    pub fn restart_under(&mut self, name: &str, tool: &Path, arguments: &[&str]) -> Result<()> {
        let launch = self.launch(name)?;
        let program = std::mem::replace(&mut launch.program, tool.to_owned());
        let leading = arguments.iter().map(ToString::to_string);
        launch.arguments.splice(..0, leading.chain([program.display().to_string()]));
        self.restart(name)
    }

    /// Leaves the cluster running, and returns the PID of `tidewire dev` and the cluster's
    /// directory. Fails if members were restarted, because `tidewire dev` would not stop them.
    pub fn detach(self) -> Result<(u32, PathBuf)> {
        if !self.restarted.is_empty() {
            bail!("restarted members cannot be left running");
        }
        Ok((self.dev.detach(), self.folder.keep()))
    }
}

impl Launch {
    /// Reads a running member's command line from `/proc`.
    fn of(member: &Member) -> Result<Self> {
        let process = PathBuf::from(format!("/proc/{}", member.pid));
        let context = || format!("inspect the process of {}", member.name);
        let line = fs::read(process.join("cmdline")).with_context(context)?;
        let arguments = line
            .split(|byte| *byte == 0)
            .skip(1)
            .map(|argument| String::from_utf8(argument.to_vec()))
            .collect::<Result<Vec<_>, _>>()?;
        // The command line ends with a NUL byte, so the last element is empty.
        let arguments = arguments.split_last().map(|(_, all)| all.to_vec()).unwrap_or_default();
        Ok(Self {
            name: member.name.clone(),
            program: fs::read_link(process.join("exe")).with_context(context)?,
            arguments,
            folder: fs::read_link(process.join("cwd")).with_context(context)?,
        })
    }
}
