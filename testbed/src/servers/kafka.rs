//! A local Kafka cluster: KRaft with combined broker and controller processes, or an older release
//! with ZooKeeper.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};

use super::cache::Cache;
use super::java::ClassPath;
use super::kafka_admin::{EndOffsets, KafkaAdmin};
use super::kafka_plan::BrokerPlan;
use crate::admission::Fixture;
use crate::process::{Process, Signal};

/// The oldest release supported as an `exactly_once` target. It has no topic IDs.
pub const V2_5: &str = "2.5.1";
/// The first release with topic IDs.
pub const V2_8: &str = "2.8.2";
/// The last release that supports ZooKeeper.
pub const V3_9: &str = "3.9.1";
/// An older release without ZooKeeper.
pub const V4_1: &str = "4.1.0";
/// A release that writes no transaction marker to a partition without a leader (KAFKA-20734).
pub const V4_4: &str = "4.4.0";

/// Options for [`Kafka::start`].
#[derive(Clone, Debug)]
pub struct KafkaOptions {
    /// One broker, or three with a replication factor of 3.
    pub brokers: usize,
    /// Broker settings that override the testbed's defaults.
    pub settings: Vec<(String, String)>,
    /// The port that each broker advertises, if the brokers are behind a proxy.
    pub advertised: Option<Vec<u16>>,
    /// Additional secured listeners for a single broker. See [`super::kafka_security`].
    pub listeners: Vec<Listener>,
    /// Additional arguments for the storage formatter.
    pub format: Vec<String>,
    /// Additional JVM options for the brokers.
    pub java: Vec<String>,
    /// A release from 2.5 on. Those before 4.0 run with ZooKeeper. Defaults to the release of the
    /// testbed's clients, which work with all of these.
    pub release: Option<&'static str>,
    /// Whether broker N is in the rack `rack-N`, and consumers may read from their own rack.
    pub has_racks: bool,
}

impl Default for KafkaOptions {
    fn default() -> Self {
        Self {
            brokers: 1,
            settings: Vec::new(),
            advertised: None,
            listeners: Vec::new(),
            format: Vec::new(),
            java: Vec::new(),
            release: None,
            has_racks: false,
        }
    }
}

impl KafkaOptions {
    /// A broker of an older release.
    #[must_use]
    pub fn of(release: &'static str) -> Self {
        Self { release: Some(release), ..Self::default() }
    }

    /// Compacts every topic that has no `cleanup.policy` of its own. A segment ends at the first
    /// write after 100 ms, and the cleaner compacts it at once.
    #[must_use]
    pub fn compacting() -> Self {
        let settings = [
            ("log.cleanup.policy", "compact"),
            ("log.roll.ms", "100"),
            ("log.cleaner.backoff.ms", "100"),
            ("log.cleaner.min.cleanable.ratio", "0.001"),
        ];
        let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        Self { settings, ..Self::default() }
    }

    /// Enforces ACLs on resources that have them, and allows all access to other resources.
    #[must_use]
    pub fn authorizing() -> Self {
        let setting = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        let settings = vec![
            setting("authorizer.class.name", authorizer),
            setting("allow.everyone.if.no.acl.found", "true"),
        ];
        Self { settings, ..Self::default() }
    }

    /// Like [`Self::authorizing`], but anonymous clients, including the testbed's, are superusers.
    #[must_use]
    pub fn with_anonymous_superuser() -> Self {
        let mut options = Self::authorizing();
        options.settings.push(("super.users".to_owned(), "User:ANONYMOUS".to_owned()));
        options
    }
}

/// One listener of a broker.
#[derive(Clone, Debug)]
pub struct Listener {
    /// The listener name, in upper case.
    pub name: &'static str,
    /// `SSL`, `SASL_PLAINTEXT` or `SASL_SSL`.
    pub protocol: &'static str,
    /// The port on the loopback interface.
    pub port: u16,
}

/// A running cluster. Dropping it stops the brokers and deletes their data.
#[derive(Debug)]
pub struct Kafka {
    // Declared first so that the processes stop before their directory is removed.
    admin: Mutex<KafkaAdmin>,
    brokers: Mutex<Vec<Option<Process>>>,
    plan: BrokerPlan,
}

impl Kafka {
    /// Formats and starts the brokers, and waits until all respond.
    pub fn start(options: KafkaOptions) -> Result<Self> {
        Fixture::JavaServers(options.brokers).declare();
        ensure!(matches!(options.brokers, 1 | 3), "{} brokers: only 1 or 3", options.brokers);
        let classes = ClassPath::kafka(&Cache::open()?)?;
        // Another process may take a port before the broker binds it, so retry once with new ports.
        Self::attempt(options.clone(), &classes).or_else(|first| {
            Self::attempt(options, &classes)
                .with_context(|| format!("retry failed; first attempt: {first:#}"))
        })
    }

