//! Reads the columns of query results without panicking.
//!
//! Servers that are derived from PostgreSQL do not always return what it would. In particular,
//! Oracle-compatible PolarDB treats the empty string as NULL, so no statement may rely on one.

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Lsn, TableOid};
use tokio_postgres::Row;
use tokio_postgres::types::FromSql;

/// Fallible access to the columns of a row.
pub(crate) trait RowAccess {
    /// The column at `index`. Fails if it has another type, or is NULL and `T` is not an `Option`.
    fn value<'a, T: FromSql<'a>>(&'a self, index: usize) -> Result<T, Fault>;

    /// The text column at `index`, with NULL read as the empty string.
    fn text(&self, index: usize) -> Result<String, Fault> {
        Ok(self.value::<Option<String>>(index)?.unwrap_or_default())
    }

    /// The LSN in the text column at `index`.
    fn lsn(&self, index: usize) -> Result<Lsn, Fault> {
        self.text(index)?
            .parse()
            .map_err(|error| Fault::new(FaultKind::Decode, "WAL position", error))
    }

    /// The `oid` column at `index`, which identifies a table.
    fn table_oid(&self, index: usize) -> Result<TableOid, Fault> {
        self.value(index).map(TableOid)
    }

    /// The table whose schema is at `index` and whose name is in the next column.
    fn table_name(&self, index: usize) -> Result<TableName, Fault> {
        Ok(TableName { schema: self.value(index)?, table: self.value(index + 1)? })
    }
}

/// Returns `tables` as a parameter of type `oid[]`.
pub(crate) fn oid_array(tables: &[TableOid]) -> Vec<u32> {
    tables.iter().map(|oid| oid.0).collect()
}

impl RowAccess for Row {
    fn value<'a, T: FromSql<'a>>(&'a self, index: usize) -> Result<T, Fault> {
        self.try_get(index).map_err(|error| {
            let column = self.columns().get(index).map_or("?", |column| column.name());
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            let message = format!("returned an unexpected value in column {column}: {cause}");
            Fault::new(FaultKind::Decode, "the source's catalog", message)
                .remedy("check that docs/compatibility.md lists this kind of server")
        })
    }
}
