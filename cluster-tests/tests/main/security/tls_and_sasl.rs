//! Tasks whose source and target require verified TLS, client certificates or SCRAM. Includes
//! failover, after which the new owner must authenticate.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use postgres::Client;
use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_cluster_tests::faults::kill_owner;
use tidewire_testbed::authority::{Authority, Identity};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::oracle::expected::keys;
use tidewire_testbed::oracle::{Format, OracleSlot, prove};
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::kafka_security::{PASSWORD, SecuredKafka, USER};
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::servers::{Postgres, PostgresOptions};
use tidewire_testbed::task::{CopyDocument, TaskDocument};
use tidewire_testbed::workload::{self, TABLES, Workload, WorkloadOptions};

const TIMEOUT: Duration = Duration::from_secs(120);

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

/// Returns the `security` value for the SASL_SSL listener.
fn sasl_security(folder: &Path, kafka: &SecuredKafka) -> String {
    let files = write_pem_files(folder, "login", &kafka.authority, None);
    format!(
        "{{protocol: sasl_ssl, mechanism: SCRAM-SHA-512, user: {USER}, password: {{value: {PASSWORD}}}, {files}}}"
    )
}

/// Returns the `security` value for the mutual TLS listener.
fn mtls_security(folder: &Path, kafka: &SecuredKafka) -> String {
    let identity = kafka.authority.client(USER).unwrap();
    let files = write_pem_files(folder, "mutual", &kafka.authority, Some(&identity));
    format!("{{protocol: ssl, {files}}}")
}

/// A task on the workload tables, with an oracle slot.
struct Task {
    name: &'static str,
    address: PostgresAddress,
    client: Client,
    oracle_slot: OracleSlot,
}

impl Task {
    fn start(
        name: &'static str,
        (server, tls): (&Postgres, &str),
        (kafka, port, security): (&SecuredKafka, u16, &str),
        cluster: &Cluster,
    ) -> Self {
        let address = server.create_database(name).unwrap();
        let mut client = address.connect().unwrap();
        workload::create_tables(&mut client).unwrap();
        let oracle_slot =
            OracleSlot::create(&mut client, &format!("truth_{name}"), &TABLES).unwrap();
        kafka.kafka.create_topic(name, 4, &[]).unwrap();
        let objects: Vec<_> = TABLES.iter().map(|table| (*table, name)).collect();
        let document = TaskDocument {
            name,
            postgres: &address,
            bootstrap: &format!("127.0.0.1:{port}"),
            objects: &objects,
            format: "dts_avro",
            partition: "by_primary_key",
        };
        let yaml = document.yaml().replace("{mode: disable}", tls);
        let yaml = yaml.replace("target:\n", &format!("target:\n  security: {security}\n"));
        let file = cluster.document(name, &yaml).unwrap();
        let apply = ["task", "apply", "-f", file.to_str().unwrap(), "--start", "--wait"];
        cluster.cli_ok(&[&apply[..], &["--timeout", "120s"]].concat()).unwrap();
        Self { name, address, client, oracle_slot }
    }

    /// Asserts that every Tidewire session uses TLS with a client certificate.
    fn assert_sessions_use_tls(&mut self) {
        let query = "SELECT count(*), count(*) FILTER (WHERE ssl AND client_dn LIKE '%postgres%') \
                     FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) \
                     WHERE application_name LIKE 'tidewire/%'";
        let row = self.client.query_one(query, &[]).unwrap();
        let (all, encrypted): (i64, i64) = (row.get(0), row.get(1));
        assert!(all > 0 && all == encrypted, "{encrypted} of {all} sessions");
    }

