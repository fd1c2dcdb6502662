//! Calls every RPC in the descriptors with every kind of credential, at the leader and a follower.

use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use http_body_util::Full;
use prost::Message;
use prost_types::FileDescriptorSet;
use tidewire_coordinator::generate_token;
use tidewire_proto::enroll::v1::enrollment_service_client::EnrollmentServiceClient;
use tidewire_proto::enroll::v1::{
    CreateJoinTokenRequest, CreateJoinTokenResponse, RenewCertificateRequest,
};
use tidewire_proto::membership::v1::RevokeMemberRequest;
use tidewire_proto::membership::v1::membership_service_client::MembershipServiceClient;
use tidewire_proto::node::v1::{ConfirmOwnershipRequest, FromNode, Register, WorkDone, from_node};
use tidewire_proto::raft::v1::{Envelope, JoinRequest};
use tidewire_proto::transport::{node_client, raft_client, revocation_fault};
use tidewire_shared::{version, whole_millis};
use tidewire_tls::{CertificateRole, ClusterTlsMode};
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::ServiceExt;

use crate::group::{WAIT_TIMEOUT, eventually};
use crate::tokens::{SecureGroup, with_token};

/// A gRPC frame that is not valid protobuf. A call with it has no effect even if it is admitted,
/// and a refusal shows that credentials are checked before the body is decoded.
const UNDECODABLE: &[u8] = &[0, 0, 0, 0, 1, 0xff];
/// A gRPC frame with an empty message.
const EMPTY: &[u8] = &[0; 5];

const HOUR: Duration = Duration::from_hours(1);

const NODE: &str = "node certificate";
const COORDINATOR: &str = "coordinator certificate";

/// Returns the credentials that may make a call, weakest first, or `None` if the call is open.
fn permitted(path: &str) -> Option<&'static [&'static str]> {
    let name = path.rsplit('.').next().and_then(|it| it.split_once('/')).expect("a method");
    let reads_status = ["Get", "List", "Task", "Wait"].iter().any(|it| name.1.starts_with(it))
        || ["AlertHistory", "ClusterStatus", "ServerReflectionInfo"].contains(&name.1);
    Some(match name {
        ("Health", _) => return None,
        (_, "Enroll") => &["node", "coordinator"],
        (_, "RenewCertificate") => &[NODE, COORDINATOR],
        (_, "ListCertificates") => &["viewer", "operator", "admin"],
        ("NodeService", _) => &[NODE],
        ("RaftService" | "PeerService" | "SealKeyService" | "TokenLookupService", _) => {
            &[COORDINATOR]
        }
        ("MemberService", _) => &["viewer", "operator", "admin", NODE, COORDINATOR],
        // It logs in to the source.
        (_, "GetConsumerDefinitions") => &["operator", "admin"],
        (_, "RemoveNode" | "FinalizeUpgrade" | "AuditLog") => &["admin"],
        ("AdminService" | "CallerService" | "DrillService" | "ServerReflection", _)
            if reads_status =>
        {
            &["viewer", "operator", "admin"]
        }
        ("AdminService", _) => &["operator", "admin"],
        _ => &["admin"],
    })
}

fn all_paths() -> Vec<String> {
    let sets = [
        tidewire_proto::FILE_DESCRIPTOR_SET,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
    ];
    let mut paths = Vec::new();
    for file in sets.into_iter().flat_map(|it| FileDescriptorSet::decode(it).expect("valid").file) {
        for service in &file.service {
            let prefix = format!("/{}.{}", file.package(), service.name());
            paths.extend(service.method.iter().map(|it| format!("{prefix}/{}", it.name())));
        }
    }
    assert!(paths.len() > 60, "{paths:?}");
    paths
}

struct Credential {
    name: &'static str,
    channel: Channel,
    token: Option<String>,
}

