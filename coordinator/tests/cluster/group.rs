//! In-process test coordinators. Each has its own runtime so that it can be killed like a process.
//!
//! A busy machine can stall any member, so by default no timeout deposes a leader or drops a node:
//! c1 leads until the test transfers the leadership or calls [`Group::elect`]. A test of the
//! timeouts opts in with [`electing`], and must then expect a new leader at any moment.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;
use tidewire_coordinator::{CoordinatorConfig, TimingConfig};
use tidewire_proto::admin::v1::admin_service_client::AdminServiceClient;
use tidewire_proto::admin::v1::{
    ApplyTaskRequest, ApplyTaskResponse, ClusterStatusRequest, ClusterStatusResponse,
    GetTaskRequest, Task, TaskRequest,
};
use tidewire_proto::peer::v1::EndTermRequest;
use tidewire_proto::peer::v1::peer_service_client::PeerServiceClient;
use tidewire_proto::raft::v1::IdentifyRequest;
use tidewire_proto::raft::v1::member_service_client::MemberServiceClient;
use tidewire_proto::task::v1 as task_pb;
use tidewire_proto::transport::MESSAGE_BYTES_MAX;
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::{Fault, Period, TaskSpec};
use tidewire_testbed::servers::free_port;
use tidewire_tls::issue::{CertificateAuthority, MEMBER_VALIDITY};
use tidewire_tls::{CertificateRole, ClusterTlsMode, Dialer, PeerIdentity, TlsConfig};
use tokio::sync::oneshot;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

/// Timeout for any single wait in a test.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a firing alert's condition must be false before the alert resolves.
pub(crate) const ALERT_CLEAR: Period = Period(500);

/// A running coordinator.
struct Running {
    runtime: tokio::runtime::Runtime,
    stop: oneshot::Sender<()>,
    ended: tokio::task::JoinHandle<Result<(), Fault>>,
}

/// A group of coordinators with their directories.
pub(crate) struct Group {
    directory: TempDir,
    addresses: BTreeMap<String, String>,
    running: BTreeMap<String, Running>,
    /// The CA of a secure group.
    authority: Option<CertificateAuthority>,
    configure: Box<dyn Fn(&mut CoordinatorConfig) + Send + Sync>,
    token: Bearer,
}

pub(crate) type Admin = AdminServiceClient<InterceptedService<Channel, Bearer>>;

/// Adds an API token, if there is one, to every request.
#[derive(Clone, Default)]
pub(crate) struct Bearer(Option<AsciiMetadataValue>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

/// Returns a free loopback address below the ephemeral port range, so that an outgoing connection
/// cannot take the port while its coordinator is down.
pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port().expect("a port"))
}

fn test_timing() -> TimingConfig {
    let never = Period::from_mins(10);
    TimingConfig {
        raft_heartbeat: Period(150),
        election_min: never,
        election_max: Period(never.0 + 1),
        quorum: never,
        propose_timeout: Period::from_secs(30),
        // A node gets no work after three missed intervals. Fake nodes send far more often.
        heartbeat: Period::from_secs(4),
        gone_after_silence: never,
        alert_clear: ALERT_CLEAR,
        ..TimingConfig::default()
    }
}

/// Makes a member notice a lost leader or quorum within about a second, and campaign.
pub(crate) fn electing(config: &mut CoordinatorConfig) {
    let timing = &mut config.timing;
    (timing.election_min, timing.election_max) = (Period(600), Period(1_000));
    (timing.quorum, timing.propose_timeout) = (Period(2_000), Period(5_000));
}

impl Group {
    /// Starts coordinators c1 to cN concurrently, and waits until c1 leads them.
    pub(crate) async fn ready(size: usize) -> Self {
        let group = Self::start_with(size, |_| ());
        assert_eq!(group.settled(size).await, "c1");
        group
    }

    /// Starts a plaintext group. `configure` adjusts the configuration of every member.
    pub(crate) fn start_with(
        size: usize,
        configure: impl Fn(&mut CoordinatorConfig) + Send + Sync + 'static,
    ) -> Self {
        Self::launch(size, None, Box::new(configure))
    }

    /// Starts a group that requires TLS. `configure` adjusts the configuration of every member.
    pub(crate) fn start_secure(
        size: usize,
        configure: impl Fn(&mut CoordinatorConfig) + Send + Sync + 'static,
    ) -> Self {
        Self::launch(
            size,
            Some(CertificateAuthority::generate().expect("a CA")),
            Box::new(configure),
        )
    }

