//! Tests for authentication methods and TLS modes on SQL and replication connections.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tidewire_postgres::SourceConnector;
use tidewire_shared::documents::spec::{PostgresSource, TlsMode};
use tidewire_shared::{Fault, FaultKind, SecretRef};
use tidewire_testbed::authority::{Authority, Identity};
use tidewire_testbed::postgres_proxy::Simulation;
use tidewire_testbed::request_faults::Injector;
use tidewire_testbed::servers::postgres::Postgres;

use crate::streaming::until;
use crate::support::{VERSIONS, server, spec, sql, text};

async fn log_in(spec: &PostgresSource) -> Result<(), Fault> {
    let source = SourceConnector::new(spec, "t")?;
    source.connect().await?;
    source.replicate().await?.server().await.map(drop)
}

fn require_auth(server: &Postgres, method: &str) {
    admit(server, &[&format!("host {{}} all 127.0.0.1/32 {method}")]);
}

fn admit(server: &Postgres, lines: &[&str]) {
    // The testbed's blocking client starts its own runtime.
    tokio::task::block_in_place(|| server.set_hba_rules(lines)).expect("pg_hba.conf");
}

/// Enables TLS with a certificate for `127.0.0.1` and trusts client certificates from `authority`.
fn encrypt(server: &Postgres, authority: &Authority, identity: &Identity) {
    tokio::task::block_in_place(|| server.enable_tls(authority, identity)).expect("TLS");
}

fn test_certificates() -> (Authority, Identity) {
    let authority = Authority::new("postgres authority").expect("authority");
    let identity = authority.server(&["127.0.0.1"]).expect("server");
    (authority, identity)
}

