//! Runs ZooKeeper for Kafka brokers older than 4.0.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::free_port;
use crate::process::{self, Process};

const START_TIMEOUT: Duration = Duration::from_secs(90);
/// Long enough for a busy machine, because old brokers do not recover from an expired session.
const SESSION_TIMEOUT: Duration = Duration::from_secs(60);

/// A running ZooKeeper. It shares its jar directory with the brokers.
#[derive(Debug)]
pub(super) struct ZooKeeper {
    _process: Process,
    libraries: PathBuf,
    port: u16,
}

impl ZooKeeper {
    /// Starts ZooKeeper with its data in `folder`, and waits until it accepts connections.
    pub(super) fn start(libraries: PathBuf, folder: &Path) -> Result<Self> {
        let port = free_port()?;
        let settings = folder.join("zookeeper.properties");
        let data = folder.join("zookeeper");
        fs::write(
            &settings,
            format!(
                "clientPort={port}\nclientPortAddress=127.0.0.1\ndataDir={}\ntickTime=3000\n",
                data.display()
            ),
        )?;
        let mut command = java(&libraries);
        command
            .args(["-Xmx128m", "-Dzookeeper.jmx.log4j.disable=true"])
            .arg("-Dzookeeper.admin.enableServer=false")
            .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
            .arg(&settings);
        let log = folder.join("zookeeper.log");
        let mut process = Process::spawn("ZooKeeper", &mut command, &log)?;
        process.wait_ready(START_TIMEOUT, || TcpStream::connect(("127.0.0.1", port)).is_ok())?;
        Ok(Self { _process: process, libraries, port })
    }

    /// Returns the client address.
    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the broker settings for connecting to this ZooKeeper.
    pub(super) fn settings(&self) -> String {
        let session = SESSION_TIMEOUT.as_millis();
        format!("zookeeper.connect={}\nzookeeper.session.timeout.ms={session}\n", self.address())
    }

    /// Returns a `java` command with the broker's jars. The caller appends options and the main
    /// class.
    pub(super) fn java(&self) -> Command {
        java(&self.libraries)
    }

    /// Deletes what a killed broker's session would otherwise hold until it expires, so that the
    /// broker can register again.
    pub(super) fn unregister_broker(&self, broker: usize) {
        for path in [&format!("/brokers/ids/{broker}"), "/controller"] {
            let mut shell = self.java();
            shell.args(["org.apache.zookeeper.ZooKeeperMain", "-server", &self.address()]);
            // A broker that shut down cleanly has deleted them itself.
            drop(process::run(shell.args(["delete", path])));
        }
    }
}

fn java(libraries: &Path) -> Command {
    let mut command = Command::new("java");
    command.current_dir(std::env::temp_dir());
    command.args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]);
    command.args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp"]);
    command.arg(format!("{}/*", libraries.display()));
    command
}
