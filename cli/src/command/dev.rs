//! Implements `tidewire dev`, which runs a local cluster as child processes, and its console.

mod child;
mod credentials;
mod plan;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::Serialize;
use tidewire_client::{CommandError, ExitStatus};
use tidewire_console::Console;
use tidewire_shared::status::drill::KILLED_EXIT_STATUS;

use self::child::DevProcess;
use self::credentials::DevCredentials;
use self::plan::DevPlan;
use super::cluster::status;
use super::console;
use crate::args::server::DevArgs;
use crate::cert_dir::{ADMIN_DIR, ADMIN_TOKEN};
use crate::connect;
use crate::output::{note, print_json, write};
use crate::process::ShutdownSignals;
use crate::target::ClusterTarget;

/// Timeout for the whole cluster to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for one status request during startup.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Grace period before children are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a drill's victim stays down, so that a node's failover happens before it returns.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);

/// The line that `--json` prints when the cluster is ready.
#[derive(Serialize)]
struct ReadyReport<'a> {
    endpoints: &'a [String],
    console: &'a str,
    dir: &'a Path,
    coordinators: &'a [DevProcess],
    nodes: &'a [DevProcess],
    #[serde(flatten)]
    credentials: Option<&'a DevCredentials>,
}

pub(super) async fn run(args: DevArgs) -> Result<(), CommandError> {
    let dir = directory(args.dir.clone())?;
    let mut plan = DevPlan::new(&args, &dir)?;
    let mut signals = ShutdownSignals::listen()?;
    let mut children = Vec::new();
    let outcome = supervise(&mut plan, &mut children, &args, &mut signals).await;
    stop(children).await;
    if args.dir.is_none() && !args.json && outcome.is_ok() {
        let dir = dir.display();
        note(&format!(
            "replication slots of any remaining tasks keep retaining WAL on their source; run \
             `tidewire dev --dir {dir}` to resume these tasks"
        ));
    }
    outcome
}

/// Starts the children and monitors them until a shutdown signal arrives.
async fn supervise(
    plan: &mut DevPlan,
    children: &mut Vec<DevProcess>,
    args: &DevArgs,
    signals: &mut ShutdownSignals,
) -> Result<(), CommandError> {
    for member in plan.members() {
        children.push(DevProcess::start(member)?);
    }
    plan.save()?;
    tokio::select! {
        up = wait_until_up(plan, children) => up?,
        () = signals.recv() => return Ok(()),
    }
    let console = bind_console(plan, args).await?;
    announce(plan, children, &console.url(), args.json)?;
    let mut console = Box::pin(console.serve());
    let mut poll = tokio::time::interval(Duration::from_millis(200));
    loop {
        tokio::select! {
            never = &mut console => never,
            _ = poll.tick() => handle_exits(plan, children)?,
            () = signals.recv() => return Ok(()),
        }
    }
}

/// Binds the console. The members have their ports by now, so the console's default port cannot
/// take a member's port.
async fn bind_console(plan: &DevPlan, args: &DevArgs) -> Result<Console, CommandError> {
    let credentials = plan.credentials.as_ref();
    let ca = credentials.map(|credentials| credentials.ca.clone());
    let target =
        ClusterTarget { endpoints: plan.endpoints.clone(), ca, ..ClusterTarget::default() };
    let listen = args.console_port.map(|port| format!("127.0.0.1:{port}"));
    let tls_dir = plan.dir.join("tls/console");
    console::bind_local(listen, args.allow_anyone, &target, || {
        credentials.map(|credentials| credentials.for_console(&tls_dir)).transpose()
    })
    .await
}

/// Reports the children that exited since the last poll, and restarts those that a drill killed.
/// Others stay down, so that users can test failover with `kill`.
fn handle_exits(plan: &mut DevPlan, children: &mut [DevProcess]) -> Result<(), CommandError> {
    let mut restarted = false;
    for (member, child) in plan.members().zip(children) {
        if let Some(status) = child.take_exit_status() {
            if status.code() == Some(KILLED_EXIT_STATUS) {
                child.restart_at = Some(Instant::now() + RESTART_INTERVAL);
            } else {
                note(&format!("{} exited: {status}; see {}", child.name, child.log.display()));
            }
        }
        if child.restart_at.is_some_and(|at| at <= Instant::now()) {
            *child = DevProcess::start(member)?;
            note(&format!("{} was killed by a drill; restarted as pid {}", child.name, child.pid));
            restarted = true;
        }
    }
    if restarted { plan.save() } else { Ok(()) }
}