fn in_file(folder: &Path, name: &str, pem: &str) -> SecretRef {
    let path = folder.join(name);
    fs::write(&path, pem).expect("file");
    SecretRef::File(path.to_str().expect("path").to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_password_method_works() {
    let server = server(VERSIONS[2], &[]);
    for method in ["scram-sha-256", "password", "trust"] {
        require_auth(&server, method);
        log_in(&spec(&server)).await.expect(method);
    }
    sql(&server, "SET password_encryption = md5; ALTER ROLE postgres PASSWORD 'tidewire'").await;
    require_auth(&server, "md5");
    log_in(&spec(&server)).await.expect("md5");
    require_auth(&server, "reject");
    let fault = log_in(&spec(&server)).await.expect_err("rejected");
    assert_eq!(fault.kind, FaultKind::SourceLogin, "{fault}");
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_modes_are_enforced() {
    for version in [VERSIONS[0], VERSIONS[2]] {
        let server = server(version, &[]);
        let folder = tempfile::tempdir().expect("folder");
        let mut spec = spec(&server);
        spec.tls.mode = TlsMode::Prefer;
        log_in(&spec).await.expect("prefer allows plaintext");
        spec.tls.mode = TlsMode::Require;
        let fault = log_in(&spec).await.expect_err("no TLS there");
        assert_eq!(fault.kind, FaultKind::Configuration, "{fault}");

        let (authority, identity) = test_certificates();
        encrypt(&server, &authority, &identity);
        log_in(&spec).await.expect("require checks nothing");
        let ca = in_file(folder.path(), "ca.pem", &authority.pem());
        let untrusted = Authority::new("somebody else").expect("authority");
        let other = in_file(folder.path(), "other.pem", &untrusted.pem());
        let by_name = vec![format!("localhost:{}", server.address().port)];
        for (mode, hosts, ca, succeeds) in [
            (TlsMode::VerifyFull, &spec.hosts, Some(&ca), true),
            (TlsMode::VerifyFull, &by_name, Some(&ca), false),
            (TlsMode::VerifyCa, &by_name, Some(&ca), true),
            (TlsMode::VerifyCa, &spec.hosts, None, false),
            (TlsMode::Require, &by_name, Some(&ca), true),
            (TlsMode::Require, &by_name, Some(&other), false),
        ] {
            let mut spec = spec.clone();
            spec.tls.mode = mode;
            spec.hosts = hosts.clone();
            spec.tls.ca = ca.cloned();
            match log_in(&spec).await {
                Ok(()) => assert!(succeeds, "{mode:?} {hosts:?}"),
                Err(fault) => {
                    assert!(!succeeds, "{mode:?}: {fault}");
                    assert_eq!(fault.kind, FaultKind::Configuration, "{fault}");
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn disable_uses_plaintext_and_prefer_uses_tls() {
    let server = server(VERSIONS[1], &[]);
    let (authority, identity) = test_certificates();
    encrypt(&server, &authority, &identity);
    let ssl_query = "SELECT string_agg(s.ssl::text, ' ') FROM pg_stat_ssl s JOIN pg_stat_activity a \
                USING (pid) WHERE a.application_name = 'look'";
    for (mode, encrypted) in [
        (TlsMode::Disable, "false false"),
        (TlsMode::Prefer, "true true"),
        (TlsMode::Require, "true true"),
    ] {
        let mut spec = spec(&server);
        spec.tls.mode = mode;
        let source = SourceConnector::new(&spec, "look").expect("source");
        let (sql, stream) = (source.connect().await, source.replicate().await);
        assert_eq!(text(&server, ssl_query).await, encrypted, "{mode:?}");
        drop((sql.expect("SQL"), stream.expect("replication")));
        let gone = "SELECT count(*)::text FROM pg_stat_activity WHERE application_name = 'look'";
        while text(&server, gone).await != "0" {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn streaming_and_feedback_work_over_tls() {
    let server = server(VERSIONS[2], &[]);
    let (authority, identity) = test_certificates();
    encrypt(&server, &authority, &identity);
    sql(&server, "CREATE TABLE t (id int, v text); CREATE PUBLICATION p FOR TABLE t").await;
    sql(&server, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')").await;
    let mut spec = spec(&server);
    spec.tls.mode = TlsMode::Require;
    let client =
        SourceConnector::new(&spec, "t").expect("source").replicate().await.expect("replication");
    let start = tidewire_shared::Lsn::ZERO;
    let (mut reader, feedback) = client.start("s", start, &["p"]).await.expect("stream");
    let rows = "INSERT INTO t SELECT i, repeat('x', 200) FROM generate_series(1, 20000) i;
        INSERT INTO t VALUES (0, repeat('y', 3000000))";
    sql(&server, rows).await;
    let (messages, end) = crate::support::read_commits(&mut reader, 1).await;
    assert_eq!(messages.iter().filter(|m| m[0] == b'I').count(), 20_001);
    feedback.report(end);
    let query = "SELECT confirmed_flush_lsn::text FROM pg_replication_slots";
    let confirmed = async || text(&server, query).await == end.to_string();
    assert!(until(Duration::from_secs(30), confirmed).await, "{end} was not confirmed");
}

fn assert_rejected(result: Result<(), Fault>, kind: FaultKind, what: &str, remedy: &str) {
    let fault = result.expect_err(what);
    assert_eq!(fault.kind, kind, "{fault:?}");
    assert!(fault.message.contains(what), "{fault:?}");
    assert!(fault.remedy.text().contains(remedy), "{fault:?}");
    assert!(fault.object.contains("127.0.0.1") || fault.object.contains("localhost"), "{fault:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_login_works_and_errors_name_the_cause() {
    let server = server(VERSIONS[2], &[]);
    let (authority, identity) = test_certificates();
    encrypt(&server, &authority, &identity);
    let untrusted = Authority::new("somebody else").expect("authority");
    let pem = |text: String| Some(SecretRef::Value(text));
    let mut full = spec(&server);
    full.tls.mode = TlsMode::VerifyFull;
    full.tls.ca = pem(authority.pem());
    let with = |client: Identity| {
        let mut spec = full.clone();
        spec.password = None;
        (spec.tls.cert, spec.tls.key) = (pem(client.cert), pem(client.key));
        spec
    };
    let (configuration, denied) = (FaultKind::Configuration, FaultKind::SourceLogin);

    let mut wrong = full.clone();
    wrong.tls.ca = pem(untrusted.pem());
    assert_rejected(log_in(&wrong).await, configuration, "authority is not trusted", "tls.ca");
    wrong = full.clone();
    wrong.hosts = vec![format!("localhost:{}", server.address().port)];
    assert_rejected(log_in(&wrong).await, configuration, "another host", "use the host name");
    let unknown = with(untrusted.client("postgres").expect("client"));
    assert_rejected(log_in(&unknown).await, denied, "client certificate", "tls.cert");

    // The testbed keeps using plaintext sessions; the sessions under test use TLS.
    admit(&server, &["hostssl {} all all cert", "hostnossl {} all all scram-sha-256"]);
    log_in(&with(authority.client("postgres").expect("client"))).await.expect("by certificate");
    assert_rejected(log_in(&full).await, denied, "certificate", "tls.cert");
    let other = with(authority.client("somebody").expect("client"));
    assert_rejected(log_in(&other).await, denied, "SQLSTATE 28000", "tls.cert");

    let mut prefer = spec(&server);
    prefer.tls.mode = TlsMode::Prefer;
    log_in(&prefer).await.expect("prefer falls back to plaintext if the TLS login is rejected");

    let stale = authority.expired_server(&["127.0.0.1"]).expect("server");
    encrypt(&server, &authority, &stale);
    assert_rejected(log_in(&full).await, configuration, "has expired", "renew");
}

#[tokio::test(flavor = "multi_thread")]
async fn x509_v1_works_without_chain_verification() {
    let server = server(VERSIONS[2], &[]);
    let (authority, identity) = test_certificates();
    let identity = authority.reissue_as_v1(identity).expect("version 1");
    encrypt(&server, &authority, &identity);
    let mut spec = spec(&server);
    spec.tls.mode = TlsMode::Prefer;
    log_in(&spec).await.expect("prefer does not verify the server");

    let pem = |text: String| Some(SecretRef::Value(text));
    (spec.tls.mode, spec.tls.ca) = (TlsMode::VerifyCa, pem(authority.pem()));
    assert_rejected(
        log_in(&spec).await,
        FaultKind::Configuration,
        "version 1",
        "that certificate itself",
    );
    spec.tls.ca = pem(identity.cert);
    log_in(&spec).await.expect("the remedy");

    admit(&server, &["hostssl {} all all cert", "hostnossl {} all all scram-sha-256"]);
    let client = authority.client("postgres").and_then(|it| authority.reissue_as_v1(it));
    let client = client.expect("version 1");
    (spec.password, spec.tls.cert, spec.tls.key) = (None, pem(client.cert), pem(client.key));
    log_in(&spec).await.expect("by certificate");
}

#[tokio::test(flavor = "multi_thread")]
async fn line_for_the_database_also_admits_logical_replication() {
    let server = server(VERSIONS[0], &[]);
    admit(&server, &[&format!("host {} all 127.0.0.1/32 trust", spec(&server).database)]);
    log_in(&spec(&server)).await.expect("admitted");
}

#[tokio::test(flavor = "multi_thread")]
async fn pooler_that_ignores_startup_options_is_refused_before_anything_is_set() {
    let server = server(VERSIONS[2], &[]);
    let statements = Injector::default();
    let pooler = Simulation {
        replacements: &[("\0options\0", "\0pooler.ignored\0")],
        ..Simulation::default()
    };
    let pooler = pooler.with_injector(server.address(), statements.clone()).expect("proxy");
    let spec =
        PostgresSource { hosts: vec![format!("127.0.0.1:{}", pooler.port)], ..spec(&server) };
    let source = SourceConnector::new(&spec, "t").expect("source");

    statements.begin(None);
    for result in [source.connect().await.map(drop), source.replicate().await.map(drop)] {
        let fault = result.expect_err("refused");
        assert!(
            fault.message.contains("pooler") && fault.message.contains("row_security"),
            "{fault}"
        );
    }
    let sent = format!("{:?}", statements.end().requests);
    assert!(sent.contains("current_setting") && !sent.contains("set_config"), "{sent}");
}