impl Credential {
    /// Makes a call and returns whether it passed access control.
    async fn is_admitted(&self, path: &str, body: &'static [u8]) -> bool {
        eventually(path, async || {
            let mut request = http::Request::post(path).header("content-type", "application/grpc");
            if let Some(token) = &self.token {
                request = request.header("authorization", format!("Bearer {token}"));
            }
            let request = request.body(Body::new(Full::from(body))).expect("a request");
            // The listener closes a connection that has not authenticated in time.
            let response = self.channel.clone().oneshot(request).await.ok()?;
            match Status::from_header_map(response.headers()).map(|status| status.code()) {
                Some(Code::Unauthenticated | Code::PermissionDenied) => Some(false),
                Some(Code::Unimplemented) => panic!("{path} is not served, or not in the policy"),
                Some(Code::Unavailable) => None,
                _ => Some(true),
            }
        })
        .await
    }
}

fn member_channel(cluster: &SecureGroup, at: &str, role: CertificateRole, name: &str) -> Channel {
    cluster.group.member_dialer(role, name).channel(&cluster.group.address(at)).expect("a channel")
}

async fn join_token(cluster: &SecureGroup, role: &str, ttl: Duration) -> CreateJoinTokenResponse {
    let request = with_token(
        &cluster.admin,
        CreateJoinTokenRequest { role: role.into(), ttl_ms: whole_millis(ttl) },
    );
    let mut client = EnrollmentServiceClient::new(cluster.group.channel("c1"));
    client.create_join_token(request).await.expect(role).into_inner()
}

