//! Tasks whose source and target require verified TLS, client certificates or SCRAM. Includes
//! failover, after which the new owner must authenticate.

use std::fs;
use std::path::Path;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::authority::{Authority, Identity, write_store};
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::servers::kafka_security::{PASSWORD, SecuredKafka, USER};
use tidewire_testbed::servers::postgres::POSTGRES_VERSION;

/// Writes the PEM files and returns the YAML keys that refer to them.
fn write_pem_files(
    folder: &Path,
    name: &str,
    authority: &Authority,
    client: Option<&Identity>,
) -> String {
    let file = |key: &str, pem: &str| {
        let path = folder.join(format!("{name}-{key}.pem"));
        fs::write(&path, pem).unwrap();
        format!("{key}: {{file: {}}}", path.display())
    };
    let mut keys = vec![file("ca", &authority.pem())];
    keys.extend(client.map(|it| format!("{}, {}", file("cert", &it.cert), file("key", &it.key))));
    keys.join(", ")
}

/// Like [`write_pem_files`], with Java stores of type `kind`.
fn write_stores(folder: &Path, kind: &str, authority: &Authority, client: &Identity) -> String {
    let [trust, keys] = [("trust", None), ("keys", Some(client))].map(|(name, identity)| {
        let path = folder.join(format!("{name}.{kind}"));
        write_store(&path, kind, PASSWORD, authority, identity).unwrap();
        path.display().to_string()
    });
    let password = format!("{{value: {PASSWORD}}}");
    format!(
        "ca: {trust}, caPassword: {password}, cert: {keys}, key: {keys}, keyPassword: {password}"
    )
}

/// Returns the `source` or `target` of a task for the SASL_SSL listener.
fn with_sasl(folder: &Path, kafka: &SecuredKafka) -> String {
    let files = write_pem_files(folder, "login", &kafka.authority, None);
    let login = format!("mechanism: SCRAM-SHA-512, user: {USER}, password: {{value: {PASSWORD}}}");
    let port = kafka.sasl_ssl;
    format!("{{brokers: ['127.0.0.1:{port}'], security: {{protocol: sasl_ssl, {login}, {files}}}}}")
}

/// Returns the `source` or `target` of a task for the mutual TLS listener.
fn with_certificate(folder: &Path, kafka: &SecuredKafka) -> String {
    let identity = kafka.authority.client(USER).unwrap();
    let files = write_stores(folder, "JKS", &kafka.authority, &identity);
    format!("{{brokers: ['127.0.0.1:{}'], security: {{protocol: ssl, {files}}}}}", kafka.mutual)
}

fn check_cdc_failover(
    source_files: impl FnOnce(&Path, &Authority, &Identity) -> String,
    target: fn(&Path, &SecuredKafka) -> String,
) -> Result<()> {
    let (secured, folder) = (SecuredKafka::start()?, tempfile::tempdir()?);
    let server = dedicated_postgres(POSTGRES_VERSION, &[]);
    let authority = Authority::new("postgres authority")?;
    server.enable_tls(&authority, &authority.server(&["127.0.0.1"])?)?;
    // TLS connections need a certificate and a password. The testbed itself connects without TLS.
    server.set_hba_rules(&[
        "hostssl {} all 127.0.0.1/32 scram-sha-256 clientcert=verify-full",
        "hostnossl {} all 127.0.0.1/32 scram-sha-256",
    ])?;
    let identity = authority.client("postgres")?;
    let files = source_files(folder.path(), &authority, &identity);
    let target = target(folder.path(), &secured);
    let kafka = Broker::from(secured.kafka);

    let keys = format!("source.tls: {{mode: verify-full, {files}}}\ntarget: {target}");
    let builder = CdcTask::named("tls").workload().server(&server).kafka(&kafka).with(&keys);
    let mut task = builder.cluster(TestCluster::start(1, 2)).start();
    assert!(task.prove_under_load(faults::kill_owner)?.records > 100);
    let sessions_have_certificates = task.texts(
        "SELECT DISTINCT (ssl AND client_dn LIKE '%postgres%')::text
             FROM pg_stat_ssl JOIN pg_stat_activity USING (pid)
             WHERE application_name LIKE 'tidewire/%'",
    );
    assert_eq!(sessions_have_certificates, ["true"]);
    Ok(())
}

#[test(
    main_path,
    guarantee = "Tasks use verified TLS, client certificates and SCRAM, also after a failover"
)]
fn cdc_with_tls_and_sasl_survives_failover() -> Result<()> {
    check_cdc_failover(
        |folder, authority, client| write_pem_files(folder, "source", authority, Some(client)),
        with_sasl,
    )
}

#[test]
fn cdc_with_java_key_stores_survives_failover() -> Result<()> {
    check_cdc_failover(
        |folder, authority, client| write_stores(folder, "PKCS12", authority, client),
        with_certificate,
    )
}

/// The task is given only listeners that require authentication.
#[test]
fn copy_with_tls_and_sasl_survives_failover() -> Result<()> {
    let (source, target) = (SecuredKafka::start()?, SecuredKafka::start()?);
    let folder = tempfile::tempdir()?;
    let (login, mutual) =
        (with_sasl(folder.path(), &source), with_certificate(folder.path(), &target));
    let mut task =
        CopyTask::between(source.kafka.into(), target.kafka.into(), TestCluster::start(1, 2));
    task.source.create_topic("orders", 4, &[])?;
    task.start(&format!("shards: 2\nsource: {login}\ntarget: {mutual}"));
    let load = CopyLoad::start(&task.source, "orders", 4, 200)?;
    task.wait_for_more_records()?;
    faults::kill_owner(&mut task)?;
    task.wait_for_more_records()?;
    let written = load.finish()?;
    assert_eq!(task.prove(&["orders"]), written);
    Ok(())
}
