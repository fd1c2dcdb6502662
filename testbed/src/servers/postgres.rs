//! A local PostgreSQL server with logical decoding enabled.

mod debian;
pub mod imitation;
pub mod installed;
pub mod patroni;
mod standby;
mod template;
mod upgrade;

use std::fs;
use std::iter;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use postgres::config::TargetSessionAttrs;
use postgres::{Client, Config, NoTls};
use serde::{Deserialize, Serialize};

use super::cache::Cache;
use super::{free_port, maven};
use crate::admission::Fixture;
use crate::network::Host;
use crate::process::{self, Process, Signal};
use crate::scratch::Scratch;

/// The default server version.
pub const POSTGRES_VERSION: &str = "17.6.0";
/// One version of each supported major.
pub const VERSIONS: [&str; 9] = [
    "11.22.1", "12.22.0", "13.22.0", "14.19.0", "15.14.0", "16.10.0", "17.6.0", "18.0.0", "19.0.0",
];
/// The version that stands for conda-forge's build, with PostGIS and pgvector.
pub const WITH_EXTENSIONS: &str = "17.extensions";
/// Ends a version such as `17.conda`, which stands for conda-forge's build with all its programs.
pub const CONDA: &str = ".conda";
/// Selects Debian's PostgreSQL 15, which includes a matching `pg_recvlogical`.
pub const DEBIAN_15: &str = "debian-15";

const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_GRACE: Duration = Duration::from_secs(10);
const PASSWORD: &str = "tidewire";
/// Name of the snapshot directory, next to the data directory.
const SNAPSHOT_DIR: &str = "kept";

/// Options for [`Postgres::start`].
#[derive(Clone, Debug)]
pub struct PostgresOptions {
    /// A published version such as `16.10.0`, or [`DEBIAN_15`].
    pub version: String,
    /// Settings that override the testbed's defaults.
    pub settings: Vec<(String, String)>,
}

/// The directory for a server's own locales.
const LOCALES: &str = "locales";

impl Default for PostgresOptions {
    fn default() -> Self {
        Self { version: POSTGRES_VERSION.to_owned(), settings: Vec::new() }
    }
}

/// The shutdown mode for a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMode {
    /// Terminates all sessions and writes a checkpoint.
    Fast,
    /// Exits without a checkpoint, so the next start runs crash recovery.
    Immediate,
}

/// Connection parameters for a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PostgresAddress {
    /// Host name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// The port of a standby that may be promoted. If set, connections go to whichever server
    /// accepts writes.
    #[serde(skip)]
    pub standby: Option<u16>,
    /// A superuser.
    pub user: String,
    /// The user's password.
    pub password: String,
    /// The database to use.
    pub database: String,
}

impl PostgresAddress {
    /// Returns the address of a new server, on a free port.
    fn local() -> Result<Self> {
        Ok(Self {
            host: "127.0.0.1".to_owned(),
            port: free_port()?,
            standby: None,
            user: "postgres".to_owned(),
            password: PASSWORD.to_owned(),
            database: "shop".to_owned(),
        })
    }

    /// Connects to the configured database.
    pub fn connect(&self) -> Result<Client> {
        self.connect_to(&self.database)
    }

    /// Connects to the given database.
    pub fn connect_to(&self, database: &str) -> Result<Client> {
        let mut config = Config::new();
        config.host(&self.host).port(self.port).user(&self.user).password(&self.password);
        config.dbname(database).connect_timeout(Duration::from_secs(5));
        if let Some(standby) = self.standby {
            config.host(&self.host).port(standby);
            config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        let connected = config.connect(NoTls);
        connected.with_context(|| format!("connect to PostgreSQL on port {}", self.port))
    }

    /// Formats the hosts as list items for a task document.
    #[must_use]
    pub fn hosts(&self) -> String {
        let ports = iter::once(self.port).chain(self.standby);
        let hosts: Vec<_> = ports.map(|port| format!("\"{}:{port}\"", self.host)).collect();
        hosts.join(", ")
    }

    /// The address as a connection string.
    #[must_use]
    pub fn dsn(&self) -> String {
        let Self { host, port, user, password, database, .. } = self;
        format!("host={host} port={port} user={user} password={password} dbname={database}")
    }
}

/// A running server. Dropping it stops the server and deletes its data.
#[derive(Debug)]
pub struct Postgres {
    // Declared first so that the process stops before its directory is removed.
    server: Process,
    folder: Scratch,
    programs: PathBuf,
    options: PostgresOptions,
    address: PostgresAddress,
}

impl Postgres {
    /// Initializes and starts a new database cluster.
    pub fn start(options: PostgresOptions) -> Result<Self> {
        Fixture::Servers(1).declare();
        let folder = Scratch::new("tidewire-postgres-")?;
        let programs = programs(&options.version, folder.path())?;
        initialize(&programs, folder.path(), major(&options.version), &[])?;
        Self::start_in(folder, programs, options)
    }