    fn launch(
        size: usize,
        authority: Option<CertificateAuthority>,
        configure: Box<dyn Fn(&mut CoordinatorConfig) + Send + Sync>,
    ) -> Self {
        let log = tracing_subscriber::EnvFilter::from_default_env();
        drop(tracing_subscriber::fmt().with_env_filter(log).with_test_writer().try_init());
        let names = (1..=size).map(|number| format!("c{number}"));
        let addresses = names.map(|name| (name, free_address())).collect();
        let directory = TempDir::new().expect("directory");
        let (running, token) = Default::default();
        let mut group = Self { directory, addresses, running, authority, configure, token };
        if let Some(authority) = &group.authority {
            std::fs::write(group.directory("ca.crt"), authority.cert_pem()).expect("writes");
            std::fs::write(group.directory("ca.key"), authority.key_pem()).expect("writes");
        }
        for name in group.names() {
            group.start_one(&name);
        }
        group
    }

    /// The names of all members, running or not.
    pub(crate) fn names(&self) -> Vec<String> {
        self.addresses.keys().cloned().collect()
    }

    /// Returns the configuration of an initial member.
    pub(crate) fn config(&self, name: &str) -> CoordinatorConfig {
        let listen = &self.addresses[name];
        self.complete(
            name,
            json!({"listen": listen, "bootstrapWait": "0s", "peers": self.addresses}),
        )
    }

    /// Returns the configuration of a new member that joins through `at`.
    pub(crate) fn join_config(&self, name: &str, at: &str) -> CoordinatorConfig {
        self.complete(name, json!({"listen": free_address(), "join": [self.addresses[at]]}))
    }

    /// Adds the settings that all members have, and the defaults.
    fn complete(&self, name: &str, mut keys: Value) -> CoordinatorConfig {
        keys["name"] = json!(name);
        keys["dataDir"] = json!(self.directory(name));
        keys["secretKeyFile"] = json!(self.secret_key());
        let mut config: CoordinatorConfig = serde_json::from_value(keys).expect("a configuration");
        config.timing = test_timing();
        config.tls = self.authority.as_ref().map(|_| self.tls(CertificateRole::Coordinator, name));
        (self.configure)(&mut config);
        config
    }

    /// Returns a member's certificate files, which are issued on first use.
    pub(crate) fn tls(&self, role: CertificateRole, name: &str) -> TlsConfig {
        let [cert, key] = ["crt", "key"].map(|it| self.directory(&format!("{role}-{name}.{it}")));
        if !cert.exists() {
            let authority = self.authority.as_ref().expect("a secure group");
            let (identity, hosts) = (PeerIdentity::new(role, name), ["127.0.0.1".to_owned()]);
            let issued = authority.issue(&identity, &hosts, MEMBER_VALIDITY).expect("issues");
            std::fs::write(&cert, &issued.cert).expect("writes");
            std::fs::write(&key, &issued.key).expect("writes");
        }
        TlsConfig { ca: self.directory("ca.crt"), cert, key, mode: ClusterTlsMode::Require }
    }

    /// Returns a dialer that presents a member's certificate.
    pub(crate) fn member_dialer(&self, role: CertificateRole, name: &str) -> Dialer {
        let dialer = Dialer::for_member(Some(&self.tls(role, name)), role, name);
        dialer.expect("valid files").with_timeouts(WAIT_TIMEOUT, WAIT_TIMEOUT)
    }

    /// Returns a dialer without a certificate. It uses TLS if the group is secure.
    pub(crate) fn client_dialer(&self) -> Dialer {
        let dialer = match self.authority {
            Some(_) => Dialer::client(&self.directory("ca.crt"), None).expect("a valid CA"),
            None => Dialer::plaintext(),
        };
        dialer.with_timeouts(WAIT_TIMEOUT, WAIT_TIMEOUT)
    }

    /// Returns a channel to one member, without a certificate or token.
    pub(crate) fn channel(&self, name: &str) -> Channel {
        self.client_dialer().channel(&self.addresses[name]).expect("address")
    }

    /// Sets the API token that [`Group::client`] sends.
    pub(crate) fn set_token(&mut self, token: &str) {
        self.token = Bearer(Some(format!("Bearer {token}").parse().expect("ASCII")));
    }

    /// Returns the key file that all members share.
    fn secret_key(&self) -> PathBuf {
        let path = self.directory("secret.key");
        tidewire_coordinator::create_key_file(&path).expect("a key");
        path
    }

