//! Catalog facts about a source table: its columns, their types and its unique keys.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::documents::spec::TableName;
pub use tidewire_shared::positions::table_catalog::{TypeFacts, UniqueKey};
use tidewire_shared::{TableOid, Xid};

use super::{RelationKind, ReplicaIdentity};

/// A table of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableFacts {
    /// Qualified table name.
    pub name: TableName,
    /// Object id.
    pub oid: TableOid,
    /// The OID of its schema.
    pub schema_oid: u32,
    /// `pg_class.relkind`.
    pub kind: RelationKind,
    /// The table whose partition it is.
    pub parent: Option<TableOid>,
    /// `pg_class.relpersistence`: `p` permanent, `u` unlogged, `t` temporary.
    pub persistence: char,
    /// `pg_class.relreplident`.
    pub identity: ReplicaIdentity,
    /// Whether the role of the task may use its schema.
    pub reachable: bool,
    /// Whether the role of the task may SELECT it.
    pub selectable: bool,
    /// The columns that the role may SELECT, if the table is not `selectable`.
    pub readable_columns: Vec<String>,
    /// Whether row-level security applies to the role of the task.
    pub row_security: bool,
    /// The role that owns it.
    pub owner: String,
    /// Whether the owner is, or can become, a superuser. Remedies must not suggest granting such a
    /// role.
    pub superuser_owned: bool,
    /// Whether the role of the task owns it (directly or by membership).
    pub owned: bool,
    /// Columns by attribute number, dropped ones left out.
    pub columns: Vec<ColumnFacts>,
    /// Unique indexes that can serve as keys: valid, not partial, no expressions, not deferrable.
    pub unique_keys: Vec<UniqueKey>,
    /// The names of the `unique_keys` that cannot order all rows: they are not B-trees, or a
    /// column's NOT NULL constraint is not validated.
    pub unordered_keys: Vec<String>,
    /// The schemas that the role may not use, among those of the types and operator classes of
    /// the key that a snapshot follows.
    pub unusable_key_schemas: Vec<String>,
    /// Attribute numbers of the dropped columns.
    pub dropped_columns: Vec<usize>,
    /// The attribute numbers of the dropped columns that a slot may still have values of, each with
    /// the transaction that dropped it.
    pub recent_drops: Vec<(u32, Xid)>,
    /// Columns of the primary key if it is DEFERRABLE, else empty.
    pub deferrable_key: Vec<String>,
    /// The columns of the first unique index by name, even if it is partial or deferrable, or
    /// allows NULL.
    pub first_unique_index: Vec<String>,
    /// Whether its last index was dropped since it was last vacuumed.
    pub lost_last_index: bool,
    /// Whether any publication lists the columns that it publishes of this table.
    pub has_column_list: bool,
    /// Whether it or one of its partitions stores values out of line. Measured only for prechecks.
    pub has_toasted_values: Option<bool>,
    /// The leaf partitions whose replica identity differs from the table's, or may be unusable.
    /// Read only for an assessment.
    pub doubtful_partitions: Vec<TableFacts>,
}

impl Default for TableFacts {
    /// An ordinary table without a name, columns or privileges.
    fn default() -> Self {
        Self {
            name: TableName { schema: String::new(), table: String::new() },
            oid: TableOid::INVALID,
            schema_oid: 0,
            kind: RelationKind::Table,
            parent: None,
            persistence: 'p',
            identity: ReplicaIdentity::Default,
            reachable: false,
            selectable: false,
            row_security: false,
            owner: String::new(),
            superuser_owned: false,
            owned: false,
            columns: Vec::new(),
            unique_keys: Vec::new(),
            readable_columns: Vec::new(),
            unordered_keys: Vec::new(),
            unusable_key_schemas: Vec::new(),
            dropped_columns: Vec::new(),
            recent_drops: Vec::new(),
            deferrable_key: Vec::new(),
            first_unique_index: Vec::new(),
            lost_last_index: false,
            has_column_list: false,
            has_toasted_values: None,
            doubtful_partitions: Vec::new(),
        }
    }
}

impl TableFacts {
    /// Returns the columns that Debezium takes as the key, unless the table has an ordinary primary
    /// key. Source: `JdbcConnection.readPrimaryKeyOrUniqueIndexNames`.
    #[must_use]
    pub fn debezium_key(&self) -> &[String] {
        match &self.deferrable_key[..] {
            _ if self.unique_keys.iter().any(|key| key.primary) => &[],
            [] => &self.first_unique_index,
            columns => columns,
        }
    }

    /// Returns each column with its attribute number.
    pub(crate) fn numbered_columns(&self) -> impl Iterator<Item = (u32, &ColumnFacts)> {
        (1..)
            .filter(|number| !self.dropped_columns.contains(&(*number as usize)))
            .zip(&self.columns)
    }

    /// Whether the role of the task may SELECT a column.
    #[must_use]
    pub fn may_read(&self, column: &str) -> bool {
        self.selectable || self.readable_columns.iter().any(|name| name == column)
    }
}

/// One column of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnFacts {
    /// Name.
    pub name: String,
    /// Declared type.
    pub type_oid: u32,
    /// Type modifier, −1 for none.
    pub type_modifier: i32,
    /// NOT NULL.
    pub not_null: bool,
    /// GENERATED … STORED or VIRTUAL.
    pub generated: bool,
    /// GENERATED … VIRTUAL. Such a column cannot be published.
    pub is_virtual: bool,
    /// DEFAULT, as PostgreSQL prints it.
    pub default: Option<String>,
    /// The declared type with domains resolved.
    pub base: TypeFacts,
}

/// Where the rows of a table are stored, and how DDL has treated them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageFacts {
    /// `pg_class.relfilenode` of the table or of each of its partitions, by OID.
    pub files: BTreeMap<TableOid, u32>,
    /// The transaction that attached each partition, or published each chunk.
    pub attached_by: BTreeMap<TableOid, Xid>,
    /// The partitions that may have rows.
    pub occupied: BTreeSet<TableOid>,
    /// The partitions that were created as partitions, and so never had rows outside the table.
    pub native: BTreeSet<TableOid>,
    /// The chunks that TimescaleDB has compressed.
    pub compressed: BTreeSet<TableOid>,
    /// The columns that were added with a value for the existing rows.
    pub filled_columns: Vec<String>,
    /// The columns whose enum type has had a label renamed or added since the column was added or
    /// last altered.
    pub relabeled_columns: Vec<String>,
    /// For each column of a composite type, a text that changes with the fields of that type.
    pub composite_columns: BTreeMap<String, String>,
    /// The newest transaction that altered a column or its enum, or replaced a file.
    pub altered_by: Option<Xid>,
    /// The newest such transaction of the table itself, if that has altered a column.
    pub columns_altered_by: Option<Xid>,
}

/// The schema in which TimescaleDB creates chunks by default.
pub const CHUNK_SCHEMA: &str = "_timescaledb_internal";

/// A TimescaleDB hypertable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hypertable {
    /// Its OID.
    pub oid: TableOid,
    /// Its name.
    pub name: TableName,
    /// Its present chunks, which may have been renamed.
    pub chunks: BTreeSet<TableOid>,
    /// The schema of its new chunks, and the `PREFIX` of their names, `PREFIX_NUMBER_chunk`.
    pub chunk_prefix: TableName,
}
