//! Starts PostgreSQL and Kafka for one measurement.

use anyhow::Result;
use tidewire_testbed::authority::Authority;
use tidewire_testbed::network::Network;
use tidewire_testbed::servers::cache::Cache;
use tidewire_testbed::servers::kafka::Kafka;
use tidewire_testbed::servers::maven;
use tidewire_testbed::servers::postgres::{DEBIAN_15, Postgres, PostgresOptions};

use crate::broker::{self, Distance};
use crate::report::step;

/// The servers of one measurement.
pub(crate) struct Servers {
    pub(crate) postgres: Postgres,
    pub(crate) kafka: Kafka,
    /// The `dataPath` of the tasks that use them.
    pub(crate) data_path: String,
}

/// How the tools under measurement reach the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Topology {
    Loopback,
    /// PostgreSQL is in another network namespace. Needs root.
    Namespace,
    /// Connections to PostgreSQL use TLS.
    Tls,
    /// Both of the above.
    NamespaceTls,
    /// The round trip to Kafka takes 60 ms.
    FarTarget,
}

impl Topology {
    /// Runs `measure` with new servers.
    pub(crate) fn with_servers<T: Send>(
        self,
        data_path: &str,
        measure: impl FnOnce(&Servers) -> Result<T> + Send,
    ) -> Result<T> {
        step("starting PostgreSQL and Kafka");
        let run = |postgres: Postgres| {
            if matches!(self, Self::Tls | Self::NamespaceTls) {
                let authority = Authority::new("bench")?;
                postgres.enable_tls(&authority, &authority.server(&[&postgres.address().host])?)?;
            }
            let distance = if self == Self::FarTarget { Distance::Far } else { Distance::Local };
            let (kafka, _proxy) = broker::start(distance)?;
            measure(&Servers { postgres, kafka, data_path: data_path.to_owned() })
        };
        if !matches!(self, Self::Namespace | Self::NamespaceTls) {
            return run(Postgres::start(options())?);
        }
        download_peers()?;
        let network = Network::new(&["source", "readers"])?;
        let postgres = Postgres::start_on(&network["source"], options())?;
        network["readers"].enter_network(|| run(postgres))
    }
}

/// Fills the cache, because nothing can be downloaded from within a namespace.
fn download_peers() -> Result<()> {
    let cache = Cache::open()?;
    maven::debezium(&cache, "postgres", maven::DEBEZIUM_VERSION)?;
    maven::avro_converter(&cache)?;
    maven::registry(&cache).map(drop)
}

/// PostgreSQL runs with fsync on, as in production, and enough buffers for the backlog.
fn options() -> PostgresOptions {
    let settings = [("shared_buffers", "1GB"), ("max_wal_size", "8GB"), ("fsync", "on")];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    PostgresOptions { version: DEBIAN_15.to_owned(), settings }
}
