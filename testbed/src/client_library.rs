//! Consumers that use the Kafka libraries of other languages, installed without optional packages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::process::{self, Process};
use crate::scratch::Scratch;
use crate::servers::cache::Cache;
use crate::wait;

const KAFKAJS: &str = "2.2.4";
const KAFKA_PYTHON: &str = "3.0.13";
const KAFKA_GO: &str = "0.4.51";
const OUTPUT: &str = "consumer.log";

/// A client library. Its program is in `testbed/clients`.
#[derive(Clone, Copy, Debug)]
pub enum Library {
    /// Reads as the group `kafkajs`.
    KafkaJs,
    /// Reads without a group.
    KafkaPython,
    /// Reads as the group `kafka-go`.
    KafkaGo,
}

/// A running consumer. Stops on drop.
#[derive(Debug)]
pub struct LibraryConsumer {
    process: Process,
    folder: Scratch,
}

impl Library {
    /// Installs the library if necessary, and starts to read a topic from its beginning.
    pub fn consume(self, broker: &str, topic: &str) -> Result<LibraryConsumer> {
        let folder = Scratch::new("tidewire-client-")?;
        let mut command = match self {
            Self::KafkaJs => kafkajs()?,
            Self::KafkaPython => kafka_python()?,
            Self::KafkaGo => kafka_go(folder.path())?,
        };
        command.args([broker, topic]);
        let process =
            Process::spawn(&format!("{self:?}"), &mut command, &folder.path().join(OUTPUT))?;
        Ok(LibraryConsumer { process, folder })
    }
}

impl LibraryConsumer {
    /// Waits for at least `count` values, and returns them sorted. Fails if the consumer exits.
    pub fn values(&mut self, count: usize) -> Result<Vec<String>> {
        let read = || -> Result<Vec<String>> {
            let output = fs::read_to_string(self.folder.path().join(OUTPUT))?;
            let lines = output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
            Ok(lines.filter_map(|line| line.strip_prefix("value: ")).map(str::to_owned).collect())
        };
        self.process.wait_ready(wait::TIMEOUT, || read().is_ok_and(|it| it.len() >= count))?;

        let mut values = read()?;
        values.sort_unstable();
        Ok(values)
    }
}

fn program(extension: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/read_topic").with_extension(extension)
}

fn kafkajs() -> Result<Command> {
    let packages = Cache::open()?.entry(&format!("kafkajs-{KAFKAJS}"), |entry| {
        let mut npm = Command::new("npm");
        npm.args(["install", "--no-audit", "--no-fund", "--prefix"]).arg(entry);
        process::run(npm.arg(format!("kafkajs@{KAFKAJS}"))).map(drop)
    })?;
    let mut node = Command::new("node");
    node.env("NODE_PATH", packages.join("node_modules")).arg(program("mjs"));
    Ok(node)
}

/// Installs Python packages, by name and version, into the cache, and returns the directory for
/// `PYTHONPATH`.
pub fn python_packages(packages: &[(&str, &str)]) -> Result<PathBuf> {
    // A package may be compiled for one version of Python.
    let python = process::run(Command::new("python3").arg("--version"))?.trim().replace(' ', "-");
    let names: String =
        packages.iter().map(|(name, version)| format!("{name}-{version}-")).collect();
    Cache::open()?.entry(&format!("{names}{python}"), |entry| {
        let mut pip = Command::new("python3");
        pip.args(["-m", "pip", "install", "--no-compile", "--target"]).arg(entry);
        pip.args(packages.iter().map(|(name, version)| format!("{name}=={version}")));
        process::run(&mut pip).map(drop)
    })
}

fn kafka_python() -> Result<Command> {
    let packages = python_packages(&[("kafka-python", KAFKA_PYTHON)])?;
    let mut python = Command::new("python3");
    // `-S` hides the codecs that the machine's own packages may provide.
    python.env("PYTHONPATH", packages).arg("-S").arg(program("py"));
    Ok(python)
}

/// Checks and compiles the program in `folder`. Go has its own caches.
fn kafka_go(folder: &Path) -> Result<Command> {
    fs::copy(program("go"), folder.join("main.go"))?;
    let get = format!("get github.com/segmentio/kafka-go@v{KAFKA_GO}");
    for line in ["mod init consumer", &get, "vet", "build -buildvcs=false"] {
        process::run(Command::new("go").current_dir(folder).args(line.split(' ')))?;
    }
    Ok(Command::new(folder.join("consumer")))
}
