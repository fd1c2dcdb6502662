//! Node startup and graceful shutdown.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use rand::Rng;
use tidewire_secret::{AllowList, restrict_node};
use tidewire_shared::{Fault, FaultKind};
use tidewire_supervisor::MemberSupervisor;
use tidewire_tls::{CertificateRole, Dialer};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::agent::{Agent, OUTBOX_CAPACITY};
use crate::arbiters::Arbiters;
use crate::config::NodeConfig;
use crate::leader::LeaderClient;
use crate::lease::Lease;
use crate::shard::ReportBoard;
use crate::shard::manager::{COMMAND_CAPACITY, ShardManager};
use crate::shard::supervisor::NodeContext;
use crate::target::lineage::LineageChecker;
use crate::task_log::TaskLog;

/// Tokio worker threads for status updates and monitors. Stages and blocking calls have their own
/// threads.
const WORKERS: usize = 2;
/// How long a node without shards waits to be dismissed, so that its last releases reach the
/// leader.
const DISMISSAL_TIMEOUT: Duration = Duration::from_millis(250);

/// A node that has not started yet. A process can have only one.
#[derive(Debug)]
pub struct NodeServer {
    config: NodeConfig,
}

impl NodeServer {
    /// Limits the secrets that this process reads from now on to those that `config` allows.
    /// Documents can never read the node's own credentials, or `private_files`.
    ///
    /// # Errors
    /// If the allow-list is invalid.
    pub fn new(config: NodeConfig, private_files: Vec<PathBuf>) -> Result<Self, Fault> {
        let files = config.allow_files.as_deref();
        let variables = config.allow_env.as_deref();
        let allowed = AllowList::new(files, variables, config.tls.is_some())?
            .with_cloud_identity(config.allow_cloud_identity)
            .excluding(config.tls.iter().map(|tls| tls.key.clone()))
            .excluding(config.join_token_file.clone())
            .excluding(private_files);
        restrict_node(allowed)?;
        Ok(Self { config })
    }

    /// Runs until the leader dismisses the node, `shutdown` resolves, or a signal stops it. The
    /// first SIGTERM or SIGINT hands the shards over before exiting; a second one stops
    /// immediately. `shutdown` is first polled once the node has started.
    ///
    /// # Errors
    /// If the node cannot start, a background task fails, or its certificate is revoked.
    pub fn run_blocking(self, shutdown: BoxFuture<'_, ()>) -> Result<(), Fault> {
        tidewire_kafka::limit_allocator_arenas();
        let system = actix_rt::System::with_tokio_rt(|| {
            let built = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(WORKERS)
                .enable_all()
                .build();
            // The node cannot run without a runtime, and this Actix callback cannot return an
            // error.
            built.unwrap_or_else(|error| panic!("cannot start the node's threads: {error}"))
        });

        let outcome = system.block_on(run(self.config, shutdown));
        if outcome.is_err() {
            // Leak the runtime, because dropping it would wait for every blocking call, and the
            // process is about to exit.
            std::mem::forget(system);
        }
        outcome
    }
}

async fn run(config: NodeConfig, shutdown: BoxFuture<'_, ()>) -> Result<(), Fault> {
    if config.coordinators.is_empty() {
        return Err(Fault::new(
            FaultKind::Configuration,
            "coordinators",
            "no endpoint is configured",
        )
        .remedy("specify at least one coordinator as http://host:port"));
    }
    let dialer =
        Dialer::for_member(config.tls.as_ref(), CertificateRole::Node, config.name.as_str())?;
    let (commands, command_rx) = mpsc::channel(COMMAND_CAPACITY);
    let (events, outbox) = mpsc::channel(OUTBOX_CAPACITY);
    let (cluster, cluster_rx) = watch::channel(None);
    let leaving = CancellationToken::new();
    let ended = CancellationToken::new();
    let board = ReportBoard::default();
    let leader = LeaderClient::new(dialer.clone());
    let instance = rand::rng().random();
    let lease = Lease::default();

    let supervisor = MemberSupervisor::default();
    if let Some(credentials) = dialer.credentials() {
        tokio::spawn(supervisor.watch("tls-reload", credentials.clone().reload_stopped()));
    }
    let _http =
        crate::metrics::listen(&config, &dialer, &supervisor, &board, &lease, &leaving).await?;

    let log = TaskLog::new();
    let context = NodeContext {
        node: config.name.clone(),
        rack: config.rack.clone(),
        instance,
        cluster: cluster_rx,
        leader: leader.clone(),
        board: board.clone(),
        arbiters: Arbiters::start(&supervisor),
        listings: Default::default(),
        comparisons: Default::default(),
        lineage: LineageChecker::default(),
        lease: lease.clone(),
        log: log.clone(),
    };
    let agent = Agent {
        config: config.clone(),
        instance,
        lease,
        board: board.clone(),
        log,
        commands,
        comparisons: context.comparisons.clone(),
        outbox,
        cluster: Arc::new(cluster),
        leader,
        leaving: leaving.clone(),
        ended: ended.clone(),
    };
    let agent = agent.start(supervisor.clone())?;
    let shards = Box::pin(ShardManager::new(context, events).run(command_rx, ended.clone()));
    tracing::info!(node = %config.name, "node started");

    let serve = futures::future::try_join(
        drain_on_signal(&config, &board, &leaving, &ended, shutdown),
        supervisor.run("shard-manager", shards).map(Ok),
    );
    // After a failure, the node exits as if it were killed, because it may be unable to hand shards
    // over.
    let outcome = tokio::select! {
        biased;
        fault = supervisor.failed() => Err(fault),
        outcome = serve => outcome,
    };
    ended.cancel();
    outcome?;

    let joined = tokio::task::spawn_blocking(move || agent.join()).await;
    tracing::info!(node = %config.name, "node stopped");
    match joined {
        Ok(Ok(Some(fault))) => Err(fault),
        _ => supervisor.failure().map_or(Ok(()), Err),
    }
}

/// Waits for a signal or `shutdown`, then for all shards to be handed over.
async fn drain_on_signal(
    config: &NodeConfig,
    board: &ReportBoard,
    leaving: &CancellationToken,
    ended: &CancellationToken,
    shutdown: BoxFuture<'_, ()>,
) -> Result<(), Fault> {
    let mut terminate = listen_for(SignalKind::terminate())?;
    let mut interrupt = listen_for(SignalKind::interrupt())?;

    tokio::select! {
        // A signal that also caused `shutdown` must not count as the second one.
        biased;
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        () = shutdown => {}
        () = ended.cancelled() => return Ok(()),
    }

    tracing::info!(node = %config.name, "shutdown requested; handing shards over to other nodes");
    leaving.cancel();
    let handed_over = async {
        while !board.is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        tokio::time::sleep(DISMISSAL_TIMEOUT).await;
    };

    tokio::select! {
        () = handed_over => {}
        () = ended.cancelled() => {}
        () = tokio::time::sleep(config.drain.duration()) => {
            tracing::warn!("the drain timeout expired before all shards were handed over");
        }
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }

    ended.cancel();
    Ok(())
}

fn listen_for(kind: SignalKind) -> Result<Signal, Fault> {
    signal(kind).map_err(|error| Fault::new(FaultKind::Internal, "signal handler", error))
}