    /// Starts a server on a new data directory.
    fn start_in(folder: Scratch, programs: PathBuf, options: PostgresOptions) -> Result<Self> {
        let address = PostgresAddress::local()?;
        let server = launch(&programs, folder.path(), &options, address.port)?;
        let mut started = Self { folder, programs, options, address, server };
        started.wait_ready()?;
        started.address.connect_to("postgres")?.batch_execute("CREATE DATABASE shop")?;
        Ok(started)
    }

    /// Starts a server on a host of a test network. Only that network's hosts can connect to it.
    pub fn start_on(host: &Host, mut options: PostgresOptions) -> Result<Self> {
        let address = host.address();
        options.settings.push(("listen_addresses".to_owned(), format!("127.0.0.1,{address}")));
        host.enter_network(|| {
            let mut server = Self::start(options)?;
            server.set_hba_rules(&["host {} all samenet scram-sha-256"])?;
            server.address.host = address.to_string();
            Ok(server)
        })
    }

    /// Defines a locale for `lc_monetary` whose currency has no decimal places, like the yen.
    pub fn define_currency_without_cents(&self, locale: &str) -> Result<()> {
        let folder = self.folder.path().join(LOCALES);
        fs::create_dir_all(&folder)?;
        let characters = (0..128).map(|code| format!("<U{code:04X}> \\x{code:02x}\n"));
        let charmap = format!(
            "<code_set_name> UTF-8\nCHARMAP\n{}END CHARMAP\n",
            characters.collect::<String>()
        );
        fs::write(folder.join("charmap"), charmap)?;
        let monetary = "LC_MONETARY\ncurrency_symbol \"Y\"\nfrac_digits 0\nEND LC_MONETARY\n";
        fs::write(folder.join("source"), monetary)?;
        // The missing categories are warnings, which make the exit code 1.
        let mut localedef = Command::new("localedef");
        localedef.current_dir(&folder).args(["-c", "-f", "./charmap", "-i", "./source"]);
        Ok(localedef.arg(folder.join(locale)).output().map(drop)?)
    }

    /// Returns the connection parameters.
    #[must_use]
    pub fn address(&self) -> &PostgresAddress {
        &self.address
    }

    /// Connects as a superuser.
    pub fn connect(&self) -> Result<Client> {
        self.address.connect()
    }

    /// Creates a database and returns its address.
    pub fn create_database(&self, name: &str) -> Result<PostgresAddress> {
        let quoted = crate::document::quoted(name);
        self.connect()?.batch_execute(&format!("CREATE DATABASE {quoted}"))?;
        Ok(PostgresAddress { database: name.to_owned(), ..self.address.clone() })
    }

    /// The address as a connection string.
    #[must_use]
    pub fn dsn(&self) -> String {
        self.address.dsn()
    }

    /// The process id of the postmaster.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.server.pid()
    }

    /// The folder with the server's programs (`initdb`, `postgres`, Debian's also
    /// `pg_recvlogical`).
    #[must_use]
    pub fn programs(&self) -> &Path {
        &self.programs
    }

    /// Restarts the server on the same port.
    pub fn restart(&mut self, mode: StopMode) -> Result<()> {
        let first = match mode {
            StopMode::Fast => Signal::INT,
            StopMode::Immediate => Signal::QUIT,
        };
        self.server.stop(first, STOP_GRACE);
        self.resume()
    }

    /// Requests a fast shutdown, and fails unless the server completes it. [`Self::restart`] would
    /// kill a server that a client holds up.
    pub fn shut_down(&mut self) -> Result<()> {
        process::signal(self.pid(), Signal::INT)?;
        let code = self.server.exit_code()?;
        ensure!(code == Some(0), "PostgreSQL exited with {code:?}");
        Ok(())
    }