async fn wait_until_up(plan: &DevPlan, children: &mut [DevProcess]) -> Result<(), CommandError> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        if let Some(failure) = children.iter_mut().find_map(DevProcess::startup_failure) {
            return Err(failure);
        }
        let missing = match not_ready_reason(plan).await {
            Ok(None) => return Ok(()),
            Ok(Some(missing)) => missing,
            Err(failure) if failure.exit == ExitStatus::NotAllowed => {
                let file = plan.dir.join(ADMIN_DIR).join(ADMIN_TOKEN);
                return Err(failure.remedy(format!("delete {} to get a new token", file.display())));
            }
            Err(failure) => failure.message,
        };
        if Instant::now() >= deadline {
            return Err(CommandError::failed(
                "cluster",
                format_args!("did not start in time: {missing}"),
            )
            .remedy(format!("see the logs in {}", plan.dir.display())));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Queries every coordinator. Returns why the cluster is not ready, or `None` if it is.
async fn not_ready_reason(plan: &DevPlan) -> Result<Option<String>, CommandError> {
    for endpoint in &plan.endpoints {
        let (ca, token) = plan
            .credentials
            .as_ref()
            .map(|credentials| (credentials.ca.clone(), credentials.token.clone()))
            .unzip();
        let target = ClusterTarget {
            endpoints: vec![endpoint.clone()],
            ca,
            token,
            ..ClusterTarget::default()
        };
        let client = connect::to_target(&target, Some(STATUS_TIMEOUT))?;
        let status = status(&client).await?;
        if status.leader.is_empty() {
            return Ok(Some(format!("{endpoint} reports no leader")));
        }
        // A failover test may kill any coordinator next, and learners do not count towards the
        // quorum.
        let voters = status.members.iter().filter(|member| member.is_voter()).count();
        if voters < plan.coordinators.len() {
            return Ok(Some(format!(
                "only {voters} of {} coordinators are voters",
                plan.coordinators.len()
            )));
        }
        let ready = status.nodes.iter().filter(|node| node.is_ready()).count();
        if ready < plan.nodes.len() {
            return Ok(Some(format!("{ready} of {} nodes registered", plan.nodes.len())));
        }
    }
    Ok(None)
}

fn announce(
    plan: &DevPlan,
    children: &[DevProcess],
    console: &str,
    json: bool,
) -> Result<(), CommandError> {
    let (coordinators, nodes) = children.split_at(plan.coordinators.len().min(children.len()));
    let credentials = plan.credentials.as_ref();
    if json {
        let DevPlan { endpoints, dir, .. } = plan;
        return print_json(&ReadyReport {
            endpoints,
            console,
            dir,
            coordinators,
            nodes,
            credentials,
        });
    }
    let exports = credentials.map(|DevCredentials { ca, token_file, .. }| {
        let ca = ca.display();
        let token = token_file.display();
        format!("  export TIDEWIRE_CA='{ca}'\n  export TIDEWIRE_TOKEN_FILE='{token}'\n")
    });
    write(&format!(
        "the cluster is up
  console       {console}
  coordinators  {}
  nodes         {}
  data and logs {}

  export TIDEWIRE_ENDPOINT={}
{}
Ctrl-C stops it",
        process_list(coordinators),
        process_list(nodes),
        plan.dir.display(),
        plan.endpoints.join(","),
        exports.unwrap_or_default(),
    ))
}

/// Returns a line for each process, indented to the second column of the announcement.
fn process_list(children: &[DevProcess]) -> String {
    children
        .iter()
        .map(|child| format!("{} (pid {})  {}/metrics", child.name, child.pid, child.http))
        .collect::<Vec<_>>()
        .join("\n                ")
}

/// Stops the nodes first, so that they can commit or hand over their shards, then the coordinators.
async fn stop(children: Vec<DevProcess>) {
    let (nodes, coordinators): (Vec<_>, Vec<_>) =
        children.into_iter().partition(|child| child.is_node);
    for mut group in [nodes, coordinators] {
        for child in &group {
            child.terminate();
        }
        let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
        for child in &mut group {
            child.wait_or_kill(deadline).await;
        }
    }
}

/// Returns the directory for data and logs, creating it if necessary.
fn directory(given: Option<PathBuf>) -> Result<PathBuf, CommandError> {
    let dir = given.unwrap_or_else(|| {
        std::env::temp_dir().join(format!("tidewire-dev-{}", std::process::id()))
    });
    std::fs::create_dir_all(&dir).and_then(|()| dir.canonicalize()).map_err(|error| {
        CommandError::failed(format!("directory {}", dir.display()), error)
            .remedy("choose another directory with --dir")
    })
}