    /// Writes the classes that a broker loads at startup to a class data sharing archive.
    pub(super) fn archive_classes(classes: &ClassPath, archive: &Path) -> Result<()> {
        let java = vec![format!("-XX:ArchiveClassesAtExit={}", archive.display())];
        let kafka = Self::attempt(KafkaOptions { java, ..KafkaOptions::default() }, classes)?;
        let broker = kafka.brokers().first_mut().and_then(Option::take);
        let mut broker = broker.context("the broker is not running")?;
        // Java writes the archive while it exits, so killing it would leave none or a part.
        crate::process::signal(broker.pid(), Signal::TERM)?;
        broker.exit_code()?;
        ensure!(archive.is_file(), "Java did not write the class archive {}", archive.display());
        Ok(())
    }

    fn attempt(options: KafkaOptions, classes: &ClassPath) -> Result<Self> {
        let plan = BrokerPlan::new(options, classes.clone())?;
        let brokers = (0..plan.options.brokers)
            .map(|broker| plan.launch(broker).map(Some))
            .collect::<Result<Vec<_>>>()?;
        let admin = KafkaAdmin::start(classes, &plan.addresses(|ports| ports.inner))?;
        let kafka = Self { admin: Mutex::new(admin), brokers: Mutex::new(brokers), plan };
        kafka.wait_ready()?;
        Ok(kafka)
    }

    /// Returns the bootstrap addresses for clients under test, through the proxy if there is one.
    #[must_use]
    pub fn bootstrap(&self) -> String {
        match &self.plan.options.advertised {
            Some(advertised) => {
                let list: Vec<_> =
                    advertised.iter().map(|port| format!("127.0.0.1:{port}")).collect();
                list.join(",")
            }
            None => self.plan.addresses(|ports| ports.client),
        }
    }

    /// Returns the bootstrap addresses for the testbed's clients, bypassing any proxy.
    #[must_use]
    pub fn inner_bootstrap(&self) -> String {
        self.plan.addresses(|ports| ports.inner)
    }

    /// Returns each broker's actual client port, for a proxy to forward to.
    #[must_use]
    pub fn broker_ports(&self) -> Vec<u16> {
        self.plan.ports.iter().map(|ports| ports.client).collect()
    }

    /// Returns a broker's PID if it is running.
    #[must_use]
    pub fn broker_pid(&self, broker: usize) -> Option<u32> {
        Some(self.brokers().get(broker)?.as_ref()?.pid())
    }

    /// Creates a topic with the cluster's replication factor and waits until it is writable.
    pub fn create_topic(
        &self,
        topic: &str,
        partitions: u32,
        configs: &[(&str, &str)],
    ) -> Result<()> {
        self.admin().create(topic, partitions, configs)
    }

    /// Deletes a topic; returns when no broker lists it any more.
    pub fn delete_topic(&self, topic: &str) -> Result<()> {
        self.admin().delete(topic)
    }

    /// Raises the number of a topic's partitions.
    pub fn set_partitions(&self, topic: &str, count: u32) -> Result<()> {
        self.admin().set_partitions(topic, count)
    }

    /// Deletes the records of a partition before an offset, as retention does.
    pub fn delete_records(&self, topic: &str, partition: u32, before: u64) -> Result<()> {
        self.admin().delete_records(topic, partition, before)
    }

    /// Changes a topic's configuration. A `None` value removes the override.
    pub fn alter_topic_config(&self, topic: &str, configs: &[(&str, Option<&str>)]) -> Result<()> {
        self.admin().configure(topic, configs)
    }

    /// Returns a topic's configuration overrides.
    pub fn config_overrides(&self, topic: &str) -> Result<BTreeMap<String, String>> {
        self.admin().config_overrides(topic)
    }

    /// Adds an ACL that allows a principal (`User:NAME`) an operation (`READ`, `DESCRIBE`, …) on a
    /// topic. Requires an authorizer; see [`super::kafka_security::SecuredKafka::start_with_acls`].
    pub fn allow(&self, principal: &str, operation: &str, topic: &str) -> Result<()> {
        self.admin().grant(principal, operation, topic)
    }

    /// As [`Kafka::allow`], on the transactional ids that begin with `prefix`.
    pub fn allow_transactions(&self, principal: &str, operation: &str, prefix: &str) -> Result<()> {
        self.admin().grant_transactions(principal, operation, prefix)
    }

    /// As [`Kafka::allow`], on a consumer group.
    pub fn allow_group(&self, principal: &str, operation: &str, group: &str) -> Result<()> {
        self.admin().grant_group(principal, operation, group)
    }

    /// As [`Kafka::allow`], on the cluster.
    pub fn allow_cluster(&self, principal: &str, operation: &str) -> Result<()> {
        self.admin().grant_cluster(principal, operation)
    }

    /// Returns a topic's allow ACLs, sorted, in the form `User:ann READ`.
    pub fn acls(&self, topic: &str) -> Result<Vec<String>> {
        let mut acls = self.admin().acls(topic)?;
        acls.sort_unstable();
        Ok(acls)
    }

    /// Restricts anonymous clients to `operations` on a topic. An empty list removes the
    /// restriction. Requires [`KafkaOptions::authorizing`].
    pub fn allow_only(&self, topic: &str, operations: &[&str]) -> Result<()> {
        self.admin().allow(topic, operations)
    }

