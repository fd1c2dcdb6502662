//! Catalog facts about a source table: its columns, their types and its unique keys.

use tidewire_shared::spec::TableName;

/// A table of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableFacts {
    /// Qualified table name.
    pub name: TableName,
    /// Object id.
    pub oid: u32,
    /// `pg_class.relkind`: `r` table, `p` partitioned, `f` foreign, `v` view, …
    pub kind: char,
    /// `pg_class.relpersistence`: `p` permanent, `u` unlogged, `t` temporary.
    pub persistence: char,
    /// `pg_class.relreplident`: `d` default, `n` nothing, `f` full, `i` index.
    pub identity: char,
    /// Whether the role of the task may use its schema.
    pub reachable: bool,
    /// Whether the role of the task may SELECT it.
    pub selectable: bool,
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
    /// Attribute numbers of the dropped columns.
    pub dropped_columns: Vec<usize>,
    /// Columns of the primary key if it is DEFERRABLE, else empty.
    pub deferrable_key: Vec<String>,
    /// Whether its last index was dropped since it was last vacuumed.
    pub lost_last_index: bool,
    /// Whether any publication lists the columns that it publishes of this table.
    pub has_column_list: bool,
    /// Whether it or one of its partitions stores values out of line. Measured only for prechecks.
    pub has_toasted_values: Option<bool>,
}

impl Default for TableFacts {
    /// An ordinary table without a name, columns or privileges.
    fn default() -> Self {
        Self {
            name: TableName { schema: String::new(), table: String::new() },
            oid: 0,
            kind: 'r',
            persistence: 'p',
            identity: 'd',
            reachable: false,
            selectable: false,
            row_security: false,
            owner: String::new(),
            superuser_owned: false,
            owned: false,
            columns: Vec::new(),
            unique_keys: Vec::new(),
            dropped_columns: Vec::new(),
            deferrable_key: Vec::new(),
            lost_last_index: false,
            has_column_list: false,
            has_toasted_values: None,
        }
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

/// A type with domains resolved to their base type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TypeFacts {
    /// Object id of the base type.
    pub oid: u32,
    /// Name of the base type.
    pub name: String,
    /// Schema of the base type.
    pub schema: String,
    /// `pg_type.typtype` of the base type: `b` base, `e` enum, `c` composite, `r` range, `m` multirange, `p` pseudo.
    pub kind: char,
    /// Base type of the innermost elements when it is an array, else 0.
    pub element: u32,
    /// `pg_type.typtype` of the element type; `b` for non-array types.
    pub element_kind: char,
    /// Name of the element type.
    pub element_name: String,
    /// Array levels between the array and `element`: 1 for an array of a domain over an array.
    pub inner_arrays: usize,
    /// The type modifier that a domain gives the base or element type.
    pub domain_modifier: Option<i32>,
    /// Labels in sort order, for an enum or an array of enums.
    pub labels: Vec<String>,
}

/// A unique index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UniqueKey {
    /// Name of the index.
    pub name: String,
    /// PRIMARY KEY.
    pub primary: bool,
    /// Chosen as replica identity.
    pub replica_identity: bool,
    /// Every column is NOT NULL.
    pub not_null: bool,
    /// Key columns in key order (INCLUDE columns left out).
    pub columns: Vec<String>,
    /// The transaction that added the key to its table, if a slot may still hold older changes.
    pub created_by: Option<u32>,
}