    /// Briefly stops the server and copies its data directory, simulating a disk snapshot.
    pub fn take_snapshot(&mut self) -> Result<()> {
        self.server.stop(Signal::INT, STOP_GRACE);
        let home = self.folder.path().join("home");
        let mut copy = Command::new("cp");
        process::run(copy.arg("-a").arg(home.join("data")).arg(home.join(SNAPSHOT_DIR)))?;
        self.resume()
    }

    /// Restores the data directory saved by [`Postgres::take_snapshot`].
    pub fn restore_snapshot(&mut self) -> Result<()> {
        self.server.stop(Signal::INT, STOP_GRACE);
        let home = self.folder.path().join("home");
        fs::remove_dir_all(home.join("data"))?;
        fs::rename(home.join(SNAPSHOT_DIR), home.join("data"))?;
        self.resume()
    }

    /// Kills the postmaster. Its backends then exit on their own.
    pub fn kill(&mut self) {
        self.server.stop(Signal::KILL, Duration::ZERO);
    }

    /// Starts a stopped or killed server.
    pub fn resume(&mut self) -> Result<()> {
        let since = Instant::now();
        loop {
            let folder = self.folder.path();
            self.server = launch(&self.programs, folder, &self.options, self.address.port)?;
            match self.wait_ready() {
                // Backends of the killed postmaster have not exited yet. Retry.
                Err(error)
                    if error.to_string().contains("is still in use")
                        && since.elapsed() < START_TIMEOUT => {}
                outcome => return outcome,
            }
        }
    }

    /// Restarts the server with new setting overrides.
    pub fn restart_with(&mut self, settings: &[(&str, &str)]) -> Result<()> {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        self.options.settings = settings.iter().map(owned).collect();
        self.restart(StopMode::Fast)
    }

    /// The server's major version.
    #[must_use]
    pub fn major(&self) -> u32 {
        major(&self.options.version)
    }

    /// Leaves the server running, and returns its PID and directory.
    #[must_use]
    pub fn detach(self) -> (u32, PathBuf) {
        (self.server.detach(), self.folder.keep())
    }

    /// Stops the server, then removes its data.
    pub fn stop(self) {
        let Self { mut server, .. } = self;
        server.stop(Signal::INT, STOP_GRACE);
    }

    fn wait_ready(&mut self) -> Result<()> {
        let address = self.address.clone();
        self.server.wait_ready(START_TIMEOUT, || address.connect_to("postgres").is_ok())
    }
}

/// Returns the major version of a version string.
#[must_use]
pub fn major(version: &str) -> u32 {
    let digits = version.trim_start_matches("debian-");
    digits.split('.').next().and_then(|major| major.parse().ok()).unwrap_or_default()
}

/// Returns a directory of server binaries that the server's user can access. The cache may be in
/// root's home directory, which other users cannot read.
fn programs(version: &str, folder: &Path) -> Result<PathBuf> {
    if version == DEBIAN_15 {
        let programs = PathBuf::from("/usr/lib/postgresql/15/bin");
        ensure!(programs.is_dir(), "Debian's PostgreSQL 15 is missing: install postgresql-15");
        return Ok(programs);
    }
    if let Some(programs) = installed::programs(version) {
        return Ok(programs);
    }
    if version == debian::VERSION {
        return debian::programs(&folder.join("server"));
    }
    if version == WITH_EXTENSIONS || version.ends_with(CONDA) {
        // A conda environment cannot be moved. Micromamba has its own cache.
        let mut micromamba = crate::tools::require("micromamba", "https://mamba.readthedocs.io")?;
        micromamba.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
        micromamba.arg(folder.join("server")).arg(format!("postgresql={}", major(version)));
        let extensions = ["postgis", "pgvector"].into_iter().filter(|_| version == WITH_EXTENSIONS);
        process::run(micromamba.args(extensions))?;
        return Ok(folder.join("server/bin"));
    }
    let cached = maven::postgres(&Cache::open()?, version)?;
    if !rustix::process::geteuid().is_root() {
        return Ok(cached.join("bin"));
    }
    let server = folder.join("server");
    link_or_copy(&cached, &server)?;
    Ok(server.join("bin"))
}