    /// Returns a member's data directory.
    pub(crate) fn directory(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts or restarts an initial member.
    pub(crate) fn start_one(&mut self, name: &str) {
        let config = self.config(name);
        self.run(config);
    }

    /// Restarts an initial member with short timeouts.
    pub(crate) fn start_electing(&mut self, name: &str) {
        let mut config = self.config(name);
        electing(&mut config);
        self.run(config);
    }

    /// Starts a coordinator.
    pub(crate) fn run(&mut self, config: CoordinatorConfig) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("runtime");
        let (stop, stopped) = oneshot::channel::<()>();
        self.addresses.insert(config.name.clone(), config.listen.clone());
        let name = config.name.clone();
        let ended = runtime.spawn(tidewire_coordinator::run(config, async {
            drop(stopped.await);
        }));
        self.running.insert(name, Running { runtime, stop, ended });
    }

    /// Restarts an initial member with an HTTP listener, and returns the listener's address.
    pub(crate) async fn restart_with_metrics(&mut self, name: &str) -> String {
        let address = free_address();
        self.stop(name).await;
        self.run(CoordinatorConfig { http_listen: Some(address.clone()), ..self.config(name) });
        self.settled(self.running.len()).await;
        address
    }

    /// Stops a coordinator gracefully, like SIGTERM.
    pub(crate) async fn stop(&mut self, name: &str) {
        let Running { runtime, stop, ended } = self.running.remove(name).expect("running");
        stop.send(()).expect("running");
        ended.await.expect("no panic").expect("no fault");
        runtime.shutdown_background();
    }

    /// Stops a coordinator abruptly, skipping its shutdown sequence.
    pub(crate) fn kill(&mut self, name: &str) {
        let Running { runtime, .. } = self.running.remove(name).expect("running");
        // Wait until the port and files are released, as they would be after a real kill.
        let gone = std::thread::spawn(move || runtime.shutdown_timeout(WAIT_TIMEOUT));
        gone.join().expect("no panic");
    }

    /// Waits for a coordinator to fail and returns its error.
    pub(crate) async fn fault(&mut self, name: &str) -> Fault {
        let Running { runtime, ended, stop } = self.running.remove(name).expect("running");
        let ended =
            tokio::time::timeout(WAIT_TIMEOUT, ended).await.expect("ends").expect("no panic");
        runtime.shutdown_background();
        drop(stop);
        ended.expect_err("a fault")
    }

    /// `host:port` of a member.
    pub(crate) fn address(&self, name: &str) -> String {
        self.addresses[name].clone()
    }

