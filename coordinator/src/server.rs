//! The coordinator's lifecycle: starts the gRPC services, opens storage, joins the cluster and
//! shuts down.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tidewire_shared::{Fault, FaultKind, Predecessor, TaskSpec, version};
use tidewire_supervisor::MemberSupervisor;
use tidewire_tls::{CertificateRole, Dialer};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::alert::{AlertDispatcher, AlertEvaluator, QuorumMonitor};
use crate::api::task::recover::recover_lost_slots;
use crate::auth::{
    check_tokens_have_certificate, import_initial_token, publish_revocations, tokenless_policy,
};
use crate::config::CoordinatorConfig;
use crate::formation;
use crate::grpc;
use crate::leader::certificates::AuthorityFiles;
use crate::leader::{
    ActivityReplicator, AuditLogger, CertificateRenewer, CopyComparer, DrillRunner,
    FailbackTranslator, IdleWalMonitor, IndicatorRecorder, LeaderHandle, NodeContactMonitor,
    ReconcileLoop,
};
use crate::raft::CoordinatorIdentity;
use crate::raft::start::{FIRST_ID, RaftStores};
use crate::readiness::report_health;
use crate::restore;
use crate::startup::{ApiContext, StartupState};
use crate::vault::Vault;

/// Time allowed for in-flight calls to finish at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a coordinator until `shutdown` resolves. Call it on a dedicated multi-threaded runtime.
///
/// # Errors
/// Fails if the configuration is invalid, the address is in use, storage is corrupt or fails, or
/// the cluster rejects this coordinator.
pub async fn run(
    config: CoordinatorConfig,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), Fault> {
    run_with(config, StartupHooks::default(), Box::pin(shutdown)).await
}

/// Startup callbacks, supplied by the program that runs the coordinator.
#[expect(missing_debug_implementations, reason = "a future does not implement Debug")]
pub struct StartupHooks<'a> {
    /// Finds the tasks of an earlier cluster that a new cluster should continue. This future is
    /// awaited only when this coordinator is about to create a cluster.
    pub predecessors: BoxFuture<'a, Result<Vec<(TaskSpec, Predecessor)>, Fault>>,
    /// Is called once the coordinator listens and has read its data directory.
    pub on_started: fn(),
}

impl Default for StartupHooks<'_> {
    fn default() -> Self {
        Self { predecessors: Box::pin(async { Ok(Vec::new()) }), on_started: || {} }
    }
}

/// Like [`run`], with hooks.
// The boxes let the coordinator be compiled here and not in each calling crate.
#[inline(never)]
pub fn run_with<'a>(
    config: CoordinatorConfig,
    hooks: StartupHooks<'a>,
    shutdown: BoxFuture<'a, ()>,
) -> BoxFuture<'a, Result<(), Fault>> {
    Box::pin(serve(config, hooks, shutdown))
}

async fn serve(
    config: CoordinatorConfig,
    hooks: StartupHooks<'_>,
    shutdown: BoxFuture<'_, ()>,
) -> Result<(), Fault> {
    config.validate()?;
    let dialer = Dialer::for_member_in(
        Some(&config.data_dir),
        config.tls.as_ref(),
        CertificateRole::Coordinator,
        &config.name,
    )?;
    let vault = Vault::for_config(&config)?;
    let listener = listen(&config.listen).await?;
    let bound = listener
        .local_addr()
        .map_err(|error| Fault::new(FaultKind::Internal, config.listen.clone(), error))?;
    let tokenless = tokenless_policy(&config, bound)?;
    let address = advertised(&config, bound)?;
    tracing::info!(name = config.name, listen = config.listen, %address, "coordinator starting");
    let (startup_state, watcher) = watch::channel(StartupState::Opening);
    let supervisor = MemberSupervisor::default();
    let _http =
        crate::metrics::listen(&config, &dialer, &supervisor, startup_state.subscribe()).await?;
    let stop = CancellationToken::new();
    let (mut server, health) =
        grpc::serve(listener, tokenless, &config, &dialer, ApiContext::new(watcher), stop.clone())?;
    let mut tasks = JoinSet::new();
    tasks.spawn(supervisor.watch("grpc-health", report_health(startup_state.subscribe(), health)));
    if let Some(credentials) = dialer.credentials() {
        tasks.spawn(supervisor.watch("tls-reload", credentials.clone().reload_stopped()));
    }

    let member =
        Box::pin(run_member(&config, &dialer, &address, vault, hooks, &startup_state, &supervisor));
    let outcome = tokio::select! {
        // Background tasks end when Raft fails, so Raft's error comes first.
        biased;
        () = hand_over_after(shutdown, &startup_state) => Ok(()),
        result = member => result,
        fault = supervisor.failed() => Err(fault),
        result = &mut server => Err(server_stopped(result)),
    };

    let last = startup_state.borrow().clone();
    if let StartupState::Member(leader) = last {
        leader.handle().shut_down().await;
        leader.resign();
    }
    stop.cancel();
    // Awaiting a handle for the second time would panic.
    if !server.is_finished() && tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut server).await.is_err() {
        server.abort();
    }
    tracing::info!(name = config.name, "coordinator stopped");
    outcome
}

