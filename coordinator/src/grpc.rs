//! Assembles the gRPC server: the listener, the layers that guard it, and the services with their
//! request size limits. docs/reference/limits.md lists the limits.

mod admission;
mod listener;
mod slots;

use std::time::Duration;

use tidewire_access::TokenlessPolicy;
use tidewire_proto::FILE_DESCRIPTOR_SET;
use tidewire_proto::admin::v1::admin_service_server::AdminServiceServer;
use tidewire_proto::caller::v1::caller_service_server::CallerServiceServer;
use tidewire_proto::drill::v1::drill_service_server::DrillServiceServer;
use tidewire_proto::enroll::v1::enrollment_service_server::EnrollmentServiceServer;
use tidewire_proto::membership::v1::membership_service_server::MembershipServiceServer;
use tidewire_proto::node::v1::node_service_server::NodeServiceServer;
use tidewire_proto::peer::v1::peer_service_server::PeerServiceServer;
use tidewire_proto::raft::v1::member_service_server::MemberServiceServer;
use tidewire_proto::raft::v1::raft_service_server::RaftServiceServer;
use tidewire_proto::recovery::v1::recovery_service_server::RecoveryServiceServer;
use tidewire_proto::recovery::v1::seal_key_service_server::SealKeyServiceServer;
use tidewire_proto::token::v1::token_lookup_service_server::TokenLookupServiceServer;
use tidewire_proto::token::v1::token_service_server::TokenServiceServer;
use tidewire_proto::transport::MESSAGE_BYTES_MAX;
use tidewire_shared::{Fault, FaultKind};
use tidewire_tls::Dialer;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic_health::server::HealthReporter;

use self::admission::AdmissionLayer;
use crate::api::{access, admin, cluster, protocol, task};
use crate::auth::AuthLayer;
use crate::config::CoordinatorConfig;
use crate::startup::ApiContext;

/// HTTP/2 keepalive interval and timeout. A dead host is detected after twice this time.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of concurrent calls on one connection. Clients queue further calls.
const STREAMS_MAX: u32 = 200;
/// Maximum size of a request's headers.
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// Request size limit of the admin service. It is twice the largest spec, so that a spec slightly
/// over its own limit gets the more specific error.
const ADMIN_REQUEST_BYTES_MAX: usize = 8 << 20;
/// Request size limit of the services whose requests carry no documents.
const SMALL_REQUEST_BYTES_MAX: usize = 64 << 10;
/// Request size limit of the health service, which needs no credentials.
const HEALTH_REQUEST_BYTES_MAX: usize = 1 << 10;

type Serving = JoinHandle<Result<(), tonic::transport::Error>>;

/// Serves all APIs on `socket` until `stop` is cancelled.
pub(crate) fn serve(
    socket: TcpListener,
    tokenless: TokenlessPolicy,
    config: &CoordinatorConfig,
    dialer: &Dialer,
    context: ApiContext,
    stop: CancellationToken,
) -> Result<(Serving, HealthReporter), Fault> {
    let (health, health_service) = tonic_health::server::health_reporter();
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .map_err(|error| Fault::new(FaultKind::Internal, "reflection", error))?;
    let routes = services(config, &context)
        .add_service(health_service.max_decoding_message_size(HEALTH_REQUEST_BYTES_MAX))
        .add_service(reflection.max_decoding_message_size(SMALL_REQUEST_BYTES_MAX));

    let credentials = dialer.credentials().cloned();
    let incoming = listener::incoming(socket, credentials, tokenless, config.max_connections.get());
    let serving = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_INTERVAL))
        .max_concurrent_streams(STREAMS_MAX)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .layer(AdmissionLayer::transport(dialer.mode()))
        .layer(AuthLayer::new(config, context.clone(), access::token::TokenApi(context)))
        .layer(AdmissionLayer::limits(dialer.mode()))
        .add_routes(routes)
        .serve_with_incoming_shutdown(incoming, stop.cancelled_owned());
    Ok((tokio::spawn(serving), health))
}

fn services(config: &CoordinatorConfig, context: &ApiContext) -> Routes {
    let context = || context.clone();
    // Adds the size limit and the cluster ID check. The generated servers share no trait for this.
    macro_rules! checked {
        ($server:ident, $service:expr) => {
            checked!($server, $service, SMALL_REQUEST_BYTES_MAX)
        };
        ($server:ident, $service:expr, $bytes_max:expr) => {
            InterceptedService::new(
                $server::new($service).max_decoding_message_size($bytes_max),
                protocol::member::ClusterIdCheck(context()),
            )
        };
    }

    let raft = RaftServiceServer::new(protocol::raft::RaftApi(context()));
    let member = MemberServiceServer::new(protocol::member::MemberApi(context()));
    Routes::new(raft.max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(member.max_decoding_message_size(SMALL_REQUEST_BYTES_MAX))
        .add_service(checked!(
            NodeServiceServer,
            protocol::node::NodeApi(context()),
            MESSAGE_BYTES_MAX
        ))
        .add_service(checked!(
            AdminServiceServer,
            admin::AdminApi(context()),
            ADMIN_REQUEST_BYTES_MAX
        ))
        .add_service(checked!(CallerServiceServer, access::caller::CallerApi(context())))
        .add_service(checked!(DrillServiceServer, task::drill::DrillApi(context())))
        .add_service(checked!(
            EnrollmentServiceServer,
            access::enroll::EnrollApi::new(context(), config)
        ))
        .add_service(checked!(
            MembershipServiceServer,
            cluster::membership::MembershipApi(context())
        ))
        .add_service(checked!(PeerServiceServer, protocol::peer::PeerApi(context())))
        .add_service(checked!(RecoveryServiceServer, cluster::recovery::RecoveryApi(context())))
        .add_service(checked!(SealKeyServiceServer, cluster::recovery::RecoveryApi(context())))
        .add_service(checked!(TokenLookupServiceServer, access::token::TokenApi(context())))
        .add_service(checked!(TokenServiceServer, access::token::TokenApi(context())))
}
