//! The PostgreSQL servers and Kafka brokers of the tests. Starting a broker takes several seconds
//! of CPU time, so tests share brokers or take turns on them.

use std::ops::{Deref, Range};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use anyhow::Result;
use tidewire_testbed::admission::shared;
use tidewire_testbed::document::quoted;
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::free_port;
use tidewire_testbed::servers::pool::{Lease, Pool};
use tidewire_testbed::servers::postgres::{PostgresAddress, installed};
use tidewire_testbed::servers::{Kafka, KafkaOptions, Postgres, PostgresOptions};
use tidewire_testbed::wait;
use tidewire_testbed::writer::{ProducerRecord, Writer};

/// The server of the tests that do not disrupt it. Each test uses its own database.
pub fn postgres() -> &'static Postgres {
    // Finished tests leave behind slots and tasks that were never terminated.
    const LIMITS: [(&str, &str); 3] =
        [("max_replication_slots", "300"), ("max_wal_senders", "300"), ("max_connections", "400")];
    static SHARED: LazyLock<Postgres> = LazyLock::new(|| {
        shared(|| dedicated_postgres(&installed::version_or_default().unwrap(), &LIMITS))
    });
    &SHARED
}

/// Lets a database of the shared server accept or refuse connections. Refusing also ends Tidewire's
/// sessions.
pub fn allow_connections(database: &str, is_allowed: bool) -> Result<()> {
    let mut server = postgres().connect()?;
    server.batch_execute(&format!(
        "ALTER DATABASE {} ALLOW_CONNECTIONS {is_allowed}",
        quoted(database)
    ))?;
    if !is_allowed {
        let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                         WHERE datname = $1::text AND application_name <> ''";
        server.execute(terminate, &[&database])?;
    }
    Ok(())
}

/// Starts a server for a test that stops it, changes its settings, or measures its WAL.
#[must_use]
pub fn dedicated_postgres(version: &str, settings: &[(&str, &str)]) -> Postgres {
    let settings = settings.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    Postgres::start(PostgresOptions { version: version.to_owned(), settings }).unwrap()
}

/// A dedicated primary and its standby.
#[derive(Debug)]
pub struct PostgresPair {
    /// The standby.
    pub standby: Postgres,
    /// The primary.
    pub primary: Postgres,
}

impl PostgresPair {
    /// Starts both servers.
    pub fn start(version: &str) -> Result<Self> {
        let primary = dedicated_postgres(version, &[]);
        Ok(Self { standby: primary.standby(free_port()?)?, primary })
    }

    /// Returns an address with both hosts.
    #[must_use]
    pub fn address(&self) -> PostgresAddress {
        PostgresAddress {
            standby: Some(self.standby.address().port),
            ..self.primary.address().clone()
        }
    }

    /// Waits until the standby has replayed all WAL so far.
    pub fn wait_replayed(&self) -> Result<()> {
        self.standby.wait_replayed(&mut self.primary.connect()?)
    }
}

/// The broker of the tests that do not disrupt it. Each test uses its own topics.
pub fn kafka() -> &'static Broker {
    static SHARED: LazyLock<Broker> =
        LazyLock::new(|| shared(|| Broker::start(KafkaOptions::default())));
    &SHARED
}

/// A second shared Kafka cluster, which enforces the ACLs of topics that have any.
pub fn acl_broker() -> &'static Broker {
    static SHARED: LazyLock<Broker> =
        LazyLock::new(|| shared(|| Broker::start(KafkaOptions::authorizing())));
    &SHARED
}

/// A broker whose policy restricts topic settings.
#[must_use]
pub fn like_confluent_cloud() -> &'static Broker {
    static SHARED: LazyLock<Broker> = LazyLock::new(|| {
        let policies = ["create.topic.policy.class.name", "alter.config.policy.class.name"];
        let settings = policies.map(|key| (key.to_owned(), "ManagedTopicPolicy".to_owned())).into();
        Broker::start(KafkaOptions { settings, ..KafkaOptions::default() })
    });
    &SHARED
}

/// A handle to a Kafka cluster.
#[derive(Clone, Debug)]
pub struct Broker(Arc<Handle>);

#[derive(Debug)]
struct Handle {
    writer: Mutex<Option<Writer>>,
    kafka: Holding,
}

