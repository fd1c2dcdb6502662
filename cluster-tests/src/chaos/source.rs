//! The PostgreSQL source of a chaos round: the primary, an optional standby, the task's role and
//! the test tables.

use std::cell::RefCell;

use anyhow::{Context, Result};
use tidewire_testbed::document::quoted;
use tidewire_testbed::servers::postgres::major;
use tidewire_testbed::servers::{Postgres, PostgresOptions, free_port};
use tidewire_testbed::{variety, wait, workload};

use super::account::{Account, ROLE};
use super::fault::SourceAccess;
use crate::cdc::{CdcBuilder, CdcTask};
use crate::recovery;
use crate::task::{FaultTarget as _, Task as _};

/// The table created during a round. It matches `ADDED_PATTERN`.
const ADDED: &str = "public.added_1";
pub(super) const ADDED_PATTERN: &str = "public.added_*";

pub(super) struct Source {
    pub(super) primary: Postgres,
    pub(super) standby: Option<Postgres>,
    account: Account,
}

impl Source {
    /// Starts the primary, and a standby if `promoted` is set, creates the tables, and starts the
    /// task.
    pub(super) fn start(
        version: &str,
        task: CdcBuilder<'_>,
        promoted: bool,
    ) -> Result<(Self, CdcTask)> {
        let (name, value) = variety::SETTING;
        let primary = Postgres::start(PostgresOptions {
            version: version.to_owned(),
            settings: vec![(name.to_owned(), value.to_owned())],
        })?;

        let various = variety::tables(major(version));
        let mut tables = [workload::TABLES.as_slice(), &various].concat();
        let task =
            task.server(&primary).tables(&[tables.as_slice(), &[ADDED]].concat(), |client| {
                workload::create_tables(client)?;
                variety::create_tables(client)
            });
        let mut task = task.try_create()?;

        // Start the standby immediately: it cannot synchronize a slot that needs older catalog rows
        // than the standby retains.
        let standby = promoted.then(|| standby(&primary, &mut task)).transpose()?;
        task.oracle =
            task.oracle.take().map(|it| it.inserts_only(&[variety::KEYLESS]).truncated(&various));

        let account = Account::create(&mut task.client, &tables)?;
        tables.retain(|table| *table != variety::KEYLESS);
        task.document = task.document.clone().without("objects").tables(&tables, &task.name);
        task.set(&format!("source.hosts: [{}]\n{}", task.address.hosts(), account.keys()));
        task.set(&Self::extra_objects(&task.name));
        task.launch("");
        Ok((Self { primary, standby, account }, task))
    }

    /// Returns the document keys for truncates, the table without a key, and the added table.
    pub(super) fn extra_objects(topic: &str) -> String {
        format!(
            "objects.0.operations: [insert, update, delete, truncate]
             objects.1: {{tables: [{}], topic: {topic}, operations: [insert, truncate]}}
             objects.2: {{tables: ['{ADDED_PATTERN}'], topic: {topic}}}",
            variety::KEYLESS
        )
    }

    /// Creates a table, waits until every task has published it, and writes to it.
    pub(super) fn add_table(&self, task: &CdcTask) -> Result<()> {
        task.settled_owner()?;
        let mut client = task.address.connect()?;
        let table = format!("CREATE TABLE {ADDED} (id int PRIMARY KEY, note text)");
        client.batch_execute(&format!("{table}; ALTER TABLE {ADDED} OWNER TO {ROLE}"))?;
        let published = "SELECT 1 FROM pg_publication_tables \
                         WHERE schemaname || '.' || tablename = $1 HAVING count(*) = \
                         (SELECT count(*) FROM pg_replication_slots WHERE plugin = 'pgoutput' AND NOT temporary)";
        wait::until(&format!("{ADDED} is published"), || {
            anyhow::Ok(!client.query(published, &[&ADDED])?.is_empty())
        })?;
        let before = task.stable_records()?;
        let rows = format!("INSERT INTO {ADDED} SELECT g, 'new' FROM generate_series(1, 1000) g");
        client.batch_execute(&rows)?;
        client.batch_execute(&format!("UPDATE {ADDED} SET note = 'changed' WHERE id < 100"))?;
        task.wait_for_delivery(before)
    }

    /// Changes the password, and updates the password file once the task has failed to
    /// authenticate.
    pub(super) fn rotate_password(&self, task: &CdcTask) -> Result<()> {
        let rotate = || execute(task, &format!("ALTER ROLE {ROLE} PASSWORD 'second'"));
        recovery::lock_out_and_repair(task, "28P01", rotate, || {
            self.account.write_password("second")
        })
    }

    /// Temporarily removes a privilege or resource that the task needs to connect.
    pub(super) fn deny_access(&mut self, task: &CdcTask, access: SourceAccess) -> Result<()> {
        const DENIED: &str = "42501";
        const TOO_MANY: &str = "53300";
        let database = quoted(&task.address.database);
        let (revoke, grant, sqlstate) = match access {
            SourceAccess::Replication => (
                format!("ALTER ROLE {ROLE} NOREPLICATION"),
                format!("ALTER ROLE {ROLE} REPLICATION"),
                DENIED,
            ),
            SourceAccess::Connect => (
                format!("REVOKE CONNECT ON DATABASE {database} FROM PUBLIC"),
                format!("GRANT CONNECT ON DATABASE {database} TO PUBLIC"),
                DENIED,
            ),
            SourceAccess::Sessions => (
                format!("ALTER ROLE {ROLE} CONNECTION LIMIT 0"),
                format!("ALTER ROLE {ROLE} CONNECTION LIMIT -1"),
                TOO_MANY,
            ),
            SourceAccess::Walsenders => {
                let primary = RefCell::new(&mut self.primary);
                let restart_with = |settings: &[_]| primary.borrow_mut().restart_with(settings);
                let none = [variety::SETTING, ("max_wal_senders", "0")];
                let restore = || restart_with(&[variety::SETTING]);
                return recovery::inject_and_repair(
                    task,
                    TOO_MANY,
                    || restart_with(&none),
                    restore,
                );
            }
        };

        recovery::lock_out_and_repair(
            task,
            sqlstate,
            || execute(task, &revoke),
            || execute(task, &grant),
        )
    }
}

fn execute(task: &CdcTask, statement: &str) -> Result<()> {
    Ok(task.address.connect()?.batch_execute(statement)?)
}

/// Starts a standby and waits until it has the oracle's slot. The primary then sends changes to
/// logical consumers only after the standby has received them.
fn standby(primary: &Postgres, task: &mut CdcTask) -> Result<Postgres> {
    let port = free_port()?;
    let standby = primary.standby(port)?;
    standby.wait_synced(task.oracle.as_ref().context("no oracle slot")?.name())?;
    primary.wait_for_standby()?;
    task.address.standby = Some(port);
    Ok(standby)
}
