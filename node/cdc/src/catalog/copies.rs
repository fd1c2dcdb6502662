//! Recognizes the copies that migrations make of restricted tables and hidden columns, so that they
//! are held back before their first record (docs/guides/schema-changes.md).
//!
//! Only names and types are compared. The source does not record where rows have come from.

mod columns;
mod tables;

pub(crate) use columns::{ColumnReview, TypedColumn, held_column_fault};
pub(crate) use tables::{ColumnNames, RestrictedTableIndex, column_hashes, stored_definition};
