//! Starts PostgreSQL and Kafka for one measurement.

use anyhow::Result;
use tidewire_testbed::authority::Authority;
use tidewire_testbed::network::Network;
use tidewire_testbed::servers::cache::Cache;
use tidewire_testbed::servers::kafka::Kafka;
use tidewire_testbed::servers::maven;
use tidewire_testbed::servers::postgres::{DEBIAN_15, Postgres, PostgresAddress, PostgresOptions};

use crate::broker::{self, Distance};
use crate::report::step;

/// The servers of one measurement.
pub(crate) struct Servers {
    pub(crate) postgres: Postgres,
    pub(crate) kafka: Kafka,
    /// The `dataPath` of the tasks that use them.
    pub(crate) data_path: String,
}

/// The role of a task, as the script of `tidewire init` leaves it. The tables belong to another
/// role.
const ROLES: &str = "
    CREATE ROLE shop_owner;
    CREATE ROLE tidewire LOGIN REPLICATION PASSWORD 'bench' IN ROLE shop_owner;
    GRANT CREATE ON DATABASE shop TO tidewire;
    ALTER ROLE tidewire SET temp_file_limit = '2GB';

    CREATE FUNCTION set_owner() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
      EXECUTE format('ALTER TABLE %s OWNER TO shop_owner',
        (SELECT min(object_identity) FROM pg_event_trigger_ddl_commands() WHERE object_type = 'table'));
    END $$;
    CREATE EVENT TRIGGER set_owner ON ddl_command_end WHEN TAG IN ('CREATE TABLE')
      EXECUTE FUNCTION set_owner()";

/// Returns the address with the login of a task.
pub(crate) fn as_task(address: &PostgresAddress) -> PostgresAddress {
    PostgresAddress { user: "tidewire".into(), password: "bench".into(), ..address.clone() }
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
            postgres.connect()?.batch_execute(ROLES)?;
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
