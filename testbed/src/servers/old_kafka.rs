//! Runs a single Kafka 0.10 to 2.0 broker with ZooKeeper.

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::cache::Cache;
use super::java::ClassPath;
use super::zookeeper::ZooKeeper;
use super::{free_port, maven};
use crate::admission::Fixture;
use crate::process::Process;
use crate::reader::{Reader, Record};
use crate::scratch::Scratch;
use crate::wait;
use crate::writer::{Writer, WriterPlan};

const START_TIMEOUT: Duration = Duration::from_secs(90);

/// The newest release before idempotent producers, headers and `DescribeConfigs`.
pub const V0_10: &str = "0.10.2.2";
/// A release with idempotent producers, long before topic ids.
pub const V1_0: &str = "1.0.2";
/// The last release before positions can be checked against leader epochs.
pub const V2_0: &str = "2.0.1";

/// A running broker. Dropping it stops the broker and deletes its data.
#[derive(Debug)]
pub struct OldKafka {
    // Drop order matters: the broker, then ZooKeeper, then their directory.
    broker: Option<Process>,
    zookeeper: ZooKeeper,
    folder: Scratch,
    classes: ClassPath,
    port: u16,
}

impl OldKafka {
    /// Starts ZooKeeper and the broker, and waits until the broker accepts connections.
    pub fn start(version: &str) -> Result<Self> {
        Fixture::JavaServers(2).declare();
        let cache = Cache::open()?;
        let libraries = maven::old_kafka(&cache, version)?;
        let classes = ClassPath::old_kafka(&cache, version)?;
        let folder = Scratch::new("tidewire-old-kafka-")?;
        let zookeeper = ZooKeeper::start(libraries, folder.path())?;
        let mut kafka = Self { broker: None, zookeeper, folder, classes, port: free_port()? };
        kafka.launch()?;
        Ok(kafka)
    }

    /// Returns the broker's address.
    #[must_use]
    pub fn bootstrap(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Creates a topic.
    pub fn create_topic(&self, topic: &str, partitions: u32) -> Result<()> {
        let mut command = self.zookeeper.java();
        command
            .args(["kafka.admin.TopicCommand", "--create", "--topic", topic])
            .args(["--replication-factor", "1", "--partitions", &partitions.to_string()])
            .args(["--zookeeper", &self.zookeeper.address()]);
        crate::process::run(&mut command).map(drop)
    }

    /// Deletes a topic and waits until it is no longer listed.
    pub fn delete_topic(&self, topic: &str) -> Result<()> {
        let command = |arguments: &[&str]| {
            let mut command = self.zookeeper.java();
            command.arg("kafka.admin.TopicCommand").args(arguments);
            command.args(["--zookeeper", &self.zookeeper.address()]);
            crate::process::run(&mut command)
        };
        command(&["--delete", "--topic", topic])?;
        // A topic that is marked for deletion is still listed, with a suffix.
        let is_gone = |list: String| list.lines().all(|it| it.split(' ').next() != Some(topic));
        wait::until(&format!("topic {topic} is deleted"), || command(&["--list"]).map(is_gone))
    }

    /// Starts a producer with the given compression (`none`, `gzip`, `snappy` or `lz4`).
    pub fn writer(&self, compression: &str) -> Result<Writer> {
        WriterPlan::at(self.classes.clone(), self.bootstrap(), compression, None).start()
    }

    /// Reads all records of `topics` with a compatible old client.
    pub fn records(&self, topics: &[&str]) -> Result<Vec<Record>> {
        Reader::start(&self.classes, &self.bootstrap(), topics, "until-end")?.collect()
    }

    /// Returns a partition's record values as lines, in offset order.
    pub fn values(&self, topic: &str, partition: u32) -> Result<Vec<String>> {
        let output = self
            .zookeeper
            .java()
            .args(["kafka.tools.ConsoleConsumer", "--topic", topic, "--timeout-ms", "4000"])
            .args(["--bootstrap-server", &self.bootstrap()])
            .args(["--partition", &partition.to_string(), "--offset", "earliest"])
            .output()?;
        // Ignore the exit status: the console consumer reports its timeout as a failure.
        Ok(String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect())
    }

    /// Kills the broker.
    pub fn kill(&mut self) {
        self.broker = None;
    }

    /// Kills the broker if it is running, and starts it again.
    pub fn restart(&mut self) -> Result<()> {
        self.broker = None;
        self.zookeeper.unregister_broker(0);
        self.launch()
    }

    fn launch(&mut self) -> Result<()> {
        let settings = self.folder.path().join("server.properties");
        // Retention would delete the test records that have very old timestamps.
        fs::write(
            &settings,
            format!(
                "broker.id=0\nlisteners=PLAINTEXT://127.0.0.1:{port}\nlog.dirs={data}\n\
                 {keeper}auto.create.topics.enable=false\noffsets.topic.replication.factor=1\n\
                 offsets.topic.num.partitions=1\ntransaction.state.log.replication.factor=1\n\
                 transaction.state.log.min.isr=1\ntransaction.state.log.num.partitions=1\n\
                 log.cleaner.dedupe.buffer.size=16777216\nlog.retention.ms=-1\n",
                port = self.port,
                keeper = self.zookeeper.settings(),
                data = self.folder.path().join("data").display(),
            ),
        )?;
        let mut command = self.zookeeper.java();
        command.args(["-Xmx256m", "kafka.Kafka"]).arg(&settings);
        let log = self.folder.path().join("broker.log");
        let mut broker = Process::spawn("old Kafka broker", &mut command, &log)?;
        let port = self.port;
        broker.wait_ready(START_TIMEOUT, || TcpStream::connect(("127.0.0.1", port)).is_ok())?;
        ensure!(broker.is_running(), "the broker exited");
        self.broker = Some(broker);
        Ok(())
    }
}
