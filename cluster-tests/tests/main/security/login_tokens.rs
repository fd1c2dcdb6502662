//! Logins with OAuth and AWS tokens. The identity provider and STS are mocks, and all keys are made
//! up.

use std::io::{Read, Write};
use std::sync::mpsc;
use std::{fs, thread};

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::free_listener;
use tidewire_testbed::servers::identity_provider::{
    Answer, CLIENT_SECRET, IdentityProvider, ROLE, ROLE_KEY_ID,
};

const LIFETIME: Duration = Duration::from_secs(15);
const HOUR: Duration = Duration::from_secs(3_600);

fn with_oauth(port: u16, oauth: &str) -> String {
    format!(
        "{{brokers: ['127.0.0.1:{port}'], security: {{protocol: sasl_plaintext, mechanism: OAUTHBEARER, oauth: {oauth}}}}}"
    )
}

/// Starts a cluster that logs as much as it can, so that a leak would show.
fn verbose_cluster(nodes: usize, mut env: Vec<(String, String)>) -> Result<TestCluster> {
    env.push((
        "TIDEWIRE_LOG".to_owned(),
        "trace,openraft=off,h2=off,hyper_util=off,tower=off,tonic=off".to_owned(),
    ));
    TestCluster::with(ClusterOptions { env, ..ClusterOptions::of(1, nodes) })
}

/// Kills the owner, waits for four refreshes, and lets the last token expire during an outage.
fn faults(task: &mut impl FaultTarget, provider: &IdentityProvider) -> Result<()> {
    faults::kill_owner(task)?;
    task.wait_healthy();
    let (issued, epochs) = (provider.state().issued.len(), epochs(task));
    until("four refreshes", || provider.state().issued.len() >= issued + 4);
    task.wait_for_more_records()?;
    assert_eq!(self::epochs(task), epochs, "a refresh has restarted the task");

    provider.state().answer = Answer::Unavailable;
    task.wait_for(|it| {
        it["health"] == "degraded"
            && it.to_string().contains(&format!("token endpoint {}", provider.url))
    });
    provider.state().answer = Answer::Jwt;
    task.wait_for_more_records()
}

fn epochs(task: &impl Task) -> Vec<Value> {
    let epochs = Vec::from_iter(items(&task.status()["shards"]).map(|it| it["epoch"].clone()));
    assert!(epochs.iter().all(Value::is_number) && !epochs.is_empty(), "{}", task.status());
    epochs
}

fn assert_nothing_leaked(task: &impl Task, provider: &IdentityProvider) -> Result<()> {
    let replies = format!("{} {}", task.status(), task.run("logs"));
    for secret in provider.state().issued.iter().map(String::as_str).chain([CLIENT_SECRET]) {
        assert_eq!((task.cluster().logged(secret)?, replies.contains(secret)), (0, false));
    }
    Ok(())
}

#[test(
    guarantee = "Delivery is exact across OAuth refreshes and an outage of the endpoint, and no \
                 token is logged"
)]
fn cdc_is_exact_across_refreshes_and_an_outage() -> Result<()> {
    let (provider, folder) = (IdentityProvider::start(LIFETIME)?, tempfile::tempdir()?);
    let (options, port) = provider.broker(folder.path())?;
    let target = format!("target: {}", with_oauth(port, &provider.oauth()));
    let builder = CdcTask::named("oauth").workload().kafka(&Broker::start(options)).with(&target);
    let mut task = builder.cluster(verbose_cluster(2, Vec::new())?).start();
    assert!(task.prove_under_load(|task| faults(task, &provider))?.records > 100);
    assert_nothing_leaked(&task, &provider)?;

    let document =
        |oauth: &str| task.document.clone().with(&format!("target: {}", with_oauth(port, oauth)));
    let wrong = document(&provider.oauth().replace(CLIENT_SECRET, "wrong"));
    task.cluster.assert_precheck_fails(
        wrong,
        "target_auth",
        &[&provider.url, "invalid_client", "oauth.clientSecret"],
    );
    let foreign = document(&IdentityProvider::start(HOUR)?.oauth());
    task.cluster.assert_precheck_fails(foreign, "target_auth", &["invalid_token"]);
    Ok(())
}

