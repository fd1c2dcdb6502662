//! Upgrades a server with `pg_upgrade`.

use anyhow::Result;

use super::{
    PASSWORD, Postgres, PostgresOptions, STOP_GRACE, as_server_user, initialize, launch, major,
    programs,
};
use crate::process::{self, Signal};
use crate::scratch::Scratch;

impl Postgres {
    /// Stops the server, and starts its data under `version` on the same port. Both versions must
    /// end with [`CONDA`](super::CONDA), because the other builds lack the programs.
    pub fn upgrade(mut self, version: &str) -> Result<Self> {
        let folder = Scratch::new("tidewire-postgres-")?;
        let programs = programs(version, folder.path())?;
        // Both clusters must agree on checksums, which are the default from 18.
        let lacks_checksums = major(version) >= 18 && self.major() < 18;
        let flags = Vec::from_iter(lacks_checksums.then_some("--no-data-checksums"));
        initialize(&programs, folder.path(), major(version), &flags)?;
        self.server.stop(Signal::INT, STOP_GRACE);
        let (home, settings) = (folder.path().join("home"), "-c wal_level=logical -c fsync=off");
        let mut upgrade = as_server_user(&programs.join("pg_upgrade"))?;
        upgrade.current_dir(&home).env("PGPASSWORD", PASSWORD);
        upgrade.args(["--username=postgres", "--no-sync", "-o", settings, "-O", settings]);
        upgrade.arg("--old-bindir").arg(&self.programs);
        upgrade.arg("--old-datadir").arg(self.folder.path().join("home/data"));
        process::run(upgrade.arg("--new-datadir").arg(home.join("data")))?;
        let options = PostgresOptions { version: version.to_owned(), ..self.options };
        let server = launch(&programs, folder.path(), &options, self.address.port)?;
        let mut upgraded = Self { server, folder, programs, options, address: self.address };
        upgraded.wait_ready()?;
        Ok(upgraded)
    }
}