/// Waits for `shutdown`, then transfers the leadership while the rest of the coordinator still
/// runs.
async fn hand_over_after(shutdown: impl Future<Output = ()>, state: &watch::Sender<StartupState>) {
    shutdown.await;
    let state = state.borrow().clone();
    if let StartupState::Member(leader) = state {
        leader.handle().hand_over().await;
    }
}

async fn listen(address: &str) -> Result<TcpListener, Fault> {
    TcpListener::bind(address).await.map_err(|error| {
        let fault = |message: &str| Fault::new(FaultKind::Configuration, address, message);
        match error.kind() {
            io::ErrorKind::AddrInUse => fault("the port is in use").remedy(
                "stop the process that is using the port, such as `tidewire dev` or `tidewire run`, or choose \
                 another port with --listen",
            ),
            io::ErrorKind::AddrNotAvailable => fault("this machine has no such address")
                .remedy("listen on an address of this machine, like 127.0.0.1:7400"),
            _ => fault(&format!("cannot listen: {error}"))
                .remedy("choose another address with --listen"),
        }
    })
}

/// Returns the address to advertise to nodes and other coordinators.
fn advertised(config: &CoordinatorConfig, bound: SocketAddr) -> Result<String, Fault> {
    if let Some(address) = &config.advertise {
        return Ok(address.clone());
    }
    if bound.ip().is_unspecified() {
        return Err(Fault::new(
            FaultKind::Configuration,
            config.listen.clone(),
            "a wildcard listen address cannot be advertised to nodes and other coordinators",
        )
        .remedy("set a reachable address with --advertise HOST:PORT"));
    }
    Ok(bound.to_string())
}

async fn open_stores(config: &CoordinatorConfig) -> Result<RaftStores, Fault> {
    let directory = config.data_dir.clone();
    let opened = tokio::task::spawn_blocking(move || RaftStores::open(&directory)).await;
    opened.map_err(|error| Fault::new(FaultKind::Internal, "disk", error))?
}

/// Opens storage, and joins or creates a cluster if it holds none. Also returns the version to
/// bootstrap with.
async fn become_member(
    config: &CoordinatorConfig,
    dialer: &Dialer,
    address: &str,
    hooks: StartupHooks<'_>,
    startup_state: &watch::Sender<StartupState>,
) -> Result<(RaftStores, CoordinatorIdentity, u32), Fault> {
    let mut stores = open_stores(config).await?;
    check_tokens_have_certificate(config, &mut stores).await?;
    (hooks.on_started)();
    if let Some(identity) = stores.identity().cloned() {
        return Ok((stores, identity, version::OLDEST));
    }
    let contacted_by = Arc::default();
    startup_state.send_replace(StartupState::Unjoined(Arc::clone(&contacted_by)));
    let (identity, version) =
        formation::join_or_create(config, address, &contacted_by, dialer).await?;
    // Only the coordinator that creates the cluster continues the tasks of an earlier one.
    // `succeed` then writes a new data directory with its own identity, which is opened again.
    let tasks = if identity.id == FIRST_ID { hooks.predecessors.await? } else { Vec::new() };
    if !tasks.is_empty() {
        restore::succeed(&config.data_dir, &config.name, &tasks).await?;
        stores = open_stores(config).await?;
    }
    match stores.identity().cloned() {
        Some(identity) => Ok((stores, identity, version)),
        None => {
            stores.become_member(identity.clone()).await?;
            Ok((stores, identity, version))
        }
    }
}

