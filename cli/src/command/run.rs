//! Implements `tidewire run`: a coordinator, a node and the console in one process.

mod declaration;
mod document;
mod heartbeats;
mod members;
mod predecessors;
mod reconciler;
mod remedies;
mod slots;
mod waivers;

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use tidewire_client::{AdminClient, CommandError, ExitStatus};
use tidewire_coordinator::StartupHooks;
use tidewire_node::NodeServer;
use tidewire_proto::admin::v1 as pb;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind};
use tokio::sync::oneshot;

use self::members::RunMembers;
pub(super) use self::members::node_name;
use self::predecessors::PredecessorSearch;
use self::reconciler::Reconciler;
use super::apply::{self, DocumentEntry};
use super::cluster::status;
use super::console;
use crate::args::CommonArgs;
use crate::args::run::RunArgs;
use crate::output::{OutputFormat, progress};
use crate::process::{SERVER_EXIT_TIMEOUT, ShutdownSignals, block_on, disable_core_dumps, listen};
use crate::{connect, parent_watchdog};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of worker threads for the coordinator and the console, which have little to do beside
/// one node.
const WORKERS: usize = 2;

pub(super) fn run(args: &RunArgs, common: &CommonArgs) -> Result<(), CommandError> {
    disable_core_dumps();
    if args.exit_with_parent {
        parent_watchdog::exit_with_parent()?;
    }
    if args.files.iter().any(|file| file == Path::new("-")) {
        return Err(CommandError::invalid("-f -", "stdin cannot be read again after SIGHUP")
            .remedy("save the documents in a file"));
    }
    let entries = load(args, common.output)?;
    if args.check {
        progress(common.output, "the documents are valid");
        return Ok(());
    }
    let members = RunMembers::configure(args, common).map_err(remedies::with_own_flags)?;

    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(WORKERS);
    block_on(builder, SERVER_EXIT_TIMEOUT, start(members, entries, args, common.output))
}

fn load(args: &RunArgs, format: OutputFormat) -> Result<Vec<DocumentEntry>, CommandError> {
    let entries = apply::load(&args.files, format)?;
    waivers::check(&args.waive, &entries)?;
    Ok(entries)
}

/// Checks that the coordinator's address is free, and runs the servers. With `--wait-for-stop`,
/// first waits until no other process holds the address or the data directory.
async fn start(
    members: RunMembers,
    mut entries: Vec<DocumentEntry>,
    args: &RunArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let mut signals = ShutdownSignals::listen()?;
    let hangups = listen(SignalKind::hangup())?;
    if args.wait_for_stop {
        let has_waited = tokio::select! {
            () = signals.recv() => return Ok(()),
            has_waited = members.wait_until_free() => has_waited,
        };
        if has_waited {
            entries = load(args, format)?;
        }
    }
    members.check_free()?;
    Box::pin(serve(members, entries, signals, hangups, args, format)).await
}

/// Runs until a signal arrives or a member ends. The node stops first, so that it can commit.
///
/// The coordinator's error takes precedence, because calls to it fail before it has ended.
async fn serve(
    members: RunMembers,
    entries: Vec<DocumentEntry>,
    mut signals: ShutdownSignals,
    hangups: Signal,
    args: &RunArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let RunMembers { coordinator, node, target, private_files } = members;
    let client = connect::to_target(&target, None)?;
    let listen = args.console_listen.clone();
    let console =
        console::bind_local(listen, coordinator.allow_anyone, &target, || Ok(None)).await?;
    tracing::info!("keeping the state in {}", coordinator.data_dir.display());

    let data_files = coordinator.data_files();
    let is_new_cluster = coordinator.bootstrap && !data_files.iter().any(|file| file.exists());
    let name = node.name.clone();
    let search = PredecessorSearch::new(&entries, name.clone(), args);
    let hooks = StartupHooks { predecessors: Box::pin(search.run()), ..StartupHooks::default() };
    let node = NodeServer::new(node, private_files)?;
    let (stop_coordinator, stopped) = oneshot::channel::<()>();
    let shutdown = Box::pin(async { drop(stopped.await) });
    let mut coordinator =
        tokio::spawn(tidewire_coordinator::run_with(coordinator, hooks, shutdown));
    let mut coordinator_exit = pin!(async {
        let crashed =
            |error| CommandError::failed("coordinator", error).remedy("see the log, and restart");
        (&mut coordinator)
            .await
            .map_err(crashed)?
            .map_err(|error| remedies::with_own_flags(error.into()))
    });
    // Declare the documents to the leader before starting the node. Otherwise the node could run a
    // task revision that is older than its file.
    let prepare = async {
        // This can take a while, because a new cluster first searches the targets for its tasks'
        // position records.
        let cluster = wait_for_leader(&client).await?;
        Reconciler::prepare(&client, &cluster, name, entries, args, format).await
    };
    let prepared = tokio::select! {
        result = &mut coordinator_exit => return result,
        () = signals.recv() => return Ok(()),
        result = Box::pin(prepare) => result,
    };
    let mut reconciler = match prepared {
        Ok(reconciler) => reconciler,
        Err(failure) => {
            drop(stop_coordinator);
            return coordinator_exit.await.and(Err(failure));
        }
    };

    let (stop_node, stopped) = oneshot::channel::<()>();
    let shutdown = Box::pin(async { drop(stopped.await) });
    let node = tokio::task::spawn_blocking(move || node.run_blocking(shutdown));
    let mut node = pin!(async {
        let crashed =
            |error| CommandError::failed("node", error).remedy("see the log, and restart");
        node.await.map_err(crashed)?.map_err(remedies::of_node)
    });
    let url = console.url();
    let work = Box::pin(async {
        tokio::select! {
            failure = reconciler.run(hangups, &url) => failure,
            never = console.serve() => never,
        }
    });
    let mut has_no_runnable_task = false;
    let result = tokio::select! {
        result = &mut coordinator_exit => {
            drop(stop_node);
            return result.and(node.await);
        }
        result = &mut node => result,
        () = signals.recv() => {
            drop(stop_node);
            node.await
        }
        failure = work => {
            drop(stop_node);
            has_no_runnable_task = true;
            node.await.and(Err(failure))
        }
    };
    reconciler.stop().await;
    drop(stop_coordinator);
    let result = coordinator_exit.await.and(result);
    // Remove a new cluster in which no task could run. After the user has corrected the documents,
    // the next start must search for the tasks' position records again.
    if has_no_runnable_task
        && is_new_cluster
        && let Err(error) = data_files.iter().try_for_each(std::fs::remove_file)
    {
        tracing::warn!(%error, "cannot remove the unused cluster from the data directory");
    }
    result
}

/// Waits until the coordinator belongs to a cluster with a leader.
async fn wait_for_leader(client: &AdminClient) -> Result<pb::ClusterStatusResponse, CommandError> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match status(client).await {
            Ok(status) if !status.leader.is_empty() => return Ok(status),
            Err(failure) if failure.exit != ExitStatus::Unreachable => return Err(failure),
            _ => {}
        }
    }
}