    fn fail_over_under_load(&mut self, cluster: &mut Cluster) {
        let load = Workload::start(&self.address, &WorkloadOptions::default()).unwrap();
        thread::sleep(Duration::from_secs(2));
        let owner = cluster.owner(self.name).unwrap();
        process::signal(owner.pid, Signal::KILL).unwrap();
        let taken_over = (0..600).any(|_| {
            thread::sleep(Duration::from_millis(100));
            cluster.owner(self.name).is_ok_and(|next| next.name != owner.name)
        });
        assert!(taken_over, "no node took over: {}", cluster.task(self.name).unwrap());
        cluster.restart(&owner.name).unwrap();
        thread::sleep(Duration::from_secs(2));
        let written = load.stop().unwrap();
        assert!(written.rows > 100, "the workload wrote too few rows: {written:?}");
    }

    fn verify(mut self, cluster: &Cluster, kafka: &SecuredKafka) {
        cluster.wait(self.name, "caught-up", TIMEOUT).unwrap();
        self.assert_sessions_use_tls();
        let changes = self.oracle_slot.take(&mut self.client).unwrap();
        let keys = keys(&mut self.client, &TABLES).unwrap();
        let records = Reader::until_end(&kafka.kafka, &[self.name]).unwrap();
        let proof = prove(&changes, &keys, Format::DtsAvro, 4, records).unwrap();
        eprintln!("{}: {} records", self.name, proof.records);
        assert!(proof.records > 100 && proof.holds(), "{proof}");
        self.oracle_slot.drop(&mut self.client).unwrap();
    }
}

#[test]
#[ignore = "long"]
fn cdc_with_tls_and_sasl_survives_failover() {
    let kafka = SecuredKafka::start().unwrap();
    let server = Postgres::start(PostgresOptions::default()).unwrap();
    let authority = Authority::new("postgres authority").unwrap();
    server.enable_tls(&authority, &authority.server(&["127.0.0.1"]).unwrap()).unwrap();
    // TLS connections need a certificate and a password. The testbed itself connects without TLS.
    server
        .set_hba_rules(&[
            "hostssl {} all 127.0.0.1/32 scram-sha-256 clientcert=verify-full",
            "hostnossl {} all 127.0.0.1/32 scram-sha-256",
        ])
        .unwrap();
    let options = ClusterOptions { coordinators: 1, nodes: 2, ..ClusterOptions::default() };
    let mut cluster = Cluster::start(options).unwrap();
    let folder = cluster.folder().to_owned();
    let identity = authority.client("postgres").unwrap();
    let tls = write_pem_files(&folder, "source", &authority, Some(&identity));
    let tls = format!("{{mode: verify-full, {tls}}}");
    let (login, mutual) = (sasl_security(&folder, &kafka), mtls_security(&folder, &kafka));
    for (name, port, security) in
        [("login", kafka.sasl_ssl, login), ("mutual", kafka.mutual, mutual)]
    {
        let task = (&kafka, port, security.as_str());
        let mut task = Task::start(name, (&server, &tls), task, &cluster);
        task.fail_over_under_load(&mut cluster);
        task.verify(&cluster, &kafka);
    }
}

/// The task is given only listeners that require authentication.
#[test]
#[ignore = "long"]
fn copy_with_tls_and_sasl_survives_failover() {
    let (source, target) = (SecuredKafka::start().unwrap(), SecuredKafka::start().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let (login, mutual) =
        (sasl_security(folder.path(), &source), mtls_security(folder.path(), &target));
    let document = CopyDocument {
        name: COPY,
        source: &format!("127.0.0.1:{}", source.sasl_ssl),
        target: &format!("127.0.0.1:{}", target.mutual),
        lines: "shards: 2",
    };
    let yaml = document.yaml_with(&format!("security: {login}"), &format!("security: {mutual}"));
    let options = ClusterOptions { coordinators: 1, nodes: 2, ..ClusterOptions::default() };
    let mut fixture = CopyFixture::between(source.kafka, target.kafka, options).unwrap();
    fixture.source.create_topic("orders", 4, &[]).unwrap();
    fixture.cluster.apply_and_start(&yaml).unwrap();
    let load = CopyLoad::start(&fixture.source, "orders", 4, 500).unwrap();
    kill_owner(&mut fixture).unwrap();
    let written = load.finish().unwrap();
    assert_eq!(fixture.prove(&["orders"], str::to_owned).unwrap(), written);
}
