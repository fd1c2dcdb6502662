//! The listener's TLS modes and its limits on connections, messages and headers.

use std::num::NonZeroUsize;

use tidewire_coordinator::{CoordinatorConfig, generate_token, hash_token};
use tidewire_proto::admin::v1::GetTaskRequest;
use tidewire_proto::convert::detail_of;
use tidewire_proto::raft::v1::Envelope;
use tidewire_proto::transport::raft_client;
use tidewire_tls::{CertificateRole, Dialer, handshake_fault};
use tokio::net::TcpStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::group::{Group, WAIT_TIMEOUT, eventually};

async fn check(channel: &Channel) -> Result<(), Status> {
    HealthClient::new(channel.clone()).check(HealthCheckRequest::default()).await.map(drop)
}

/// Opens a client connection to c1.
async fn admitted(group: &Group) -> Channel {
    let channel = group.channel("c1");
    eventually("a client is admitted", async || check(&channel).await.ok()).await;
    channel
}

#[tokio::test]
async fn clients_at_their_limit_are_refused_and_members_are_not() {
    let one_client = |config: &mut CoordinatorConfig| config.max_connections = NonZeroUsize::MIN;
    let (plain, secure) = (Group::start_with(1, one_client), Group::start_secure(1, one_client));
    let members = [plain.client_dialer(), secure.member_dialer(CertificateRole::Coordinator, "c1")];
    for (group, member) in [plain, secure].iter().zip(members) {
        let first = admitted(group).await;
        let _stalled_handshake = TcpStream::connect(group.address("c1")).await.unwrap();
        let refused = check(&group.channel("c1")).await.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert!(detail_of(&refused).unwrap().remedy.contains("--max-connections"));

        let raft = raft_client(member.channel(&group.address("c1")).unwrap());
        eventually("the Raft service reads an empty request", async || {
            let status = raft.clone().vote(Envelope::default()).await.unwrap_err();
            (status.code() == Code::InvalidArgument).then_some(())
        })
        .await;
        drop(first);
        admitted(group).await;
    }
}

#[tokio::test]
async fn connections_without_a_token_do_not_count_as_clients() {
    let token = generate_token();
    let hash = hash_token(&token);
    let mut group = Group::start_secure(1, move |config| {
        config.max_connections = NonZeroUsize::MIN;
        config.admin_token_hash = Some(hash.clone());
    });
    let _health_check = admitted(&group).await;
    let mut refused = group.client("c1");
    let status = refused.get_task(GetTaskRequest::default()).await.unwrap_err();
    assert_eq!(status.code(), Code::Unauthenticated);
    group.set_token(&token);
    group.settled(1).await;
}

#[tokio::test]
async fn a_protocol_mismatch_is_explained_in_both_directions() {
    let (plain, secure) = (Group::start_with(1, |_| ()), Group::start_secure(1, |_| ()));
    tokio::join!(admitted(&plain), admitted(&secure));
    let plaintext = Dialer::plaintext().with_timeouts(WAIT_TIMEOUT, WAIT_TIMEOUT);
    let refused = check(&plaintext.channel(&secure.address("c1")).unwrap()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated);
    assert!(refused.message().contains("requires TLS"), "{refused}");

    let channel = secure.client_dialer().channel(&plain.address("c1")).unwrap();
    let failed = check(&channel).await.unwrap_err();
    let fault = handshake_fault(&failed);
    assert!(fault.is_some_and(|it| it.message.contains("does not use TLS")), "{failed:?}");
}

#[tokio::test]
async fn oversized_messages_and_headers_are_refused() {
    let group = Group::ready(1).await;
    let mut health = HealthClient::new(admitted(&group).await);
    let small = health.check(HealthCheckRequest { service: "s".repeat(1 << 10) }).await;
    let large = group.client("c1").get_task(GetTaskRequest { name: "n".repeat(8 << 20) }).await;
    for (status, limit) in [(small.unwrap_err(), "1024"), (large.unwrap_err(), "8388608")] {
        assert_eq!(status.code(), Code::OutOfRange, "{status}");
        assert!(status.message().contains(limit), "{status}");
    }
    for (kib, accepted) in [(15, true), (17, false)] {
        let mut request = Request::new(HealthCheckRequest::default());
        request.metadata_mut().insert("padding", "a".repeat(kib << 10).parse().unwrap());
        assert_eq!(health.check(request).await.is_ok(), accepted);
    }
}
