//! The PostgreSQL role that tasks connect as in a chaos round. The workload uses a different role,
//! so it keeps running when this role's privileges or password change.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use postgres::Client;
use tempfile::TempDir;
use tidewire_testbed::document::quoted;

/// Name of the task's role.
pub(crate) const ROLE: &str = "carrier";

/// The task's role and the password file that nodes read.
#[derive(Debug)]
pub(super) struct Account {
    directory: TempDir,
}

impl Account {
    /// Creates the role and gives it ownership of `tables`, which it needs to publish them.
    pub(super) fn create(client: &mut Client, tables: &[&str]) -> Result<Self> {
        let account = Self { directory: TempDir::with_prefix("tidewire-account-")? };
        client.batch_execute(&format!("CREATE ROLE {ROLE} LOGIN REPLICATION PASSWORD 'first'"))?;
        account.write_password("first")?;
        for table in tables {
            let (schema, name) =
                table.split_once('.').context("table name is not schema-qualified")?;
            let table = format!("{}.{}", quoted(schema), quoted(name));
            client.batch_execute(&format!("ALTER TABLE {table} OWNER TO {ROLE}"))?;
        }
        let database: String = client.query_one("SELECT current_database()::text", &[])?.get(0);
        let database = quoted(&database);
        client.batch_execute(&format!("GRANT CREATE ON DATABASE {database} TO {ROLE}"))?;
        Ok(account)
    }

    /// Returns the document keys that connect as this role instead of the superuser.
    pub(super) fn keys(&self) -> String {
        format!("source.user: {ROLE}\nsource.password: {{file: '{}'}}", self.file().display())
    }

    /// Writes the password file that nodes read.
    pub(super) fn write_password(&self, password: &str) -> Result<()> {
        fs::write(self.file(), password).context("write the password file")
    }

    fn file(&self) -> PathBuf {
        self.directory.path().join("password")
    }
}
