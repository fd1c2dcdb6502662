//! Implements `tidewire run`: a coordinator, a node and the console in one process.

mod members;
mod predecessors;
mod tasks;

use std::path::Path;
use std::pin::pin;

use tidewire_client::{Client, Failure};
use tidewire_console::Console;
use tidewire_node::Node;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind};
use tokio::sync::oneshot;

use self::members::Members;
pub(super) use self::members::node_name;
use super::apply::{self, Entry};
use super::console;
use crate::args::Common;
use crate::args::run::RunArgs;
use crate::output::{self, Format};
use crate::process::{Signals, disable_core_dumps, listen, runtime};
use crate::{connect, parent_watchdog};

/// The coordinator and the console have little to do beside one node.
const WORKERS: usize = 2;

pub(super) fn run(args: &RunArgs, common: &Common) -> Result<(), Failure> {
    disable_core_dumps();
    if args.exit_with_parent {
        parent_watchdog::exit_with_parent()?;
    }
    if args.files.iter().any(|file| file == Path::new("-")) {
        return Err(Failure::invalid("-f -", "stdin cannot be read again after SIGHUP")
            .remedy("save the documents in a file"));
    }
    let entries = load(args, common.output)?;
    let members = Members::configure(args, common)?;
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(WORKERS);
    runtime(builder)?.block_on(Box::pin(serve(members, entries, args, common.output)))
}

fn load(args: &RunArgs, format: Format) -> Result<Vec<Entry>, Failure> {
    let entries = apply::load(&args.files, format)?;
    apply::check_waivers(&entries, &args.waive)?;
    Ok(entries)
}

/// Runs until a signal arrives or a member ends. The node stops first, so that it can commit.
async fn serve(
    members: Members,
    entries: Vec<Entry>,
    args: &RunArgs,
    format: Format,
) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    let hangups = listen(SignalKind::hangup())?;
    let Members { coordinator, node, target, private_files } = members;
    let client = connect::to_target(&target, None)?;
    let console = console::bind_local(args.console_listen.clone(), &target, || Ok(None)).await?;
    tracing::info!("keeping the state in {}", coordinator.data_dir.display());

    let data_files = coordinator.data_files();
    let is_new = coordinator.bootstrap && !data_files.iter().any(|file| file.exists());
    let predecessors =
        Box::pin(predecessors::find(predecessors::specs(&entries), node.name.clone()));
    let node = Node::new(node, private_files)?;
    let (stop_coordinator, stopped) = oneshot::channel::<()>();
    let shutdown = Box::pin(async { drop(stopped.await) });
    let mut coordinator = tokio::spawn(tidewire_coordinator::run_with_predecessors(
        coordinator,
        predecessors,
        shutdown,
    ));
    let mut ended = pin!(async {
        let crashed =
            |error| Failure::failed("coordinator", error).remedy("see the log, and restart");
        Ok((&mut coordinator).await.map_err(crashed)??)
    });
    // A new cluster first looks for predecessors, which can take a while.
    tokio::select! {
        result = &mut ended => return result,
        () = signals.recv() => return Ok(()),
        result = tasks::wait_for_leader(&client) => result?,
    }

    let (stop_node, stopped) = oneshot::channel::<()>();
    let shutdown = Box::pin(async { drop(stopped.await) });
    let node = tokio::task::spawn_blocking(move || node.run_blocking(shutdown));
    let mut node = pin!(async {
        let crashed = |error| Failure::failed("node", error).remedy("see the log, and restart");
        Ok(node.await.map_err(crashed)??)
    });
    let work = Box::pin(keep_applied(&client, console, entries, hangups, args, format));
    let mut is_idle = false;
    let result = tokio::select! {
        result = &mut ended => {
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
            is_idle = true;
            node.await.and(Err(failure))
        }
    };
    drop(stop_coordinator);
    let result = result.and(ended.await);
    // With corrected documents, the next start must look for their positions again.
    if is_idle
        && is_new
        && let Err(error) = data_files.iter().try_for_each(std::fs::remove_file)
    {
        tracing::warn!(%error, "cannot remove the unused cluster from the data directory");
    }
    result
}

/// Serves the console, and applies the documents now and after each SIGHUP. Ends only if no task can
/// run at all.
async fn keep_applied(
    client: &Client,
    console: Console,
    entries: Vec<Entry>,
    mut hangups: Signal,
    args: &RunArgs,
    format: Format,
) -> Failure {
    let url = console.url();
    let apply = async {
        if let Err(failure) = tasks::start(client, entries, &args.waive, format).await {
            return failure;
        }
        tracing::info!("the console is at {url}");
        loop {
            hangups.recv().await;
            tracing::info!("reading the documents again");
            let failures = match load(args, format) {
                Ok(entries) => tasks::apply(client, entries, &args.waive, format).await,
                Err(failure) => vec![failure],
            };
            failures.iter().for_each(|failure| output::error(format, failure));
        }
    };
    tokio::select! {
        failure = apply => failure,
        never = console.serve() => never,
    }
}
