//! Three members of Patroni and one etcd, with Patroni's defaults apart from `wal_level` and
//! shorter timers.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::{PASSWORD, PostgresAddress, as_server_user, chown_to_server_user};
use crate::admission::Fixture;
use crate::process::{self, Process, Signal};
use crate::scratch::Scratch;
use crate::servers::{free_port, http};
use crate::{tools, wait};

const PACKAGES: [&str; 2] = ["patroni[etcd3]==4.1.6", "psycopg[binary]"];

/// A running cluster. Dropping it stops its processes and deletes its data.
#[derive(Debug)]
pub struct Patroni {
    /// The members.
    pub members: Vec<Member>,
    _etcd: Process,
    folder: Scratch,
}

/// One Patroni and its server.
#[derive(Debug)]
pub struct Member {
    /// Its name, which its physical slot has too.
    pub name: String,
    /// The address of its server.
    pub address: PostgresAddress,
    api: String,
    home: PathBuf,
    configuration: Value,
    process: Option<Process>,
}

impl Patroni {
    /// Installs and starts a cluster on this major version of PostgreSQL.
    pub fn start(major: u32) -> Result<Self> {
        Fixture::Heavy.declare();
        let folder = Scratch::new("tidewire-patroni-")?;
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755))?;
        install(folder.path(), major)?;
        let (etcd, etcd_address) = start_etcd(folder.path())?;

        let mut members = Vec::new();
        for name in ["m0", "m1", "m2"] {
            let mut member = Member::new(folder.path(), name, &etcd_address)?;
            member.start()?;
            members.push(member);
        }
        let cluster = Self { members, _etcd: etcd, folder };
        cluster.wait_until_streaming()?;
        Ok(cluster)
    }

    /// Waits for a primary, and returns its index.
    pub fn primary(&self) -> Result<usize> {
        let is_primary = |member: &Member| member.request("GET", "primary", "").is_ok();
        wait::until("Patroni has a primary", || self.members.iter().position(is_primary))
    }

    /// Waits until both replicas stream from the primary.
    pub fn wait_until_streaming(&self) -> Result<()> {
        wait::until("both replicas stream", || {
            let mut primary = self.members[self.primary()?].address.connect()?;
            let streams = "SELECT FROM pg_stat_replication WHERE state = 'streaming' AND application_name LIKE 'm_'";
            anyhow::Ok(primary.query(streams, &[])?.len() == 2)
        })
    }

    /// Runs a shell command that calls `patronictl`.
    pub fn run(&self, command: &str) -> Result<String> {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("PATH=$PWD/programs/bin:$PATH; {command}")]);
        process::run(
            shell.current_dir(self.folder.path()).env("PATRONICTL_CONFIG_FILE", "m0/patroni.yaml"),
        )
    }

    /// Promotes the next member, and waits until the others follow it.
    pub fn switch_over(&self) -> Result<()> {
        let before = self.primary()?;
        let [leader, candidate] = [before, (before + 1) % 3].map(|index| &self.members[index]);
        let body = json!({"leader": leader.name, "candidate": candidate.name}).to_string();
        wait::until("another member is the primary", || {
            if self.primary()? == before {
                leader.request("POST", "switchover", &body)?;
            }
            anyhow::Ok(self.primary()? != before)
        })?;
        self.wait_until_streaming()
    }

    /// Kills the primary, and starts it again once another member is promoted.
    pub fn crash_primary(&mut self) -> Result<()> {
        let before = self.primary()?;
        self.members[before].kill()?;
        ensure!(self.primary()? != before, "the primary has survived");
        self.members[before].start()?;
        self.wait_until_streaming()
    }
}

