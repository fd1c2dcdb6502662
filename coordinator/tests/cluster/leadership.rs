//! Tests elections, and what a coordinator reports without a quorum.

use std::time::Duration;

use tidewire_coordinator::CoordinatorConfig;
use tidewire_proto::admin::v1::admin_service_server::SERVICE_NAME as ADMIN_SERVICE;
use tidewire_proto::caller::v1::GetCallerRequest;
use tidewire_proto::caller::v1::caller_service_client::CallerServiceClient;
use tidewire_proto::node::v1::node_service_server::SERVICE_NAME as NODE_SERVICE;
use tidewire_shared::Period;
use tidewire_tls::ClusterTlsMode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::group::{Group, electing, eventually, free_address};
use crate::tokens::{SecureGroup, with_token};

/// Returns the HTTP response of a coordinator's `/readyz`.
async fn readiness(address: &str) -> Option<String> {
    let (mut stream, mut response) = (TcpStream::connect(address).await.ok()?, String::new());
    stream.write_all(b"GET /readyz HTTP/1.1\r\nhost: test\r\n\r\n").await.ok()?;
    stream.read_to_string(&mut response).await.ok().map(|_| response)
}

async fn wait_for_readiness(address: &str, expected: &str) {
    eventually(expected, async || readiness(address).await.filter(|it| it.contains(expected)))
        .await;
}

/// Forwards connections until dropped, and then closes them.
fn forward(from: &str, to: &str) -> AbortOnDropHandle<()> {
    let (from, to) = (from.to_owned(), to.to_owned());
    AbortOnDropHandle::new(tokio::spawn(async move {
        let (listener, mut connections) =
            (TcpListener::bind(from).await.expect("bind"), JoinSet::new());
        while let Ok((mut client, _)) = listener.accept().await {
            let to = to.clone();
            connections.spawn(async move {
                let mut server = TcpStream::connect(to).await?;
                client.set_nodelay(true)?;
                server.set_nodelay(true)?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    }))
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_that_was_cut_off_does_not_depose_the_leader() {
    let mut group = Group::ready(2).await;
    let (advertised, http) = (free_address(), free_address());
    let mut config = CoordinatorConfig {
        advertise: Some(advertised.clone()),
        http_listen: Some(http.clone()),
        ..group.join_config("c3", "c1")
    };
    electing(&mut config);
    let (listen, timing) = (config.listen.clone(), config.timing.clone());
    let route = forward(&advertised, &listen);
    group.run(config);
    group.settled(3).await;
    let before = group.status("c1").await.unwrap();

    drop(route);
    wait_for_readiness(&http, "no leader").await;
    // The subject is that nothing happens for several election timeouts.
    tokio::time::sleep(Duration::from_millis(3 * timing.election_max.0)).await;
    let _route = forward(&advertised, &listen);
    wait_for_readiness(&http, "follower of").await;
    group.settled(3).await;
    let after = group.status("c1").await.unwrap();
    assert_eq!((after.leader, after.term), (before.leader, before.term));
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_leader_wins_a_new_term_before_it_leads() {
    let mut group = Group::ready(1).await;
    let before = group.status("c1").await.unwrap().term;
    group.kill("c1");
    group.start_one("c1");
    group.settled(1).await;
    assert!(group.status("c1").await.unwrap().term > before);
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_health_agrees_with_readiness() {
    let http = free_address();
    let address = http.clone();
    let mut group = Group::start_with(2, move |config| {
        config.http_listen = (config.name == "c1").then(|| address.clone());
        config.timing.quorum = Period::from_secs(1);
    });
    assert_eq!(group.settled(2).await, "c1");
    let channel = group.channel("c1");
    let wait_for_health = async |expected: ServingStatus| {
        for service in ["", ADMIN_SERVICE, NODE_SERVICE] {
            eventually(expected.as_str_name(), async || {
                let request = HealthCheckRequest { service: service.to_owned() };
                let response = HealthClient::new(channel.clone()).check(request).await.ok()?;
                (response.get_ref().status() == expected).then_some(())
            })
            .await;
        }
    };
    wait_for_readiness(&http, "HTTP/1.1 200").await;
    wait_for_health(ServingStatus::Serving).await;
    group.kill("c2");
    wait_for_readiness(&http, "HTTP/1.1 503").await;
    wait_for_health(ServingStatus::NotServing).await;
    group.start_one("c2");
    wait_for_health(ServingStatus::Serving).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_that_missed_a_revocation_does_not_confirm_the_token() {
    let mut cluster = SecureGroup::start(3, ClusterTlsMode::Require).await;
    let token = cluster.create("old", "admin", "").await;
    let mut client = CallerServiceClient::new(cluster.group.channel("c2"));
    let caller = client.get_caller(with_token(&token, GetCallerRequest {})).await.unwrap();
    assert_eq!(caller.get_ref().role, "admin");

    cluster.group.stop("c2").await;
    cluster.revoke("old").await;
    cluster.group.kill("c1");
    cluster.group.kill("c3");
    cluster.group.start_one("c2");
    eventually("it reports the lost quorum", async || {
        let mut client = CallerServiceClient::new(cluster.group.channel("c2"));
        let status = client.get_caller(with_token(&token, GetCallerRequest {})).await.unwrap_err();
        (status.code() == Code::Unavailable && status.message().contains("1 of 3")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_follower_is_not_ready_until_a_leader_contacts_it() {
    let mut group = Group::ready(2).await;
    group.kill("c2");
    group.kill("c1");
    let address = free_address();
    group.run(CoordinatorConfig { http_listen: Some(address.clone()), ..group.config("c2") });
    eventually("it reports that there is no leader", async || {
        let response = readiness(&address).await?;
        assert!(!response.starts_with("HTTP/1.1 200"), "{response}");
        response.contains("no leader").then_some(())
    })
    .await;
    group.start_one("c1");
    group.elect().await;
    wait_for_readiness(&address, "HTTP/1.1 200").await;
}