/// Becomes a member, and runs the background tasks until Raft fails or this coordinator is removed.
async fn run_member(
    config: &CoordinatorConfig,
    dialer: &Dialer,
    address: &str,
    vault: Vault,
    hooks: StartupHooks<'_>,
    startup_state: &watch::Sender<StartupState>,
    supervisor: &MemberSupervisor,
) -> Result<(), Fault> {
    let (stores, identity, initial_version) =
        become_member(config, dialer, address, hooks, startup_state).await?;
    if identity.name != config.name {
        let message = format!("it belongs to coordinator {}", identity.name);
        let object = format!("directory {}", config.data_dir.display());
        return Err(Fault::new(FaultKind::Configuration, object, message)
            .remedy("start the coordinator under that name, or use a separate data directory"));
    }
    tracing::info!(id = identity.id, cluster = %identity.cluster, "starting Raft as a cluster member");
    let handle = stores.start(identity, address, &config.timing, dialer).await?;
    let leader = LeaderHandle::new(handle.clone(), config.timing.timing(), vault)
        .allowing_drills(config.allow_drills);
    startup_state.send_replace(StartupState::Member(Box::new(leader.clone())));

    // Dropping the set aborts the tasks when this function ends.
    let _tasks = start_tasks(supervisor, &leader, config, address, initial_version);
    let seeds: Vec<&String> = config.join.iter().chain(config.peers.values()).collect();
    Err(tokio::select! {
        fault = handle.failed() => fault,
        fault = handle.stay_registered(address, &seeds) => fault,
        Err(fault) = handle.reach_supported_version() => fault,
    })
}

fn start_tasks(
    supervisor: &MemberSupervisor,
    leader: &LeaderHandle,
    config: &CoordinatorConfig,
    address: &str,
    initial_version: u32,
) -> JoinSet<()> {
    let raft = || leader.handle().clone();
    let leader = || leader.clone();
    let heartbeat = config.timing.raft_heartbeat.duration();
    let election_timeout = config.timing.election_max.duration();
    let token = config.admin_token_hash.clone();
    let authority = AuthorityFiles::of(config);

    JoinSet::from_iter([
        supervisor.watch("elections", raft().control_elections(heartbeat)),
        supervisor
            .watch("membership", raft().maintain_membership(address.to_owned(), initial_version)),
        supervisor.watch_until_done("initial-token", import_initial_token(raft(), token)),
        supervisor.watch_until_done("revocations", publish_revocations(raft())),
        supervisor.watch_until_done(
            "coordinator-certificate",
            CertificateRenewer { leader: leader() }.run(authority),
        ),
        supervisor.watch("reconcile", ReconcileLoop { leader: leader() }.run()),
        supervisor.watch("node-contact", NodeContactMonitor { leader: leader() }.run()),
        supervisor.watch("idle-wal", IdleWalMonitor { leader: leader() }.run()),
        supervisor.watch("lost-slots", recover_lost_slots(leader())),
        supervisor.watch("failback", FailbackTranslator { leader: leader() }.run()),
        supervisor.watch("comparisons", CopyComparer { leader: leader() }.run()),
        supervisor.watch("indicators", IndicatorRecorder { leader: leader() }.run()),
        supervisor.watch("activity", ActivityReplicator { leader: leader() }.run()),
        supervisor.watch("audit-log", AuditLogger { leader: leader() }.run()),
        supervisor.watch("drills", DrillRunner { leader: leader() }.run()),
        supervisor.watch("alert-rules", AlertEvaluator { leader: leader() }.run()),
        supervisor.watch("alert-delivery", AlertDispatcher { leader: leader() }.run()),
        supervisor.watch("quorum-alert", QuorumMonitor { leader: leader() }.run(election_timeout)),
    ])
}

fn server_stopped(
    result: Result<Result<(), tonic::transport::Error>, tokio::task::JoinError>,
) -> Fault {
    let reason = match result {
        Ok(Ok(())) => "the gRPC server stopped unexpectedly".to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    Fault::new(FaultKind::Internal, "listener", reason).remedy("restart the coordinator")
}
