//! Installs an application, and runs the steps of its script in `xtask/apps`.

use std::fs::{self, File};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use tidewire_testbed::process;
use tidewire_testbed::servers::cache::Cache;
use tidewire_testbed::servers::postgres::PostgresAddress;

use super::restrictions::Restrictions;
use crate::cargo;

/// The ordinary role that owns the database.
const OWNER: &str = "app";

fn scripts() -> PathBuf {
    cargo::repo_root().join("xtask/apps")
}

/// Returns the requested applications, or all if none is requested.
pub(super) fn select(requested: &[String]) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(scripts())? {
        names.extend(entry?.file_name().to_string_lossy().strip_suffix(".sh").map(str::to_owned));
    }
    names.sort();

    for name in requested {
        ensure!(names.contains(name), "no application {name}; choose from {}", names.join(", "));
    }
    names.retain(|name| requested.is_empty() || requested.contains(name));
    Ok(names)
}

/// An installed application with its database.
pub(super) struct Application<'a> {
    name: &'a str,
    database: &'a PostgresAddress,
    postgres_programs: &'a Path,
    /// The working directory of the steps, which also gets their logs.
    directory: &'a Path,
    packages: PathBuf,
}

impl<'a> Application<'a> {
    /// Installs the packages unless the cache has them, and gives the database to a new role.
    pub(super) fn install(
        name: &'a str,
        database: &'a PostgresAddress,
        postgres_programs: &'a Path,
        directory: &'a Path,
    ) -> Result<Self> {
        let key = process::run(&mut command(name, "cache_key", directory))?;
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        let packages = Cache::open()?.entry(&format!("app-{name}-{hash:016x}"), |entry| {
            process::run(command(name, "packages", entry).current_dir(entry)).map(drop)
        })?;

        database.connect()?.batch_execute(&format!(
            "CREATE ROLE {OWNER} LOGIN PASSWORD '{}'; ALTER DATABASE {name} OWNER TO {OWNER}",
            database.password
        ))?;
        Ok(Self { name, database, postgres_programs, directory, packages })
    }

    /// Returns the restrictions that the script declares.
    pub(super) fn restrictions(&self) -> Result<Restrictions> {
        Restrictions::parse(&process::run(&mut command(self.name, "restrictions", &self.packages))?)
    }

    /// Runs a function of the script as the owner of the database.
    pub(super) fn step(&self, function: &str) -> Result<()> {
        let path = self.directory.join(format!("{function}.log"));
        let log = File::create(&path)?;
        let status = command(self.name, function, &self.packages)
            // The developer's own settings could point an application at another database.
            .env_clear()
            .env("PATH", format!("{}:{}", self.postgres_programs.display(), std::env::var("PATH")?))
            .env("HOME", self.directory)
            .env("PGHOST", &self.database.host)
            .env("PGPORT", self.database.port.to_string())
            .env("PGDATABASE", &self.database.database)
            .env("PGUSER", OWNER)
            .env("PGPASSWORD", &self.database.password)
            .current_dir(self.directory)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .status()?;
        ensure!(status.success(), "{function} failed ({status}):\n{}", process::tail(&path, 1_500));
        Ok(())
    }
}

fn command(name: &str, function: &str, packages: &Path) -> Command {
    let mut command = Command::new(scripts().join("support/step.sh"));
    command.args([name, function]).arg(packages);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_name_is_refused_instead_of_selecting_nothing() {
        assert_eq!(select(&["pgbench".to_owned()]).unwrap(), ["pgbench"]);
        assert!(select(&["pgbench".to_owned(), "support".to_owned()]).is_err());
    }
}