impl Member {
    fn new(folder: &Path, name: &str, etcd: &str) -> Result<Self> {
        let home = folder.join(name);
        fs::create_dir(&home)?;
        chown_to_server_user(&home)?;

        let address =
            PostgresAddress { database: "postgres".to_owned(), ..PostgresAddress::local()? };
        let listen = format!("{}:{}", address.host, address.port);
        let api = format!("127.0.0.1:{}", free_port()?);

        let configuration = json!({
            "scope": "test",
            "name": name,
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {"host": etcd},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "initdb": [{"encoding": "UTF8"}, "no-locale", "no-sync"],
                "dcs": {
                    "loop_wait": 2, "ttl": 25,
                    "postgresql": {"use_pg_rewind": true, "parameters": {"wal_level": "logical"}},
                },
            },
            "postgresql": {
                "listen": listen,
                "connect_address": listen,
                "bin_dir": folder.join("programs/bin"),
                "data_dir": home.join("data"),
                "pgpass": home.join("pgpass"),
                "basebackup": {"checkpoint": "fast"},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication replicator 127.0.0.1/32 trust"],
                "authentication": {
                    "superuser": {"username": address.user, "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
            },
        });
        Ok(Self { name: name.to_owned(), address, api, home, configuration, process: None })
    }

    fn start(&mut self) -> Result<()> {
        self.write_configuration()?;
        let mut command = as_server_user(&self.home.join("../programs/bin/patroni"))?;
        command.current_dir(&self.home).arg("patroni.yaml");
        self.process =
            Some(Process::spawn("Patroni", &mut command, &self.home.with_extension("log"))?);
        Ok(())
    }

    /// Sets a parameter of PostgreSQL in this member's own file.
    pub fn set_parameter(&mut self, name: &str, value: &str) -> Result<()> {
        self.configuration["postgresql"]["parameters"][name] = json!(value);
        self.write_configuration()?;
        self.request("POST", "reload", "").map(drop)
    }

    fn write_configuration(&self) -> Result<()> {
        Ok(fs::write(self.home.join("patroni.yaml"), self.configuration.to_string())?)
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Result<String> {
        http(method, &format!("http://{}/{path}", self.api), body)
    }

    /// Kills Patroni, and then stops its server without a checkpoint.
    fn kill(&mut self) -> Result<()> {
        self.process.take().context("it does not run")?.stop(Signal::KILL, Duration::ZERO);
        let mut stop = as_server_user(&self.home.join("../programs/bin/pg_ctl"))?;
        process::run(stop.current_dir(&self.home).args(["stop", "--mode=immediate", "-D", "data"]))
            .map(drop)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        drop(self.kill());
    }
}

/// A conda environment cannot be moved out of a cache, and the server's user must be able to read
/// it.
fn install(folder: &Path, major: u32) -> Result<()> {
    let mut micromamba = tools::require("micromamba", "https://mamba.readthedocs.io")?;
    micromamba.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
    micromamba.arg(folder.join("programs")).args(["etcd", "python=3.12", "pip"]);
    process::run(micromamba.arg(format!("postgresql={major}")))?;
    process::run(Command::new(folder.join("programs/bin/pip")).arg("install").args(PACKAGES))
        .map(drop)
}

/// Returns the process and its client address.
fn start_etcd(folder: &Path) -> Result<(Process, String)> {
    let [client, peer] = [free_port()?, free_port()?].map(|port| format!("127.0.0.1:{port}"));
    let mut etcd = Command::new(folder.join("programs/bin/etcd"));
    etcd.current_dir(folder).args([
        format!("--listen-client-urls=http://{client}"),
        format!("--advertise-client-urls=http://{client}"),
        format!("--listen-peer-urls=http://{peer}"),
        format!("--initial-advertise-peer-urls=http://{peer}"),
        format!("--initial-cluster=default=http://{peer}"),
    ]);
    let mut process = Process::spawn("etcd", &mut etcd, &folder.join("etcd.log"))?;
    process.wait_ready(wait::TIMEOUT, || {
        http("GET", &format!("http://{client}/health"), "").is_ok()
    })?;
    Ok((process, client))
}
