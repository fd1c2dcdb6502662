//! A table as the encoders see it: its columns and their base types, its key, its partitioning
//! columns and its topic. The decoder derives it once per Relation message.

use std::sync::Arc;

use tidewire_shared::documents::spec::{
    DebeziumOptions, HashAlgorithm, Outbox, TableName, TopicRewrite,
};
use tidewire_shared::{Fault, FaultKind, Secret, TableOid};

use crate::values::data_type::{LogicalType, built_in};
use crate::values::facts::{ReplicaIdentity, UniqueKey};
use crate::values::identifier::qualified;

/// A table as one Relation message describes it, prepared for the encoders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relation {
    /// The table's OID.
    pub oid: TableOid,
    /// The source schema and name, used for partitioning and in errors.
    pub name: TableName,
    /// The schema and name written to records.
    pub out_name: TableName,
    /// The database name written to records; `None` uses the source's name.
    pub out_database: Option<String>,
    /// Index of its topic in [`super::table_rules::TaskTables::topics`].
    pub topic: u16,
    /// Whether its rows are table rows, outbox events or logical decoding messages.
    pub purpose: RelationPurpose,
    /// `pg_class.relreplident`.
    pub identity: ReplicaIdentity,
    /// The columns, in row image order.
    pub columns: Vec<RelationColumn>,
    /// Indexes of the key columns, in key order; empty without a key.
    pub key: Vec<usize>,
    /// `false` if later DDL has made it impossible to determine the key. `key` is then the replica
    /// identity index, if there is one.
    pub key_known: bool,
    /// Indexes of the partitioning columns under `by_primary_key`; may be empty.
    pub partition_columns: Vec<usize>,
    /// The unique keys covered by `columns`: the primary key first, then by name. They use output
    /// column names.
    pub unique_keys: Vec<UniqueKey>,
    /// Indexes of the columns that Debezium takes as the key, if they are not those of `key`. They
    /// need not be unique, nor part of the replica identity.
    pub debezium_key: Option<Vec<usize>>,
}

impl Relation {
    /// The remedy for the errors of [`Self::rekeyed`].
    pub(crate) const REKEY_REMEDY: &str =
        "correct format.keyColumns or the masks, or add a primary key";

    /// Returns the table with the record key that `options` configure, or `None` if the table keeps
    /// its own key.
    ///
    /// # Errors
    /// `Configuration` if an expression cannot be evaluated, or a column of that key is masked.
    pub fn rekeyed(&self, options: &DebeziumOptions) -> Result<Option<Self>, Fault> {
        if self.purpose != RelationPurpose::Table {
            return Ok(None);
        }

        let mut key = Vec::new();
        for expression in &options.key_columns {
            for (index, column) in self.columns.iter().enumerate() {
                if !key.contains(&index)
                    && self.name.has_match(&column.name, std::slice::from_ref(expression))?
                {
                    key.push(index);
                }
            }
        }
        let key = if !key.is_empty() {
            Some(key).filter(|key| *key != self.key)
        } else if options.debezium_version.is_some() {
            self.debezium_key.clone()
        } else {
            None
        };

        let mut columns = key.iter().flatten().map(|index| &self.columns[*index]);
        if let Some(masked) = columns.find(|column| column.detail.mask.is_some()) {
            let message =
                format!("column {} is part of the record key, so it cannot be masked", masked.name);
            return Err(Fault::new(
                FaultKind::Configuration,
                format!("table {}", self.name),
                message,
            )
            .remedy(Self::REKEY_REMEDY));
        }

        Ok(key.map(|key| Self { debezium_key: Some(key.clone()), key, ..self.clone() }))
    }

    /// Whether this is a result of [`Self::rekeyed`].
    #[inline]
    pub(crate) fn is_rekeyed(&self) -> bool {
        self.debezium_key.as_ref() == Some(&self.key)
    }

    /// Returns the output name of the source database `database`.
    #[must_use]
    pub fn database<'a>(&'a self, database: &'a str) -> &'a str {
        self.out_database.as_deref().unwrap_or(database)
    }

    /// Returns the columns that decide a record's key and partition, the key first.
    #[must_use]
    pub fn locating_columns(&self) -> Vec<usize> {
        let others = self.partition_columns.iter().filter(|at| !self.key.contains(at));
        self.key.iter().chain(others).copied().collect()
    }

