//! What a CDC task remembers about the tables that its document excludes, filters or masks
//! (docs/guides/schema-changes.md).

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
    /// table itself, or of a table that it has been a partition of.
    pub restricted_as: Vec<TableName>,
    /// Whether only those names kept the table from being delivered at the last listing of the
    /// source. A table that waits without another name than its own has had an unknown one.
    pub is_waiting: bool,
}
