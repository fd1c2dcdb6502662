//! The statements with which an administrator prepares a database for a task. They change no owner, and
//! grant no role that could become a superuser.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::TableOid;

use super::data_type::oracle;
use super::facts::{PublicationFacts, RelationKind, TableFacts};
use super::identifier::{identifier, qualified};
use super::precheck::grant_replication;
use super::publish::{has_replica_identity, unpublished_identity_column};

/// A database as the task's role sees it.
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// The name of the database.
    pub database: String,
    /// The name of the role.
    pub role: String,
    /// `server_version_num`.
    pub version_num: u32,
    /// Whether the role is known to lack the privilege to stream.
    pub lacks_replication: bool,
    /// Whether the server is Amazon RDS or Aurora.
    pub is_rds: bool,
    /// Whether the role may create a publication.
    pub may_create: bool,
    /// Whether the database has TimescaleDB.
    pub has_hypertables: bool,
    /// Whether the database has one of [`oracle_type_names`], even if no table uses it yet.
    pub has_oracle_types: bool,
    /// The tables by name, without partitions.
    pub tables: Vec<TableFacts>,
    /// The extension of each table that belongs to one.
    pub extensions: BTreeMap<TableOid, String>,
    /// The tables that lack a replica identity, or have a partition that does.
    pub without_identity: BTreeSet<TableOid>,
    /// The publication that an administrator would create, if it exists.
    pub publication: Option<PublicationFacts>,
}

/// Returns the names of the base types that `format.oracleTypes` applies to.
#[must_use]
pub fn oracle_type_names() -> Vec<&'static str> {
    oracle::COUNTERPARTS.map(|(name, _)| name).into()
}

impl Inventory {
    /// Whether the application can still update and delete rows while `table` is published.
    #[must_use]
    pub fn has_identity(&self, table: &TableFacts) -> bool {
        has_replica_identity(table)
            && !self.without_identity.contains(&table.oid)
            && (self.version_num < 180_000
                || unpublished_identity_column(table, &[], self.version_num).is_none())
    }

    /// Whether [`Self::publication`] has `table`.
    #[must_use]
    pub fn is_published(&self, table: &TableFacts) -> bool {
        self.publication.iter().flat_map(|it| &it.tables).any(|it| it.oid == table.oid)
    }

    /// Returns the statements that a task for `tables` still needs. Without the name of a `publication`,
    /// the task manages its own.
    #[must_use]
    pub fn script(&self, tables: &[&TableFacts], publication: Option<&str>) -> Vec<String> {
        let role = identifier(&self.role);
        let mut grants = BTreeSet::new();
        if self.lacks_replication {
            grants.extend(grant_replication(&role, self.is_rds).all_commands());
        }
        if publication.is_none() && !self.may_create {
            let database = identifier(&self.database);
            grants.insert(format!("GRANT CREATE ON DATABASE {database} TO {role};"));
        }
        for table in tables {
            if !table.reachable {
                let schema = identifier(&table.name.schema);
                grants.insert(format!("GRANT USAGE ON SCHEMA {schema} TO {role};"));
            }
            if publication.is_none() && !table.owned && !table.superuser_owned {
                grants.insert(format!("GRANT {} TO {role};", identifier(&table.owner)));
            } else if !table.selectable && table.readable_columns.is_empty() {
                grants.insert(format!("GRANT SELECT ON {} TO {role};", qualified(&table.name)));
            }
        }

        let mut script = Vec::from_iter(grants);
        if let Some(name) = publication {
            script.extend(self.publish(tables, &identifier(name)));
        }
        script
    }

    fn publish(&self, tables: &[&TableFacts], publication: &str) -> Vec<String> {
        let mut statements = Vec::new();
        if self.publication.is_none() {
            let options = match self.version_num {
                130_000.. => " WITH (publish_via_partition_root = true)",
                _ => "",
            };
            statements.push(format!("CREATE PUBLICATION {publication}{options};"));
        }
        for table in tables.iter().filter(|table| !self.is_published(table)) {
            let name = qualified(&table.name);
            let only = if table.kind == RelationKind::Hypertable { "" } else { "ONLY " };
            statements.push(format!("ALTER PUBLICATION {publication} ADD TABLE {only}{name};"));
        }
        statements
    }
}