    /// Returns the TRUNCATE statement to write to records, using output names.
    pub(crate) fn truncate_statement(&self) -> String {
        format!("TRUNCATE TABLE {}", qualified(&self.out_name))
    }
}

/// What the rows of a [`Relation`] are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RelationPurpose {
    /// The rows of a table.
    Table,
    /// Events in an outbox table.
    Outbox(Arc<OutboxRoute>),
    /// Logical decoding messages.
    Messages,
}

/// The columns and the topics of one outbox table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboxRoute {
    /// The columns of an event.
    pub columns: Outbox,
    /// The topic with `{route}` in it, or `None` if all rows go to the table's topic.
    pub template: Option<String>,
    /// Renames applied to the resulting topic.
    pub rewrites: Vec<TopicRewrite>,
}

/// One column of a [`Relation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelationColumn {
    /// The source name, used in errors.
    pub name: String,
    /// The name written to records.
    pub out_name: String,
    /// The OID of the base type, after resolving domains.
    pub type_oid: u32,
    /// `pg_type.typtype` of that type; `?` if it was dropped before it could be looked up.
    pub type_kind: char,
    /// Name of that type, `int4[]` for arrays; may be empty for a built-in type.
    pub type_name: String,
    /// Whether the column is in the replica identity, so that its old value is known for every
    /// update and delete.
    pub in_identity: bool,
    /// Additional metadata for typed formats.
    pub detail: ColumnDetail,
}

impl RelationColumn {
    /// Classifies the column's base type.
    pub(crate) fn logical_type(&self) -> LogicalType {
        LogicalType::of(self.type_oid, self.type_kind, &self.type_name)
    }

    /// For an array, returns the innermost element type and the number of array types around it.
    /// That is more than one for an array of a domain over an array.
    pub(crate) fn element_type(&self) -> Option<(LogicalType, usize)> {
        let ColumnDetail { element, element_kind, element_name, inner_arrays, .. } = &self.detail;
        let oid = if *element == 0 { built_in::element_of(self.type_oid)? } else { *element };
        Some((LogicalType::of(oid, *element_kind, element_name), 1 + inner_arrays))
    }
}

/// Column metadata that typed formats need in addition to the type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnDetail {
    /// The type modifier, or −1 if none. For a domain, the modifier of its base type. For `money`,
    /// its decimal places unless they are two.
    pub type_modifier: i32,
    /// The type was dropped before it could be looked up. If it was a domain, its modifier is lost.
    pub type_dropped: bool,
    /// Whether the column is declared NOT NULL.
    pub not_null: bool,
    /// The element type's OID for an array; otherwise 0.
    pub element: u32,
    /// `pg_type.typtype` of the element type.
    pub element_kind: char,
    /// Name of the element type.
    pub element_name: String,
    /// Array levels between the array and `element`.
    pub inner_arrays: usize,
    /// The ordered labels of an enum or an array of enums.
    pub labels: Vec<String>,
    /// DEFAULT, as PostgreSQL prints it.
    pub default: Option<String>,
    /// Whether the declared type is a domain.
    pub is_domain: bool,
    /// The mask that has been applied to its values.
    pub mask: Option<Arc<ColumnMask>>,
}

impl Default for ColumnDetail {
    fn default() -> Self {
        Self {
            type_modifier: -1,
            type_dropped: false,
            not_null: false,
            element: 0,
            element_kind: 'b',
            element_name: String::new(),
            inner_arrays: 0,
            labels: Vec::new(),
            default: None,
            is_domain: false,
            mask: None,
        }
    }
}

/// The mask of one column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColumnMask {
    /// Replaces every value, including one that was not sent.
    Replace {
        /// The replacement.
        text: String,
        /// Whether NULL stays NULL.
        keeps_null: bool,
    },
    /// Replaces a value with a digest in hexadecimal, cut to the column's declared length.
    Hash {
        /// The hash function.
        algorithm: HashAlgorithm,
        /// The bytes that precede the value.
        salt: Secret,
        /// Whether the value is first serialized as a Java string.
        is_serialized: bool,
    },
    /// Keeps this many characters, or bytes of a `bytea`.
    Truncate(usize),
}