    /// Sets the produce quota of a client ID. `None` removes the quota.
    pub fn set_quota(&self, client: &str, bytes_per_second: Option<u64>) -> Result<()> {
        self.admin().quota(client, bytes_per_second)
    }

    /// Runs `kafka-configs.sh` with arguments that are separated by spaces.
    pub fn configs_tool(&self, arguments: &str) -> Result<()> {
        let mut command = self.classes().program("org.apache.kafka.tools.ConfigCommand");
        crate::process::run(command.args(arguments.split_whitespace())).map(drop)
    }

    /// Runs `kafka-transactions.sh` with arguments that are separated by spaces, and returns its
    /// output.
    pub fn transactions_tool(&self, arguments: &str) -> Result<String> {
        let mut command = self.classes().program("org.apache.kafka.tools.TransactionsCommand");
        crate::process::run(command.args(arguments.split_whitespace()))
    }

    /// Returns the path of a partition's first log segment on the first broker.
    #[must_use]
    pub fn log_file(&self, topic: &str, partition: u32) -> PathBuf {
        let folder = format!("broker-0/data/{topic}-{partition}");
        self.plan.folder.path().join(folder).join("00000000000000000000.log")
    }

    /// Returns the end offsets of a topic's partitions.
    pub fn end_offsets(&self, topic: &str) -> Result<EndOffsets> {
        self.admin().end_offsets(topic)
    }

    /// Returns a consumer group's committed offsets for a topic, by partition.
    pub fn group_offsets(&self, group: &str, topic: &str) -> Result<BTreeMap<u32, u64>> {
        self.admin().group_offsets(group, topic)
    }

    /// Returns the start offsets of a share group in a topic, by partition.
    pub fn share_offsets(&self, group: &str, topic: &str) -> Result<BTreeMap<u32, u64>> {
        self.admin().share_offsets(group, topic)
    }

    /// Sets the start offset of a share group in partition 0, and creates the group if necessary.
    pub fn set_share_offset(&self, group: &str, topic: &str, offset: u64) -> Result<()> {
        self.admin().set_share_offset(group, topic, offset)
    }

    /// Returns the index of a partition's leader. Fails if it has none.
    pub fn leader_of(&self, topic: &str, partition: u32) -> Result<usize> {
        self.admin().leader(topic, partition)
    }

    /// The names of all topics that are not internal.
    pub fn topics(&self) -> Result<Vec<String>> {
        self.admin().topics()
    }

    /// Kills a broker with SIGKILL.
    pub fn kill_broker(&self, broker: usize) {
        if let Some(slot) = self.brokers().get_mut(broker) {
            *slot = None;
        }
    }

    /// Stops a broker with a controlled shutdown, which transfers partition leadership first. A
    /// transaction can then hang in a partition without another replica: see [`V4_4`].
    pub fn stop_broker(&self, broker: usize) {
        let stopped = self.brokers().get_mut(broker).and_then(Option::take);
        if let Some(mut process) = stopped {
            process.stop(Signal::TERM, Duration::from_secs(20));
        }
    }

    /// Restarts a broker and waits until all brokers respond.
    pub fn restart_broker(&self, broker: usize) -> Result<()> {
        self.relaunch(broker)?;
        self.wait_ready()
    }

    /// Restarts all brokers together, since a single one could not form a quorum.
    pub fn restart_all(&self) -> Result<()> {
        (0..self.plan.options.brokers).try_for_each(|broker| self.relaunch(broker))?;
        self.wait_ready()
    }

    fn relaunch(&self, broker: usize) -> Result<()> {
        self.kill_broker(broker);
        if let Some(zookeeper) = &self.plan.zookeeper {
            zookeeper.unregister_broker(broker);
        }
        let process = self.plan.launch(broker)?;
        *self.brokers().get_mut(broker).ok_or_else(|| anyhow!("no broker {broker}"))? =
            Some(process);
        Ok(())
    }

    /// The class path of the testbed's Kafka clients.
    #[must_use]
    pub fn classes(&self) -> &ClassPath {
        &self.plan.classes
    }

    /// Leaves the brokers running, and returns their PIDs and directory.
    #[must_use]
    pub fn detach(self) -> (Vec<u32>, PathBuf) {
        let brokers = self.brokers.into_inner().unwrap_or_else(PoisonError::into_inner);
        let pids = brokers.into_iter().flatten().map(Process::detach).collect();
        (pids, self.plan.folder.keep())
    }

    fn wait_ready(&self) -> Result<()> {
        self.admin().wait_ready(self.plan.options.brokers).with_context(|| {
            let log = self.plan.folder.path().join("broker-0/broker.log");
            format!("Kafka did not start\n{}", crate::process::tail(&log, 3_000))
        })
    }

    fn brokers(&self) -> MutexGuard<'_, Vec<Option<Process>>> {
        self.brokers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn admin(&self) -> MutexGuard<'_, KafkaAdmin> {
        self.admin.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