/// Returns every kind of credential for calls to one coordinator. Valid tokens are named by role.
async fn credentials(cluster: &SecureGroup, at: &str) -> Vec<Credential> {
    let mut tokens = vec![("unknown", generate_token()), ("malformed", "password".to_owned())];
    tokens.push(("expired", cluster.create("expired", "admin", "1ms").await));
    tokens.push(("revoked", cluster.create("revoked", "admin", "").await));
    cluster.revoke("revoked").await;
    tokens
        .push(("expired join", join_token(cluster, "node", Duration::from_millis(1)).await.secret));
    let revoked = join_token(cluster, "node", HOUR).await;
    cluster.revoke(&revoked.name).await;
    tokens.push(("revoked join", revoked.secret));
    for role in ["node", "coordinator"] {
        tokens.push((role, join_token(cluster, role, HOUR).await.secret));
    }
    for role in ["viewer", "operator", "admin"] {
        tokens.push((role, cluster.create(&format!("{role}-{at}"), role, "").await));
    }
    // Once it accepts the newest token, the coordinator has applied all of the above.
    assert_eq!(cluster.login(at, &tokens.last().expect("a token").1).await, "ok");
    let channel = cluster.group.channel(at);
    let relay = member_channel(cluster, at, CertificateRole::Coordinator, "c2");
    let others = [
        ("none", channel.clone(), None),
        (NODE, member_channel(cluster, at, CertificateRole::Node, "n1"), None),
        (COORDINATOR, relay.clone(), None),
        (COORDINATOR, relay, Some(generate_token())),
    ];
    let tokens = tokens.into_iter().map(|(name, token)| (name, channel.clone(), Some(token)));
    tokens.chain(others).map(|(name, channel, token)| Credential { name, channel, token }).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rpc_admits_exactly_the_credentials_that_it_should() {
    let cluster = SecureGroup::start(2, ClusterTlsMode::Require).await;
    for at in ["c1", "c2"] {
        let credentials = credentials(&cluster, at).await;
        for path in all_paths() {
            let permitted = permitted(&path);
            let calls = credentials.iter().map(|it| it.is_admitted(&path, UNDECODABLE));
            for (credential, is_admitted) in credentials.iter().zip(join_all(calls).await) {
                let call = format!("{path} at {at} with {}", credential.name);
                let expected = permitted.is_none_or(|it| it.contains(&credential.name));
                assert_eq!(is_admitted, expected, "{call}");
                // An empty request passes through the relay. It would be a valid leader transfer.
                let is_weakest = permitted.is_some_and(|it| it[0] == credential.name);
                if is_weakest && credential.name != COORDINATOR && !path.ends_with("TransferLeader")
                {
                    assert!(credential.is_admitted(&path, EMPTY).await, "{call}");
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_can_act_only_under_the_name_in_its_certificate() {
    let cluster = SecureGroup::start(1, ClusterTlsMode::Require).await;
    let mut client = node_client(member_channel(&cluster, "c1", CertificateRole::Node, "n1"));
    for (name, is_denied) in [("n1", false), ("n2", true)] {
        let register = Register { name: name.into(), capacity: 1, ..Register::default() };
        let register = FromNode { message: Some(from_node::Message::Register(register)) };
        let hello = WorkDone { node: name.into(), ..WorkDone::default() };
        let query = ConfirmOwnershipRequest {
            node: name.into(),
            task_id: "t1".into(),
            ..Default::default()
        };
        let errors = [
            client.session(stream::iter([register])).await.err(),
            client.work(stream::iter([hello])).await.err(),
            client.confirm_ownership(query).await.err(),
        ];
        for error in errors {
            let code = error.as_ref().map(Status::code);
            assert_eq!(code == Some(Code::PermissionDenied), is_denied, "{name}: {error:?}");
        }
    }
}

async fn revoke_member(cluster: &SecureGroup, role: CertificateRole, name: &str) {
    let request =
        RevokeMemberRequest { role: role.to_string(), name: name.into(), ..Default::default() };
    let mut client = MembershipServiceClient::new(cluster.group.channel("c1"));
    client.revoke_member(with_token(&cluster.admin, request)).await.expect(name);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_coordinator_refuses_raft_calls_with_a_revoked_certificate() {
    let cluster = SecureGroup::start(2, ClusterTlsMode::Require).await;
    let client =
        |at: &str| raft_client(member_channel(&cluster, at, CertificateRole::Coordinator, "c9"));
    let mut clients = [client("c1"), client("c2")];
    for client in &mut clients {
        let admitted = client.vote(Envelope::default()).await.expect_err("an empty vote");
        assert_eq!(admitted.code(), Code::InvalidArgument);
    }
    let under_another_name = JoinRequest { name: "c8".into(), address: "127.0.0.1:1".into() };
    let refused = clients[0].join(under_another_name).await.expect_err("c9 is not c8");
    assert_eq!(refused.code(), Code::PermissionDenied);

    revoke_member(&cluster, CertificateRole::Coordinator, "c9").await;
    for client in &clients {
        eventually("the refusal", async || {
            revocation_fault(&client.clone().vote(Envelope::default()).await.err()?)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_ends_an_open_session_and_prevents_renewal() {
    let cluster = SecureGroup::start(1, ClusterTlsMode::Require).await;
    let channel = || member_channel(&cluster, "c1", CertificateRole::Node, "n1");
    let renew = async |name: &str| {
        let request = RenewCertificateRequest { name: name.into(), ..Default::default() };
        EnrollmentServiceClient::new(channel()).renew_certificate(request).await
    };
    assert_eq!(renew("n1").await.expect_err("not a member").code(), Code::FailedPrecondition);
    let register = Register { name: "n1".into(), capacity: 1, ..Register::default() };
    let register = FromNode { message: Some(from_node::Message::Register(register)) };
    let mut client = node_client(channel());
    let mut request = tonic::Request::new(stream::iter([register]).chain(stream::pending()));
    request.metadata_mut().insert(version::METADATA_KEY, version::NEWEST.into());
    let session = client.session(request).await;
    let mut session = session.expect("a session").into_inner();
    session.message().await.expect("registered");
    assert_eq!(renew("n1").await.expect("not due").into_inner().certificate, None);
    assert_eq!(renew("n2").await.expect_err("n1 is not n2").code(), Code::PermissionDenied);

    revoke_member(&cluster, CertificateRole::Node, "n1").await;
    let ended = tokio::time::timeout(WAIT_TIMEOUT, session.message()).await.expect("in time");
    ended.expect_err("the connection is closed");
    eventually("the refusal", async || revocation_fault(&renew("n1").await.err()?)).await;
}