/// Prefers hard links, and falls back to copying across file systems.
fn link_or_copy(cached: &Path, server: &Path) -> Result<()> {
    if process::run(Command::new("cp").arg("-al").arg(cached).arg(server)).is_err() {
        process::run(Command::new("cp").arg("-aT").arg(cached).arg(server))?;
    }
    Ok(())
}

/// Recursively changes a directory's owner to the server's user.
fn chown_to_server_user(folder: &Path) -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let (user, group) = server_ids()?;
    let mut chown = Command::new("chown");
    process::run(chown.arg("-R").arg(format!("{user}:{group}")).arg(folder)).map(drop)
}

/// Creates the data directory, owned by the server's user.
fn initialize(programs: &Path, folder: &Path, major: u32, flags: &[&str]) -> Result<()> {
    fs::set_permissions(folder, fs::Permissions::from_mode(0o755))?;
    let home = folder.join("home");
    fs::create_dir(&home)?;
    let password = home.join("password");
    fs::write(&password, PASSWORD)?;
    if rustix::process::geteuid().is_root() {
        let (user, group) = server_ids()?;
        chown(&home, Some(user), Some(group))?;
        chown(&password, Some(user), Some(group))?;
    }
    let mut initdb = as_server_user(&programs.join("initdb"))?;
    initdb
        .current_dir(&home)
        .args(["--username=postgres", "--auth=scram-sha-256", "--encoding=UTF8", "--no-locale"])
        .arg("--no-sync")
        .args(flags)
        // The default of 4,096 makes every login of a debug build expensive.
        .args((major >= 16).then_some("--set=scram_iterations=16"))
        .arg(format!("--pwfile={}", password.display()))
        .arg("-D")
        .arg(home.join("data"));
    process::run(&mut initdb).map(drop)
}

fn launch(programs: &Path, folder: &Path, options: &PostgresOptions, port: u16) -> Result<Process> {
    let mut command = as_server_user(&programs.join("postgres"))?;
    command.current_dir(folder.join("home")).arg("-D").arg(folder.join("home/data"));
    command.env("LOCPATH", folder.join(LOCALES));
    let port = port.to_string();
    let defaults = [
        ("port", port.as_str()),
        ("listen_addresses", "127.0.0.1"),
        ("unix_socket_directories", ""),
        ("wal_level", "logical"),
        ("max_replication_slots", "20"),
        ("max_wal_senders", "20"),
        ("max_connections", "100"),
        ("max_wal_size", "4GB"),
        // Tests only kill processes, and the page cache survives that.
        ("fsync", "off"),
        // A killed server would leave its segments in `/dev/shm`, which is small in a container.
        ("dynamic_shared_memory_type", "mmap"),
    ];
    let overrides = options.settings.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    for (name, value) in defaults.into_iter().chain(overrides) {
        command.arg("-c").arg(format!("{name}={value}"));
    }
    let server = Process::spawn("PostgreSQL", &mut command, &folder.join("postgres.log"))?;
    // A killed postmaster would leave its shared memory behind.
    Ok(server.with_stop_signal(Signal::QUIT))
}

/// Returns a command that runs as an unprivileged user, because PostgreSQL refuses to run as root.
fn as_server_user(program: &Path) -> Result<Command> {
    if !rustix::process::geteuid().is_root() {
        return Ok(Command::new(program));
    }
    let (user, group) = server_ids()?;
    let mut command = Command::new("setpriv");
    command
        .arg(format!("--reuid={user}"))
        .arg(format!("--regid={group}"))
        .arg("--clear-groups")
        .arg(program)
        .env("HOME", "/");
    Ok(command)
}

/// Returns the UID and GID of `postgres` if that user exists, and otherwise of `nobody`.
fn server_ids() -> Result<(u32, u32)> {
    let users = fs::read_to_string("/etc/passwd")?;
    let ids = |wanted: &str| {
        let line = users.lines().find(|line| line.split(':').next() == Some(wanted))?;
        let mut numbers = line.split(':').skip(2);
        Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
    };
    ids("postgres")
        .or_else(|| ids("nobody"))
        .ok_or_else(|| anyhow!("no user postgres or nobody to run PostgreSQL as"))
}
