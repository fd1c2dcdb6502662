//! What a CDC task remembers about the tables and schemas that its document excludes, filters or
//! masks (docs/guides/schema-changes.md).

use std::collections::BTreeMap;

use crate::TableOid;
use crate::documents::spec::TableName;

/// The tables that a document restricts, by OID. Most of the excluded ones have no catalog entry.
pub type RestrictedTables = BTreeMap<TableOid, RestrictedTable>;

/// A table that the document restricts, or did before DDL gave the table another name or parent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RestrictedTable {
    /// The table's last known name, which identifies it in another database.
    pub name: TableName,
    /// The names under which the document restricts the table, oldest first. Each is a name of the
    /// table itself, of a table that it has been a partition of, or of one that it looks like a
    /// copy of.
    pub restricted_as: Vec<TableName>,
    /// Whether only those names kept the table from being delivered at the last listing of the
    /// source. A table that waits without another name than its own has had an unknown one.
    pub is_waiting: bool,
    /// Whether it has got one of those names because it looks like a copy.
    pub is_copy: bool,
    /// The sorted hashes of its column names, by which its copies are recognized. Empty for a
    /// partition. Release 0.7.0 did not store them.
    pub columns: Vec<u32>,
}

/// The schemas in which a document can restrict tables, by OID.
pub type RestrictedSchemas = BTreeMap<u32, RestrictedSchema>;

/// A schema in which the document can restrict tables, or could before the schema was renamed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RestrictedSchema {
    /// The schema's last known name, which identifies it in another database.
    pub name: String,
    /// The names under which the document can restrict its tables, oldest first.
    pub restricted_as: Vec<String>,
}
