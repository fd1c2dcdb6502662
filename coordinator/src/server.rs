//! The coordinator's lifecycle: starts the gRPC services, opens storage, joins the cluster and
//! shuts down.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tidewire_proto::FILE_DESCRIPTOR_SET;
use tidewire_proto::admin::v1::admin_service_server::AdminServiceServer;
use tidewire_proto::node::v1::node_service_server::NodeServiceServer;
use tidewire_proto::raft::v1::member_service_server::MemberServiceServer;
use tidewire_proto::raft::v1::raft_service_server::RaftServiceServer;
use tidewire_proto::transport::MESSAGE_BYTES_MAX;
use tidewire_shared::{Fault, FaultKind, version};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic_health::server::HealthReporter;

use crate::api::{ApiContext, StartupState, admin, member, node, raft};
use crate::config::Config;
use crate::formation;
use crate::leader::Leader;
use crate::raft::start::Stores;
use crate::vault::Vault;

/// HTTP/2 keepalive interval and timeout. A dead host is detected after twice this time.
const KEEPALIVE: Duration = Duration::from_secs(5);
/// Time allowed for in-flight calls to finish at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a coordinator until `shutdown` resolves. Call it on a dedicated multi-threaded runtime.
///
/// # Errors
/// Fails if the configuration is invalid, the address is in use, storage is corrupt or fails, or
/// the cluster rejects this coordinator.
pub async fn run(config: Config, shutdown: impl Future<Output = ()> + Send) -> Result<(), Fault> {
    config.validate()?;
    let vault = Vault::new(config.secret_key_file.as_deref())?;
    let listener = listen(&config.listen).await?;
    let address = advertised(&config, &listener)?;
    tracing::info!(name = config.name, listen = config.listen, %address, "coordinator starting");
    let (startup_state, watcher) = watch::channel(StartupState::Opening);
    let stop = CancellationToken::new();
    let (mut server, health) = serve(listener, ApiContext::new(watcher), stop.clone())?;
    let outcome = tokio::select! {
        () = shutdown => Ok(()),
        result = run_member(&config, &address, vault, &startup_state, health) => result,
        result = &mut server => Err(server_stopped(result)),
    };
    let last = startup_state.borrow().clone();
    if let StartupState::Member(leader) = last {
        leader.handle().shut_down().await;
        leader.resign();
    }
    stop.cancel();
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut server).await.is_err() {
        server.abort();
    }
    tracing::info!(name = config.name, "coordinator stopped");
    outcome
}

async fn listen(address: &str) -> Result<TcpListener, Fault> {
    TcpListener::bind(address).await.map_err(|error| {
        let fault = |message: &str| Fault::new(FaultKind::Configuration, address, message);
        match error.kind() {
            io::ErrorKind::AddrInUse => fault("the port is in use").remedy(
                "stop the process that is using the port, or choose another port with --listen",
            ),
            io::ErrorKind::AddrNotAvailable => fault("this machine has no such address")
                .remedy("listen on an address of this machine, like 127.0.0.1:7400"),
            _ => fault(&format!("cannot listen: {error}"))
                .remedy("choose another address with --listen"),
        }
    })
}

/// Returns the address to advertise to nodes and other coordinators.
fn advertised(config: &Config, listener: &TcpListener) -> Result<String, Fault> {
    if let Some(address) = &config.advertise {
        return Ok(address.clone());
    }
    let local = listener
        .local_addr()
        .map_err(|error| Fault::new(FaultKind::Internal, config.listen.clone(), error))?;
    if local.ip().is_unspecified() {
        return Err(Fault::new(
            FaultKind::Configuration,
            config.listen.clone(),
            "a wildcard listen address cannot be advertised to nodes and other coordinators",
        )
        .remedy("set a reachable address with --advertise HOST:PORT"));
    }
    Ok(local.to_string())
}

