//! Tests tokens over time: creation, revocation, expiry, failed logins, lost quorum and auditing.

use std::time::UNIX_EPOCH;

use tidewire_coordinator::{CoordinatorConfig, generate_token, hash_token};
use tidewire_proto::admin::v1::{
    AuditLogRequest, ListTasksRequest, SetSecretRequest, TaskLogsRequest,
};
use tidewire_proto::convert::{CALLER_METADATA, detail_of};
use tidewire_proto::raft::v1::CheckQuorumRequest;
use tidewire_proto::raft::v1::member_service_client::MemberServiceClient;
use tidewire_proto::token::v1::token_service_client::TokenServiceClient;
use tidewire_proto::token::v1::{CreateTokenRequest, RevokeTokenRequest};
use tidewire_proto::transport::{NO_QUORUM_METADATA, admin_client};
use tidewire_tls::ClusterTlsMode;
use tokio::time::timeout;
use tonic::{Code, Request, Status};

use crate::group::{Group, WAIT_TIMEOUT, eventually, metric};

/// A secure group and its first admin token. c1 is the leader.
pub(crate) struct SecureGroup {
    pub(crate) group: Group,
    pub(crate) admin: String,
}

impl SecureGroup {
    pub(crate) async fn start(size: usize, mode: ClusterTlsMode) -> Self {
        let admin = generate_token();
        let hash = hash_token(&admin);
        let mut group = Group::start_secure(size, move |config| {
            config.ca_key_file = Some(config.data_dir.with_file_name("ca.key"));
            config.admin_token_hash = Some(hash.clone());
            config.tls.as_mut().expect("TLS").mode = mode;
        });
        group.set_token(&admin);
        assert_eq!(group.settled(size).await, "c1");
        Self { group, admin }
    }

    pub(crate) async fn create(&self, name: &str, role: &str, ttl: &str) -> String {
        let request = CreateTokenRequest { name: name.into(), role: role.into(), ttl: ttl.into() };
        let mut client = TokenServiceClient::new(self.group.channel("c1"));
        client.create_token(with_token(&self.admin, request)).await.expect(name).into_inner().secret
    }

    pub(crate) async fn revoke(&self, name: &str) {
        let request = RevokeTokenRequest { name: name.into(), request_id: String::new() };
        let mut client = TokenServiceClient::new(self.group.channel("c1"));
        client.revoke_token(with_token(&self.admin, request)).await.expect(name);
    }

    async fn list_tasks(&self, at: &str, token: &str) -> Result<(), Status> {
        let mut client = admin_client(self.group.channel(at));
        client.list_tasks(with_token(token, ListTasksRequest::default())).await.map(drop)
    }

    /// Returns `ok` or the error code of a login. Like the CLI, retries while unavailable.
    pub(crate) async fn login(&self, at: &str, token: &str) -> String {
        eventually("a definite answer", async || match self.list_tasks(at, token).await {
            Ok(()) => Some("ok".to_owned()),
            Err(status) => detail_of(&status).map(|it| it.code).filter(|it| it != "unavailable"),
        })
        .await
    }
}

pub(crate) fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let header = format!("Bearer {token}").parse().expect("ASCII");
    request.metadata_mut().insert("authorization", header);
    request
}

/// Makes a change under a self-reported name, and returns the name that the audit log records.
async fn audited_as(group: &Group, at: &str, token: Option<&str>, claimed: &str) -> String {
    let name = format!("t{}", rand::random::<u64>());
    let change = SetSecretRequest { name: name.clone(), value: "v".into(), ..Default::default() };
    let mut request = match token {
        Some(token) => with_token(token, change),
        None => Request::new(change),
    };
    request.metadata_mut().insert(CALLER_METADATA, claimed.parse().expect("ASCII"));
    admin_client(group.channel(at)).set_secret(request).await.expect("created");
    let log =
        group.client(at).audit_log(AuditLogRequest { object: format!("secret {name}") }).await;
    log.expect("the log").into_inner().entries.remove(0).by
}

