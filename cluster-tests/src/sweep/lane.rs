//! The servers of a sweep, and what each concurrent case has to itself: a database, registries and
//! proxies.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Result, ensure};
use tidewire_testbed::admission::Fixture;
use tidewire_testbed::cluster::ClusterOptions;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::postgres_proxy::Simulation;
use tidewire_testbed::process;
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::request_faults::Injector;
use tidewire_testbed::servers::mock_registry::MockRegistry;
use tidewire_testbed::servers::postgres::PostgresAddress;

use super::Scenario;
use super::run::{Batch, Run};
use crate::cluster::TestCluster;
use crate::servers::{Broker, postgres};

/// A server whose requests can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Server {
    Source,
    Target,
    Postgres,
    SourceRegistry,
    TargetRegistry,
}

/// What all lanes share, besides PostgreSQL.
#[derive(Debug)]
pub(super) struct Servers {
    options: ClusterOptions,
    cluster: Mutex<TestCluster>,
    pub(super) source: Broker,
    pub(super) target: Broker,
}

impl Servers {
    pub(super) fn start(binary: PathBuf) -> Result<Self> {
        Fixture::Heavy.declare();
        let options = ClusterOptions { binary: Some(binary), ..ClusterOptions::of(1, 1) };
        let cluster = Mutex::new(TestCluster::with(options.clone())?);
        Ok(Self { options, cluster, source: Broker::lease(), target: Broker::lease() })
    }

    /// Returns the cluster, or a new one after a crash.
    fn cluster(&self) -> Result<TestCluster> {
        let mut cluster = self.cluster.lock().unwrap_or_else(PoisonError::into_inner);
        if check_members(&cluster).is_err() {
            *cluster = TestCluster::with(self.options.clone())?;
        }
        Ok(cluster.clone())
    }
}

/// Tasks reach the servers through the proxies. Setup and checks reach them directly.
#[derive(Debug)]
pub(super) struct Lane {
    /// The name of its database and of its consumer group.
    pub(super) name: String,
    pub(super) cluster: TestCluster,
    pub(super) servers: Arc<Servers>,
    pub(super) database: PostgresAddress,
    pub(super) source_proxy: KafkaProxy,
    pub(super) target_proxy: KafkaProxy,
    pub(super) database_proxy: PostgresAddress,
    pub(super) source_registry: MockRegistry,
    pub(super) target_registry: MockRegistry,
    statements: Injector,
}

impl Lane {
    pub(super) fn start(servers: Arc<Servers>) -> Result<Self> {
        let name = unique_name();
        let database = postgres().create_database(&name)?;
        let statements = Injector::default();
        Ok(Self {
            cluster: servers.cluster()?,
            source_proxy: KafkaProxy::in_front_of(&servers.source)?,
            target_proxy: KafkaProxy::in_front_of(&servers.target)?,
            database_proxy: Simulation::default().with_injector(&database, statements.clone())?,
            source_registry: MockRegistry::start()?,
            target_registry: MockRegistry::start()?,
            name,
            servers,
            database,
            statements,
        })
    }

    /// Returns a proxy for a further server, whose statements fail with those of the lane's
    /// database.
    pub(super) fn proxy_for(&self, server: &PostgresAddress) -> Result<PostgresAddress> {
        Simulation::default().with_injector(server, self.statements.clone())
    }

    pub(super) fn injectors(&self) -> [(Server, &Injector); 5] {
        [
            (Server::Source, self.source_proxy.injector()),
            (Server::Target, self.target_proxy.injector()),
            (Server::Postgres, &self.statements),
            (Server::SourceRegistry, &self.source_registry.injector),
            (Server::TargetRegistry, &self.target_registry.injector),
        ]
    }

    /// Runs a scenario, and then removes what it created.
    pub(super) fn run(&mut self, scenario: Scenario, batch: &Batch<'_>) -> Result<()> {
        self.cluster = match scenario.own_cluster {
            Some(flags) => {
                let env = vec![FaultPoints::flags(flags)];
                TestCluster::with(ClusterOptions { env, ..self.servers.options.clone() })?
            }
            None => self.servers.cluster()?,
        };
        let name = unique_name();
        let run = Run::new(self, &name, batch);
        let result = (scenario.run)(&run);
        let deleted = run.delete_task();
        let result = check_members(&self.cluster).and(result).and(deleted);
        for broker in [&self.servers.source, &self.servers.target] {
            for topic in broker.topics()?.iter().filter(|topic| topic.contains(&name)) {
                broker.delete_topic(topic)?;
            }
        }
        result
    }
}

/// A crash counts against all cases that are running, because any of them can be its cause.
fn check_members(cluster: &TestCluster) -> Result<()> {
    for member in cluster.coordinators().iter().chain(cluster.nodes()) {
        let log = cluster.folder().join(format!("data/{}.log", member.name));
        let is_alive = process::alive(member.pid);
        ensure!(is_alive, "{} has exited: {}", member.name, process::tail(&log, 600));
    }
    Ok(())
}

/// No name contains another.
fn unique_name() -> String {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    format!("sweep{:06}", NEXT.fetch_add(1, Ordering::Relaxed))
}
