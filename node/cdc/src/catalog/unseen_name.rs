//! Infers the name that a table had before any listing saw it.

use tidewire_shared::documents::spec::TableName;

/// What a table's catalog rows show of its past.
#[derive(Clone, Debug)]
pub struct NameTraces {
    /// The present name.
    pub name: TableName,
    /// The table's name within the default name of its primary key.
    pub name_in_key: Option<String>,
    /// Whether the primary key is unchanged since the transaction that created the table.
    pub is_key_original: bool,
    /// Whether the table has changed its schema since the transaction that created it.
    pub is_moved: bool,
    /// Whether it has changed its name since then.
    pub is_renamed: bool,
}

/// A former name of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnseenName {
    /// The table's primary key shows the name.
    Known(TableName),
    /// The table has had another name, which the source no longer shows.
    Unknown,
}

impl NameTraces {
    /// Returns the former name, or `None` if nothing suggests that the table has had one.
    #[must_use]
    pub fn unseen_name(self) -> Option<UnseenName> {
        // PostgreSQL names a primary key after its table, and keeps that name when the table is
        // renamed. The key does not show a former schema.
        let key_shows_first_name = self.is_key_original && self.name_in_key.is_some();
        if self.is_moved || (self.is_renamed && !key_shows_first_name) {
            return Some(UnseenName::Unknown);
        }
        let table = self.name_in_key.filter(|former| *former != self.name.table)?;
        Some(UnseenName::Known(TableName { table, ..self.name }))
    }
}