/// The source's tokens come from a file, and the target's from the endpoint.
#[test]
fn copy_is_exact_across_refreshes_and_an_outage() -> Result<()> {
    let (provider, folder) = (IdentityProvider::start(LIFETIME)?, tempfile::tempdir()?);
    let [(source, source_port), (target, target_port)] =
        [provider.broker(folder.path())?, provider.broker(folder.path())?];
    let (file, draft, signer) =
        (folder.path().join("token"), folder.path().join("draft"), provider.clone());
    let source_login = with_oauth(
        source_port,
        &format!("{{token: {{file: {}}}, extensions: {{logicalCluster: lkc-1}}}}", file.display()),
    );
    // It ends with the directory.
    thread::spawn(move || -> Result<()> {
        loop {
            fs::write(&draft, signer.jwt()?)?;
            fs::rename(&draft, &file)?;
            thread::sleep(LIFETIME / 5);
        }
    });
    let mut task =
        CopyTask::between(Broker::start(source), Broker::start(target), TestCluster::start(1, 2));
    let lines = format!(
        "shards: 1\nsource: {source_login}\ntarget: {}",
        with_oauth(target_port, &provider.oauth())
    );
    task.prove_under_load(&lines, |task| faults(task, &provider))?;
    assert_nothing_leaked(&task, &provider)
}

#[test(guarantee = "A PostgreSQL task reconnects with a new token")]
fn postgres_task_reconnects_with_a_new_token() -> Result<()> {
    let provider = IdentityProvider::start(HOUR)?;
    provider.state().answer = Answer::Opaque("first-token".to_owned());
    let schema = format!("CREATE ROLE entra SUPERUSER LOGIN PASSWORD 'first-token'; {TABLE}");
    let login = format!("source.user: entra\nsource.password: {{oauth: {}}}", provider.oauth());
    let mut task = CdcTask::named("entra").schema(&schema).with(&login).start();
    task.insert(1..=10);
    assert_eq!(task.verify_inserts(), 10);

    provider.state().answer = Answer::Opaque("second-token".to_owned());
    task.sql("ALTER ROLE entra PASSWORD 'second-token'");
    task.kill_walsender();
    task.insert(11..=20);
    assert_eq!(task.verify_inserts(), 20);
    assert_eq!(provider.state().issued, ["first-token", "second-token"]);
    Ok(())
}

/// Starts a server that asks each client for its password, as Amazon RDS does, and then
/// disconnects.
fn password_collector() -> Result<(u16, mpsc::Receiver<String>)> {
    let (listener, (sender, passwords)) = (free_listener()?, mpsc::sync_channel(100));
    let port = listener.local_addr()?.port();
    thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let mut login = || -> Result<()> {
                let mut buffer = [0; 4_096];
                ensure!(socket.read(&mut buffer)? > 0);
                socket.write_all(b"R\0\0\0\x08\0\0\0\x03")?;
                let length = socket.read(&mut buffer)?;
                Ok(sender.send(
                    String::from_utf8_lossy(buffer.get(5..length).unwrap_or_default()).into_owned(),
                )?)
            };
            drop(login());
        }
    });
    Ok((port, passwords))
}

#[test(guarantee = "A node's AWS identity is used only if allowed")]
fn aws_tokens_are_signed_for_each_connection_with_an_allowed_identity() -> Result<()> {
    let (sts, (port, passwords)) = (IdentityProvider::start(HOUR)?, password_collector()?);
    let env = [("AWS_ENDPOINT_URL_STS", sts.url.as_str()), ("AWS_EC2_METADATA_DISABLED", "true")];
    let cluster =
        verbose_cluster(1, env.map(|(name, value)| (name.to_owned(), value.to_owned())).into())?;
    let key = "accessKeyId: {value: MADEUPKEY}, secretAccessKey: {value: swordfish-key}";
    let test = |keys: &str| {
        let lines = format!(
            "hosts: ['127.0.0.1:{port}']\ndatabase: shop\nuser: app\ntls: {{mode: disable}}\npassword: {{awsIam: {{region: eu-west-1{keys}}}}}"
        );
        let file = cluster.file(Document::new("postgres_connection", "rds").with(&lines));
        format!("{:?}", cluster.output(&format!("connection test -f {file}")))
    };
    let password = || {
        test(&format!(", {key}, role: '{ROLE}'"));
        passwords.try_iter().last().unwrap()
    };
    let first = password();
    assert_mentions(
        &first,
        &[
            &format!("127.0.0.1:{port}/?Action=connect&DBUser=app&"),
            ROLE_KEY_ID,
            "eu-west-1%2Frds-db",
        ],
    );
    until("another token", || password() != first);
    assert_eq!(sts.state().requests.len(), 1);

    let denied = test(&format!(", {key}, role: 'arn:aws:iam::1:role/other'"));
    assert_mentions(&denied, &["AWS STS in eu-west-1", "AccessDenied", "trust policy"]);
    assert_mentions(&test(""), &["is not allowed", "allowCloudIdentity"]);
    cluster.poll("audit", |it| {
        it.to_string().contains("test with the node's AWS identity: 127.0.0.1")
    })?;
    assert_eq!((cluster.logged("swordfish")?, denied.contains("swordfish")), (0, false));
    Ok(())
}