async fn assert_anonymous_callers_cannot_change_tokens(group: &Group) {
    let mut client = TokenServiceClient::new(group.channel("c1"));
    let created = client.create_token(CreateTokenRequest::default()).await.expect_err("refused");
    let revoked = client.revoke_token(RevokeTokenRequest::default()).await.expect_err("refused");
    assert_eq!([created.code(), revoked.code()], [Code::Unauthenticated; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_follower_neither_refuses_new_tokens_nor_accepts_revoked_ones() {
    let mut cluster = SecureGroup::start(3, ClusterTlsMode::Require).await;
    for _ in 0..5 {
        let token = cluster.create("brief", "viewer", "").await;
        assert_eq!(cluster.login("c2", &token).await, "ok");
        cluster.revoke("brief").await;
        assert_eq!(cluster.login("c2", &token).await, "unauthenticated");
    }
    let old = cluster.create("old", "admin", "").await;
    assert_eq!(audited_as(&cluster.group, "c2", Some(&old), "token:ann").await, "token:old");

    // The follower misses both changes and returns to a cluster without a quorum.
    cluster.group.stop("c2").await;
    let new = cluster.create("new", "viewer", "").await;
    cluster.revoke("old").await;
    cluster.group.kill("c1");
    cluster.group.kill("c3");
    cluster.group.start_one("c2");
    let quorum = eventually("the follower starts", async || {
        let mut client = MemberServiceClient::new(cluster.group.channel("c2"));
        client.check_quorum(with_token(&cluster.admin, CheckQuorumRequest {})).await.ok()
    });
    assert!(!quorum.await.into_inner().has_quorum);
    // More attempts than the limit of failed logins, because none of them counts as one.
    for token in [&new; 25].into_iter().chain([&old, &cluster.admin]) {
        let status = cluster.list_tasks("c2", token).await.expect_err("no quorum");
        assert!(status.message().contains("1 of 3 coordinators answer"), "{status}");
        assert!(status.metadata().contains_key(NO_QUORUM_METADATA), "{status}");
    }

    cluster.group.start_one("c1");
    let (with_new, with_old, _) =
        tokio::join!(cluster.login("c2", &new), cluster.login("c2", &old), cluster.group.elect());
    assert_eq!([with_new, with_old], ["ok", "unauthenticated"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_and_expiry_end_open_streams() {
    let cluster = SecureGroup::start(2, ClusterTlsMode::Require).await;
    cluster.group.apply("c1", "r1", "orders").await.expect("created");
    let follow = async |at: &str, token: &str| {
        let request = with_token(token, TaskLogsRequest { name: "orders".into(), follow: true });
        admin_client(cluster.group.channel(at)).task_logs(request).await
    };
    let token = cluster.create("ann", "viewer", "").await;
    let mut streams = Vec::new();
    for at in cluster.group.names() {
        streams.push((follow(&at, &token).await.expect("a stream"), "has been revoked"));
    }
    let expiring = eventually("a stream opens before its token expires", async || {
        follow("c1", &cluster.create("brief", "viewer", "800ms").await).await.ok()
    });
    streams.push((expiring.await, "has expired"));
    cluster.revoke("ann").await;
    for (mut stream, reason) in streams {
        let end = timeout(WAIT_TIMEOUT, stream.get_mut().trailers()).await.expect(reason);
        let status = end.expect_err(reason);
        assert_eq!(status.code(), Code::Unauthenticated);
        assert!(status.message().contains(reason), "{status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_login_limit_spares_valid_tokens_and_members_at_the_same_address() {
    let mut cluster = SecureGroup::start(2, ClusterTlsMode::Require).await;
    for at in ["c2", "c1"] {
        for _ in 0..20 {
            assert_eq!(cluster.login(at, &generate_token()).await, "unauthenticated");
        }
        assert_eq!(cluster.login(at, &generate_token()).await, "too_many_failed_logins");
        assert_eq!(cluster.login(at, &cluster.admin).await, "ok");
    }
    // Committing this takes Raft traffic from the limited address.
    let token = cluster.create("ann", "viewer", "").await;
    assert_eq!(cluster.login("c1", &token).await, "ok");
    // Past the limit, a refusal no longer involves the leader.
    cluster.group.kill("c1");
    assert_eq!(cluster.login("c2", &generate_token()).await, "too_many_failed_logins");
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_initial_token_stays_revoked_and_a_new_hash_restores_access() {
    let mut cluster = SecureGroup::start(1, ClusterTlsMode::Require).await;
    let successor = cluster.create("ann", "admin", "never").await;
    cluster.revoke("initial-admin").await;
    let rescue = generate_token();
    for (configured, expected) in [(&cluster.admin, "unauthenticated"), (&rescue, "ok")] {
        cluster.group.stop("c1").await;
        let admin_token_hash = Some(hash_token(configured));
        cluster.group.run(CoordinatorConfig { admin_token_hash, ..cluster.group.config("c1") });
        assert_eq!(cluster.login("c1", configured).await, expected);
        assert_eq!(cluster.login("c1", &successor).await, "ok");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transitional_modes_admit_anonymous_callers_but_check_tokens() {
    for mode in [ClusterTlsMode::Allow, ClusterTlsMode::Prefer] {
        let cluster = SecureGroup::start(1, mode).await;
        let (group, admin) = (&cluster.group, Some(cluster.admin.as_str()));
        assert_eq!(audited_as(group, "c1", None, "ann").await, "anonymous@127.0.0.1 (ann)");
        assert_anonymous_callers_cannot_change_tokens(group).await;
        assert_eq!(audited_as(group, "c1", admin, "ann").await, "token:initial-admin");
        assert_eq!(cluster.login("c1", &generate_token()).await, "unauthenticated");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn plaintext_cluster_ignores_tokens_and_audits_callers_as_anonymous() {
    let group = Group::ready(2).await;
    for (at, token, claimed, expected) in [
        ("c1", None, "", "anonymous@127.0.0.1"),
        ("c1", Some("anything"), "ann@laptop", "anonymous@127.0.0.1 (ann@laptop)"),
        ("c1", None, "token:ann", "anonymous@127.0.0.1 (token:ann)"),
        ("c2", None, "", "anonymous@127.0.0.1 via 127.0.0.1"),
    ] {
        assert_eq!(audited_as(&group, at, token, claimed).await, expected);
    }
    assert_anonymous_callers_cannot_change_tokens(&group).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_coordinator_can_report_the_address_of_a_client() {
    let cluster = SecureGroup::start(2, ClusterTlsMode::Prefer).await;
    let group = &cluster.group;
    assert_eq!(audited_as(group, "c2", None, "").await, "anonymous@127.0.0.1");
    let claiming_an_address = async |at: &str| {
        let change = SetSecretRequest { name: "s".into(), value: "v".into(), ..Default::default() };
        let mut request = Request::new(change);
        request.metadata_mut().insert("tidewire-relayed", "192.0.2.1".parse().expect("ASCII"));
        admin_client(group.channel(at)).set_secret(request).await
    };
    claiming_an_address("c2").await.expect_err("not relayed");
    claiming_an_address("c1").await.expect("set");
    let log = group.client("c2").audit_log(AuditLogRequest { object: "secret s".into() }).await;
    let entries = log.expect("the log").into_inner().entries;
    assert_eq!(entries.iter().map(|it| &it.by).collect::<Vec<_>>(), ["anonymous via 127.0.0.1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_show_failed_logins_token_expiry_fsyncs_and_the_process() {
    let mut cluster = SecureGroup::start(1, ClusterTlsMode::Require).await;
    cluster.create("ann", "viewer", "1h").await;
    let http = cluster.group.restart_with_metrics("c1").await;
    let expiry = |name| format!("tidewire_token_expiry_timestamp_seconds{{token=\"{name}\"}}");
    let expires_at = eventually("the leader's metrics", async || metric(&http, &expiry("ann")));
    let remaining = expires_at.await - UNIX_EPOCH.elapsed().expect("a time").as_secs_f64();
    assert!((3_000.0..=3_600.0).contains(&remaining), "{remaining}");
    assert_eq!(metric(&http, &expiry("initial-admin")), None);

    assert_eq!(metric(&http, "tidewire_failed_logins_total"), Some(0.0));
    // Logins over the limit count too.
    for _ in 0..25 {
        assert_ne!(cluster.login("c1", &generate_token()).await, "ok");
    }
    assert_eq!(cluster.login("c1", &cluster.admin).await, "ok");
    assert_eq!(metric(&http, "tidewire_failed_logins_total"), Some(25.0));

    let fsyncs = || metric(&http, "tidewire_raft_fsync_duration_seconds_count").expect("exported");
    let before = fsyncs();
    cluster.revoke("ann").await;
    assert!(fsyncs() > before);
    assert_eq!(metric(&http, &expiry("ann")), None);
    assert!(metric(&http, "process_cpu_seconds_total") > Some(0.0));
    let memory = metric(&http, "process_resident_memory_bytes").expect("exported");
    assert!((1e7..1e11).contains(&memory), "{memory}");
}