/// Opens storage, joins the cluster if necessary, and runs the background tasks until Raft fails.
async fn run_member(
    config: &Config,
    address: &str,
    vault: Vault,
    startup_state: &watch::Sender<StartupState>,
    health: HealthReporter,
) -> Result<(), Fault> {
    let directory = config.data_dir.clone();
    let opened = tokio::task::spawn_blocking(move || Stores::open(&directory)).await;
    let mut stores = opened.map_err(|error| Fault::new(FaultKind::Internal, "disk", error))??;
    let (identity, initial_version) = match stores.identity().cloned() {
        Some(identity) => (identity, version::OLDEST),
        None => {
            let contacted_by = Arc::default();
            startup_state.send_replace(StartupState::Unjoined(Arc::clone(&contacted_by)));
            let (identity, version) =
                formation::join_or_create(config, address, &contacted_by).await?;
            stores.become_member(identity.clone()).await?;
            (identity, version)
        }
    };
    if identity.name != config.name {
        let message = format!("it belongs to coordinator {}", identity.name);
        let object = format!("directory {}", config.data_dir.display());
        return Err(Fault::new(FaultKind::Configuration, object, message)
            .remedy("start the coordinator under that name, or use a separate data directory"));
    }
    tracing::info!(id = identity.id, cluster = %identity.cluster, "starting Raft as a cluster member");
    let handle = stores.start(identity, address, &config.timing).await?;
    let leader = Leader::new(handle.clone(), config.timing.timing(), vault);
    startup_state.send_replace(StartupState::Member(Box::new(leader.clone())));
    // Dropping the set aborts these tasks when this function ends.
    let mut tasks = JoinSet::new();
    tasks.spawn(handle.clone().maintain_membership(address.to_owned(), initial_version));
    tasks.spawn(leader.clone().run());
    tasks.spawn(leader.clone().monitor_idle_wal());
    tasks.spawn(leader.clone().record_indicators());
    tasks.spawn(leader.clone().watch_alerts());
    tasks.spawn(leader.clone().deliver_alerts());
    tasks.spawn(report_health(leader, health));
    let reason = handle.failed().await;
    Err(Fault::new(FaultKind::Internal, "raft", format!("fatal error: {reason}"))
        .remedy("check the disk that holds the data directory, then restart the coordinator"))
}

/// Marks `NodeService` as serving only on the leader, so that nodes and load balancers can find it.
async fn report_health(leader: Leader, health: HealthReporter) {
    health.set_serving::<AdminServiceServer<admin::Service>>().await;
    health.set_serving::<RaftServiceServer<raft::Service>>().await;
    let mut changes = leader.handle().watch_raft();
    loop {
        if leader.is_leader() {
            health.set_serving::<NodeServiceServer<node::Service>>().await;
        } else {
            health.set_not_serving::<NodeServiceServer<node::Service>>().await;
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

type Serving = JoinHandle<Result<(), tonic::transport::Error>>;

fn serve(
    listener: TcpListener,
    context: ApiContext,
    stop: CancellationToken,
) -> Result<(Serving, HealthReporter), Fault> {
    let (health, health_service) = tonic_health::server::health_reporter();
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .map_err(|error| Fault::new(FaultKind::Internal, "reflection", error))?;
    let raft = RaftServiceServer::new(raft::Service(context.clone()))
        .max_decoding_message_size(MESSAGE_BYTES_MAX);
    let node = NodeServiceServer::new(node::Service(context.clone()))
        .max_decoding_message_size(MESSAGE_BYTES_MAX);
    let admin = AdminServiceServer::new(admin::Service::new(context.clone()))
        .max_decoding_message_size(MESSAGE_BYTES_MAX);
    let cluster_id_check = member::ClusterIdCheck(context.clone());
    let router = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .add_service(health_service)
        .add_service(reflection)
        .add_service(raft)
        .add_service(MemberServiceServer::new(member::Service(context)))
        .add_service(InterceptedService::new(node, cluster_id_check.clone()))
        .add_service(InterceptedService::new(admin, cluster_id_check));
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let serving = router.serve_with_incoming_shutdown(incoming, stop.cancelled_owned());
    Ok((tokio::spawn(serving), health))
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