#[derive(Debug)]
enum Holding {
    Owned(Box<Kafka>),
    Leased(Box<Lease<Kafka>>),
}

impl Broker {
    /// Starts a dedicated Kafka cluster.
    #[must_use]
    pub fn start(options: KafkaOptions) -> Self {
        Kafka::start(options).unwrap().into()
    }

    /// Starts a dedicated Kafka cluster whose clients pass through a fault proxy.
    pub fn behind_proxy(options: KafkaOptions) -> Result<(KafkaProxy, Self)> {
        let (proxy, kafka) = KafkaProxy::start_kafka(options)?;
        Ok((proxy, kafka.into()))
    }

    /// Returns a broker with default settings and no topics, which no other test uses meanwhile.
    /// The test may stop it, but must undo quotas.
    ///
    /// Kafka deletes a topic's committed offsets with the topic, so earlier consumer groups are
    /// empty. A broker is not reused while it has an open transaction, because the abort marker
    /// would later be written to a new topic of the same name, and shift its offsets.
    #[must_use]
    pub fn lease() -> Self {
        static POOL: Pool<Kafka> =
            Pool::new(usize::MAX, || Kafka::start(KafkaOptions::default()).unwrap());
        let kafka = POOL.lease_if(|kafka| {
            // A failed test may have left the broker unresponsive.
            is_reusable(kafka).inspect_err(|_| kafka.kill_broker(0)).unwrap_or(false)
        });
        for topic in kafka.topics().unwrap() {
            kafka.delete_topic(&topic).unwrap();
        }
        Self(Arc::new(Handle { writer: Mutex::default(), kafka: Holding::Leased(kafka.into()) }))
    }

    /// Writes uncompressed records outside a transaction, and returns their offsets.
    pub fn send(&self, topic: &str, records: &[ProducerRecord]) -> Vec<u64> {
        let mut writer = self.0.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let writer = writer.get_or_insert_with(|| Writer::start(self, "none", None).unwrap());
        writer.send(topic, records).unwrap()
    }

    /// Writes the value `PREFIX NUMBER` to partition 0 for each number, and returns the values.
    pub fn write(&self, topic: &str, prefix: &str, numbers: Range<u32>) -> Vec<String> {
        let values: Vec<_> = numbers.map(|number| format!("{prefix} {number}")).collect();
        self.send(topic, &values.iter().map(|it| ProducerRecord::value(&**it)).collect::<Vec<_>>());
        values
    }

    /// A topic's committed records.
    #[must_use]
    pub fn records(&self, topic: &str) -> Vec<Record> {
        Reader::all(self, &[topic]).unwrap()
    }

    /// The values of a topic's committed records, as text.
    #[must_use]
    pub fn values(&self, topic: &str) -> Vec<String> {
        self.records(topic).iter().map(Record::text).collect()
    }

    /// The sum of a topic's last stable offsets, which also counts transaction markers.
    pub fn stable_offsets(&self, topic: &str) -> Result<u64> {
        Ok(self.end_offsets(topic)?.stable.values().sum())
    }
}

/// Brokers write the markers of a transaction after they have confirmed its commit.
pub fn wait_for_markers(kafka: &Kafka, topic: &str) -> Result<()> {
    wait::until("no transaction is open", || {
        kafka.end_offsets(topic).map(|ends| ends.stable == ends.written)
    })
}

/// Returns whether a broker runs, and has no open transaction.
fn is_reusable(kafka: &Kafka) -> Result<bool> {
    if kafka.broker_pid(0).is_none() {
        return Ok(false);
    }
    for topic in kafka.topics()? {
        let ends = kafka.end_offsets(&topic)?;
        if ends.stable != ends.written {
            return Ok(false);
        }
    }
    Ok(true)
}

impl From<Kafka> for Broker {
    fn from(kafka: Kafka) -> Self {
        Self(Arc::new(Handle { writer: Mutex::default(), kafka: Holding::Owned(kafka.into()) }))
    }
}

impl Deref for Broker {
    type Target = Kafka;

    fn deref(&self) -> &Kafka {
        match &self.0.kafka {
            Holding::Owned(kafka) => kafka,
            Holding::Leased(kafka) => kafka,
        }
    }
}
