//! Standbys, their promotion, and the demotion of a primary.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use postgres::Client;

use super::{Postgres, PostgresAddress, as_server_user, chown_to_server_user, launch, programs};
use crate::scratch::Scratch;
use crate::{process, wait};

impl Postgres {
    /// Starts a streaming standby on `port` from a base backup of this server. On PostgreSQL 17 and
    /// later, it synchronizes failover slots.
    pub fn standby(&self, port: u16) -> Result<Self> {
        self.standby_with_slot(port, "standby")
    }

    /// Like [`Self::standby`], with another name for its physical slot.
    pub fn standby_with_slot(&self, port: u16, slot: &str) -> Result<Self> {
        self.create_physical_slot(slot)?;
        let folder = Scratch::new("tidewire-standby-")?;
        let programs = programs(&self.options.version, folder.path())?;
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755))?;
        let home = folder.path().join("home");
        fs::create_dir(&home)?;
        base_backup(&mut self.address.connect_to("postgres")?, self.folder.path(), &home)?;
        self.configure_standby(&home, slot)?;
        let address = PostgresAddress { port, ..self.address.clone() };
        let options = self.options.clone();
        let server = launch(&programs, folder.path(), &options, address.port)?;
        let mut started = Self { folder, programs, options, address, server };
        started.wait_ready()?;
        Ok(started)
    }

    /// Shuts this primary down, promotes `standby`, and starts again as its standby.
    pub fn switch_over_to(&mut self, standby: &Self) -> Result<()> {
        self.shut_down()?;
        standby.promote()?;
        standby.create_physical_slot("standby")?;
        standby.configure_standby(&self.folder.path().join("home"), "standby")?;
        self.resume()
    }

    fn create_physical_slot(&self, name: &str) -> Result<()> {
        let create = "SELECT pg_create_physical_replication_slot($1, true) WHERE NOT EXISTS \
                      (SELECT FROM pg_replication_slots WHERE slot_name = $1)";
        self.address.connect_to("postgres")?.query(create, &[&name])?;
        Ok(())
    }

    /// Makes the server in `home` stream from this one.
    fn configure_standby(&self, home: &Path, slot: &str) -> Result<()> {
        let data = home.join("data");
        let PostgresAddress { host, port: at, user, password, .. } = &self.address;
        let primary = format!(
            "primary_conninfo = 'host={host} port={at} user={user} password={password} \
             dbname=postgres'\nprimary_slot_name = '{slot}'\n"
        );
        let mut settings =
            "hot_standby_feedback = on\nwal_receiver_status_interval = 1\n".to_owned();
        if self.major() >= 12 {
            fs::write(data.join("standby.signal"), "")?;
            settings += &primary;
        } else {
            fs::write(data.join("recovery.conf"), primary + "standby_mode = on\n")?;
        }
        if self.major() >= 17 {
            settings += "sync_replication_slots = on\n";
        }
        fs::write(data.join("postgresql.auto.conf"), settings)?;
        chown_to_server_user(home)
    }

    /// Sets `synchronized_standby_slots` (PostgreSQL 17 and later), so that failover slots only
    /// send changes that the standby has received and that therefore survive a promotion.
    pub fn wait_for_standby(&self) -> Result<()> {
        let mut client = self.address.connect_to("postgres")?;
        client.batch_execute("ALTER SYSTEM SET synchronized_standby_slots = 'standby'")?;
        client.batch_execute("SELECT pg_reload_conf()")?;
        Ok(())
    }

    /// Waits until the standby has a valid, persistent copy of the slot.
    pub fn wait_synced(&self, slot: &str) -> Result<()> {
        let mut client = self.address.connect_to("postgres")?;
        let synced = "SELECT 1 FROM pg_replication_slots WHERE slot_name = $1::text::name AND synced \
                      AND NOT temporary AND invalidation_reason IS NULL";
        wait::until(&format!("slot {slot} is ready on the standby"), || {
            anyhow::Ok(!client.query(synced, &[&slot])?.is_empty())
        })
    }

    /// Waits until the standby has replayed the WAL that `primary` has flushed.
    pub fn wait_replayed(&self, primary: &mut Client) -> Result<()> {
        let lsn: String = primary.query_one("SELECT pg_current_wal_flush_lsn()::text", &[])?.get(0);
        let mut client = self.address.connect_to("postgres")?;
        let replayed = "SELECT pg_last_wal_replay_lsn() >= $1::text::pg_lsn";
        wait::until(&format!("the standby has replayed {lsn}"), || {
            anyhow::Ok(client.query_one(replayed, &[&lsn])?.get::<_, bool>(0))
        })
    }

    /// Promotes a standby, which starts a new timeline.
    pub fn promote(&self) -> Result<()> {
        let mut promote = as_server_user(&self.programs.join("pg_ctl"))?;
        promote
            .current_dir(self.folder.path().join("home"))
            .args(["promote", "--wait", "-D", "data"]);
        process::run(&mut promote).map(drop)
    }
}

/// Takes a base backup, like `pg_basebackup`.
fn base_backup(client: &mut Client, from: &Path, to: &Path) -> Result<()> {
    let version: i32 =
        client.query_one("SELECT current_setting('server_version_num')::int", &[])?.get(0);
    let (start, stop) = match version {
        150_000.. => ("pg_backup_start('standby', true)", "pg_backup_stop(false)"),
        _ => ("pg_start_backup('standby', true, false)", "pg_stop_backup(false, false)"),
    };
    client.query(&format!("SELECT {start}"), &[])?;
    process::run(Command::new("cp").arg("-a").arg(from.join("home/data")).arg(to.join("data")))?;
    let label: String = client.query_one(&format!("SELECT labelfile FROM {stop}"), &[])?.get(0);
    let data = to.join("data");
    fs::write(data.join("backup_label"), label)?;
    drop(fs::remove_file(data.join("postmaster.pid")));
    for slots in fs::read_dir(data.join("pg_replslot"))? {
        fs::remove_dir_all(slots?.path())?;
    }
    Ok(())
}