    /// Returns the addresses of the running members.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.running.keys().map(|name| self.addresses[name].clone()).collect()
    }

    /// A client of one member.
    pub(crate) fn client(&self, name: &str) -> Admin {
        AdminServiceClient::with_interceptor(self.channel(name), self.token.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Fetches the cluster status through a member.
    pub(crate) async fn status(&self, name: &str) -> Result<ClusterStatusResponse, Status> {
        let response = self.client(name).cluster_status(ClusterStatusRequest {}).await;
        Ok(response?.into_inner())
    }

    /// Waits for a leader and `size` healthy voters, and returns the leader's name.
    pub(crate) async fn settled(&self, size: usize) -> String {
        let names: Vec<String> = self.running.keys().cloned().collect();
        eventually("the group settles", async || {
            let mut leader = None;
            for name in &names {
                let status = self.status(name).await;
                let status = status.inspect_err(|it| eprintln!("{name}: {}", it.message())).ok()?;
                eprintln!("{name}: {:?}", status.members);
                let voters = status.members.iter().filter(|m| m.healthy && m.role != "learner");
                if voters.count() < size || status.leader.is_empty() {
                    return None;
                }
                leader = Some(status.leader);
            }
            leader
        })
        .await
    }

    /// Holds the election that the running members would start after their timeout, and returns the
    /// winner. They campaign in turn, because a member that lacks an entry cannot win.
    pub(crate) async fn elect(&self) -> String {
        static TERM: AtomicU64 = AtomicU64::new(100);
        for candidate in self.running.keys().cycle().take(20) {
            let term = TERM.fetch_add(100, Ordering::Relaxed);
            for voter in self.running.keys().filter(|it| *it != candidate) {
                self.end_term(voter, term, false).await;
            }
            self.end_term(candidate, term, true).await;
            let elected = self.settled(self.running.len());
            if let Ok(leader) = tokio::time::timeout(WAIT_TIMEOUT / 20, elected).await {
                return leader;
            }
        }
        panic!("no member won an election");
    }

    async fn end_term(&self, voter: &str, term: u64, campaign: bool) {
        eventually("the voter ends its term", async || {
            let dialer = match self.authority {
                Some(_) => self.member_dialer(CertificateRole::Coordinator, voter),
                None => self.client_dialer(),
            };
            let channel = dialer.channel(&self.addresses[voter]).expect("address");
            let mut member = MemberServiceClient::new(channel.clone());
            let member_id = member.identify(IdentifyRequest {}).await.ok()?.get_ref().member_id;
            let request = EndTermRequest { member_id, term, campaign };
            PeerServiceClient::new(channel).end_term(request).await.ok()
        })
        .await;
    }

    /// Creates a task through a member.
    pub(crate) async fn apply(
        &self,
        at: &str,
        request_id: &str,
        name: &str,
    ) -> Result<ApplyTaskResponse, Status> {
        let request = ApplyTaskRequest {
            request_id: request_id.to_owned(),
            spec: Some(spec(name)),
            waive: None,
        };
        Ok(self.client(at).apply_task(request).await?.into_inner())
    }

    /// Starts a task through a member.
    pub(crate) async fn start_task(&self, at: &str, name: &str) -> Result<Task, Status> {
        let request =
            TaskRequest { request_id: format!("start-{name}"), name: name.to_owned(), waive: None };
        let response = self.client(at).start_task(request).await?.into_inner();
        Ok(response.task.expect("task"))
    }

    /// Fetches a task through a member.
    pub(crate) async fn task(&self, at: &str, name: &str) -> Result<Task, Status> {
        let request = GetTaskRequest { name: name.to_owned() };
        let response = self.client(at).get_task(request).await?.into_inner();
        Ok(response.task.expect("task"))
    }

    /// Waits until the task `orders` satisfies `condition`.
    pub(crate) async fn orders_when(&self, what: &str, condition: impl Fn(&Task) -> bool) -> Task {
        eventually(what, async || self.task("c1", "orders").await.ok().filter(&condition)).await
    }

    /// Waits until the first shard of the task `orders` runs in `epoch`.
    pub(crate) async fn running(&self, epoch: u64) -> Task {
        let runs = |task: &Task| task.phase == "Synchronizing" && task.shards[0].epoch == epoch;
        self.orders_when("the task runs", runs).await
    }

    /// Creates and starts the task `orders`, and waits until a node runs it.
    pub(crate) async fn run_orders(&self) -> Task {
        self.apply("c1", "r1", "orders").await.expect("created");
        self.start_task("c1", "orders").await.expect("started");
        self.running(1).await
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for (_, running) in std::mem::take(&mut self.running) {
            running.runtime.shutdown_background();
        }
    }
}

/// Polls until `poll` returns a value. Panics after [`WAIT_TIMEOUT`].
pub(crate) async fn eventually<T, F>(what: &str, mut poll: impl FnMut() -> F) -> T
where
    F: Future<Output = Option<T>>,
{
    let start = Instant::now();
    loop {
        if let Some(response) = poll().await {
            return response;
        }
        assert!(
            start.elapsed() < WAIT_TIMEOUT,
            "timed out after {WAIT_TIMEOUT:?} waiting for: {what}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Repeats an idempotent call during leader changes, as the CLI does, and returns its result.
pub(crate) async fn definite<T, F>(call: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    let is_open = |status: &Status| matches!(status.code(), Code::Unavailable | Code::Unknown);
    let poll = async || Some(call().await).filter(|result| !result.as_ref().is_err_and(is_open));
    eventually("a definite response", poll).await
}

/// Returns the value of a series at a coordinator's HTTP listener, if it is exported.
pub(crate) fn metric(address: &str, series: &str) -> Option<f64> {
    let agent: ureq::Agent = ureq::Agent::config_builder().proxy(None).build().into();
    let response = agent.get(format!("http://{address}/metrics")).call().expect("a response");
    let text = response.into_body().read_to_string().expect("text");
    text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

/// Returns a minimal CDC task wrapped in a `TaskSpec`.
pub(crate) fn spec(name: &str) -> task_pb::TaskSpec {
    into_spec(postgres_task(name))
}

pub(crate) fn into_spec(task: task_pb::PostgresTask) -> task_pb::TaskSpec {
    task_pb::TaskSpec { kind: Some(task_pb::task_spec::Kind::PostgresToKafka(task)) }
}

/// Returns a task that copies all topics with one shard.
pub(crate) fn kafka_task(name: &str) -> task_pb::TaskSpec {
    let text = r#"{
        "name": "NAME",
        "source": {"brokers": ["127.0.0.1:9092"], "properties": {}},
        "target": {"brokers": ["127.0.0.1:9093"], "compression": "keep", "properties": {}},
        "start": "earliest",
        "existingData": "stop",
        "topics": [{"topics": [], "exclude": [], "rename": "{topic}"}],
        "syncConfigs": {"enabled": true, "exclude": []},
        "shards": {"count": 1},
        "retry": {"connection": "720m", "other": "10m"},
        "limits": {"recordBytes": "1MiB"}
    }"#;
    let task: KafkaTask = serde_json::from_str(&text.replace("NAME", name)).expect("a document");
    TaskSpec::KafkaToKafka(task).into()
}

/// Returns the task's inline source password, if any.
pub(crate) fn password_of(spec: Option<task_pb::TaskSpec>) -> Option<String> {
    let task_pb::task_spec::Kind::PostgresToKafka(task) = spec?.kind? else { return None };
    match task.source?.password?.place? {
        task_pb::secret_ref::Place::Value(password) => Some(password),
        _ => None,
    }
}

/// Returns a minimal CDC task.
pub(crate) fn postgres_task(name: &str) -> task_pb::PostgresTask {
    task_pb::PostgresTask {
        name: name.to_owned(),
        display_name: String::new(),
        source: Some(task_pb::PostgresSource {
            hosts: vec!["db1:5432".to_owned()],
            database: "shop".to_owned(),
            user: "tidewire".to_owned(),
            password: Some(task_pb::SecretRef {
                place: Some(task_pb::secret_ref::Place::Value("secret".to_owned())),
            }),
            tls: Some(task_pb::Tls {
                mode: task_pb::TlsMode::Disable.into(),
                ..task_pb::Tls::default()
            }),
            existing_slot: String::new(),
            existing_publication: String::new(),
            heartbeat: Some(task_pb::Heartbeat {
                mode: task_pb::HeartbeatMode::Auto.into(),
                interval_ms: 10_000,
                table: None,
            }),
            flavor: task_pb::Flavor::Auto.into(),
            slot_failover: task_pb::SlotFailover::Auto.into(),
            wal_budget: Some(task_pb::WalBudget {
                warn_bytes: 1,
                limit_bytes: 2,
                at_limit: task_pb::AtLimit::Alert.into(),
            }),
            ..task_pb::PostgresSource::default()
        }),
        target: Some(task_pb::KafkaTarget {
            brokers: vec!["k1:9092".to_owned()],
            compression: task_pb::Compression::Lz4.into(),
            security: Some(task_pb::KafkaSecurity {
                protocol: task_pb::SecurityProtocol::Plaintext.into(),
                ..task_pb::KafkaSecurity::default()
            }),
            ..task_pb::KafkaTarget::default()
        }),
        objects: vec![task_pb::ObjectRule {
            tables: vec![task_pb::TableName {
                schema: "public".to_owned(),
                table: name.to_owned(),
            }],
            topic: name.to_owned(),
            rename: Some(task_pb::Rename::default()),
            operations: Some(task_pb::Operations {
                insert: true,
                ..task_pb::Operations::default()
            }),
            ..task_pb::ObjectRule::default()
        }],
        format: Some(task_pb::Format {
            kind: task_pb::FormatKind::DtsAvro.into(),
            key: task_pb::RecordKey::Json.into(),
            identity_headers: false,
            source_timestamp_unit: task_pb::TimestampUnit::Milliseconds.into(),
            oracle_types: false,
            debezium: Some(tidewire_shared::documents::spec::DebeziumOptions::default().into()),
        }),
        partition: task_pb::PartitionPolicy::ByPrimaryKey.into(),
        key_change: task_pb::KeyChange::Split.into(),
        retry: Some(task_pb::Retry { connection_ms: 43_200_000, other_ms: 600_000 }),
        limits: Some(task_pb::Limits { record_bytes: 1 << 20, ..task_pb::Limits::default() }),
        delivery: task_pb::Delivery::ExactlyOnce.into(),
        ..task_pb::PostgresTask::default()
    }
}
