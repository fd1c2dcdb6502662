//! `cargo x servers`: manages background PostgreSQL and Kafka servers, tracked in a file in the
//! cache directory.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Subcommand, builder::PossibleValuesParser};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidewire_testbed::process;
use tidewire_testbed::servers::cache::Cache;
use tidewire_testbed::servers::java::ClassPath;
use tidewire_testbed::servers::kafka_admin::KafkaAdmin;
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::servers::{Kafka, KafkaOptions, Postgres, PostgresOptions, shell_exports};

use crate::{downloads, screen};

#[derive(Subcommand)]
pub(crate) enum ServersCommand {
    /// Start PostgreSQL and Kafka in the background
    Up {
        /// Number of Kafka brokers
        #[arg(long, default_value = "1", value_parser = PossibleValuesParser::new(["1", "3"]))]
        brokers: String,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Stop the processes started by `up` or `demo --keep`
    Down,
    /// Create a topic in the running Kafka cluster
    Topic {
        /// Topic name
        name: String,
        /// Number of partitions
        #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        partitions: u32,
    },
    /// Print the addresses as shell variables, for `eval "$(cargo x servers env)"`
    Env,
    /// Show the addresses of the running servers
    Status {
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
}

/// The processes and data directories of servers running in the background.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DetachedServers {
    /// `None` for the copy demo.
    postgres: Option<PostgresAddress>,
    /// Bootstrap brokers of the copy demo's source cluster.
    #[serde(default)]
    source: Option<String>,
    bootstrap: String,
    /// Process IDs in shutdown order.
    pids: Vec<u32>,
    folders: Vec<PathBuf>,
}

pub(crate) fn run(command: ServersCommand) -> Result<()> {
    match command {
        ServersCommand::Up { brokers, json } => up(brokers.parse()?, json),
        ServersCommand::Down => down(),
        ServersCommand::Topic { name, partitions } => topic(&name, partitions),
        ServersCommand::Env => {
            let servers = running()?;
            screen::result(shell_exports(servers.postgres.as_ref(), &servers.bootstrap))
        }
        ServersCommand::Status { json } => running()?.print(json),
    }
}

fn running() -> Result<DetachedServers> {
    DetachedServers::load()?.context("no servers are running; start them with `cargo x servers up`")
}

fn topic(name: &str, partitions: u32) -> Result<()> {
    let servers = running()?;
    let cache = Cache::open()?;
    let mut admin = KafkaAdmin::start(&ClassPath::kafka(&cache)?, &servers.bootstrap)?;
    admin.create(name, partitions, &[])?;
    screen::note(&format!("topic {name} created, {partitions} partitions"));
    Ok(())
}

fn up(brokers: usize, json: bool) -> Result<()> {
    if let Some(servers) = DetachedServers::load()? {
        screen::note("the servers are already running");
        return servers.print(json);
    }
    downloads::default_servers()?;
    let postgres =
        screen::step("start PostgreSQL", || Postgres::start(PostgresOptions::default()))?;
    let kafka = screen::step("start Kafka", || {
        Kafka::start(KafkaOptions { brokers, ..KafkaOptions::default() })
    })?;
    let servers = DetachedServers::for_cdc(postgres, kafka);
    servers.save()?;
    servers.print(json)
}

fn down() -> Result<()> {
    let Some(servers) = DetachedServers::load()? else {
        screen::note("no servers are running");
        return Ok(());
    };
    for pid in servers.pids.iter().filter(|pid| servers.owns(**pid)) {
        process::stop_pid(*pid, Duration::from_secs(15));
    }
    for folder in &servers.folders {
        // Ignore errors, since the directory may already be gone.
        drop(fs::remove_dir_all(folder));
    }
    fs::remove_file(DetachedServers::file()?).context("remove servers.json from the cache")
}

impl DetachedServers {
    /// Detaches both servers, leaving them running.
    pub(crate) fn for_cdc(postgres: Postgres, kafka: Kafka) -> Self {
        let address = postgres.address().clone();
        let bootstrap = kafka.bootstrap();
        let (mut pids, kafka_folder) = kafka.detach();
        let (postgres_pid, postgres_folder) = postgres.detach();
        pids.push(postgres_pid);
        let folders = vec![kafka_folder, postgres_folder];
        Self { postgres: Some(address), source: None, bootstrap, pids, folders }
    }

    /// Detaches the source and target clusters of a copy, leaving them running.
    pub(crate) fn for_copy(source: Kafka, target: Kafka) -> Self {
        let (from, bootstrap) = (Some(source.bootstrap()), target.bootstrap());
        let (mut pids, source_folder) = source.detach();
        let (target_pids, target_folder) = target.detach();
        pids.extend(target_pids);
        let folders = vec![source_folder, target_folder];
        Self { postgres: None, source: from, bootstrap, pids, folders }
    }

    /// Adds a process that must be stopped before the servers.
    pub(crate) fn stop_first(&mut self, pid: u32, folder: PathBuf) {
        self.pids.insert(0, pid);
        self.folders.push(folder);
    }

    /// Saves the server list and prints the endpoints.
    pub(crate) fn announce(&self, endpoints: &str) -> Result<()> {
        self.save()?;
        screen::note(&format!("endpoints   export TIDEWIRE_ENDPOINT={endpoints}"));
        self.lines().iter().for_each(|line| screen::note(line));
        Ok(())
    }

    fn lines(&self) -> Vec<String> {
        let postgres = self.postgres.iter().map(|it| format!("PostgreSQL  {}", it.dsn()));
        let source = self.source.iter().map(|it| format!("source      {it}"));
        let kafka = [
            format!("Kafka       {}", self.bootstrap),
            "stop with   cargo x servers down".to_owned(),
        ];
        postgres.chain(source).chain(kafka).collect()
    }

    fn file() -> Result<PathBuf> {
        Ok(Cache::open()?.root().join("servers.json"))
    }

    fn save(&self) -> Result<()> {
        fs::write(Self::file()?, serde_json::to_string_pretty(self)?)?;
        Ok(())
    }

    /// Loads the server list. Returns `None` if none of its processes is still running.
    fn load() -> Result<Option<Self>> {
        let Ok(text) = fs::read_to_string(Self::file()?) else { return Ok(None) };
        let servers: Self = serde_json::from_str(&text).context("servers.json in the cache")?;
        let runs = servers.pids.iter().any(|pid| servers.owns(*pid));
        Ok(runs.then_some(servers))
    }

    /// Returns whether `pid` still belongs to these servers. PIDs are reused, so its command line
    /// must mention one of their directories.
    fn owns(&self, pid: u32) -> bool {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line);
        self.folders.iter().any(|folder| line.contains(&*folder.to_string_lossy()))
    }

    fn print(&self, json: bool) -> Result<()> {
        if json {
            let mut output = json!({"kafka": {"bootstrap": self.bootstrap}});
            if let Some(postgres) = &self.postgres {
                output["postgres"] = json!(postgres);
            }
            if let Some(source) = &self.source {
                output["source"] = json!({"bootstrap": source});
            }
            return screen::result(output);
        }
        self.lines().iter().try_for_each(screen::result)
    }
}
