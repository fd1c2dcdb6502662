//! Snapshots of the catalog rows that define a publication, used to detect changes to it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Xid;

/// A snapshot of a publication's catalog rows for the tables of one task.
///
/// Logical decoding uses the catalog as of each change. Removing and re-adding a table, or
/// disabling and re-enabling an operation, leaves the definition unchanged, so only the rows reveal
/// it: a re-added row has a new OID, and an updated row has a new `xmin` (PostgreSQL documentation,
/// "System Columns"; freezing preserves it). Standbys have the same rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PublicationMark {
    /// OID of the publication.
    pub oid: u32,
    /// `xmin` of its row in `pg_publication`.
    pub xmin: Xid,
    /// Rows in `pg_publication_rel`, by table OID.
    pub tables: BTreeMap<u32, CatalogRow>,
    /// Rows in `pg_publication_namespace`, by schema OID.
    pub schemas: BTreeMap<u32, CatalogRow>,
    /// Rows in `pg_depend` that link tables to a published schema, by table OID. A table that was
    /// moved out and back has a new `xmin` there. Their `oid` is the schema's.
    pub places: BTreeMap<u32, CatalogRow>,
}

/// A catalog row that adds a table or schema to a publication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CatalogRow {
    /// Hash of the table or schema name. Identifies a recreated object, whose OID has changed.
    pub name: u32,
    /// OID of the row.
    pub oid: u32,
    /// `xmin` of the row.
    pub xmin: Xid,
}
