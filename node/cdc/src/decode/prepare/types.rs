//! Resolves the column types of a Relation message by OID, independently of the table's current
//! columns.
//!
//! What an OID stands for never changes, so a type stays known after it is dropped. For a type that
//! was dropped before any lookup, the stream's Type message still names its base type.

use std::collections::HashMap;

use crate::tables::relation::{ColumnDetail, RelationColumn};
use crate::values::data_type::{DROPPED_TYPE, LogicalType, built_in, money, oracle};
use crate::values::facts::{ColumnFacts, TableFacts, TypeFacts};
use crate::values::pgoutput::RelationMessageColumn;

/// The content of a Type message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamType {
    /// OID of the column's declared type.
    pub oid: u32,
    /// Schema of the type or, for a domain, of its base type.
    pub schema: String,
    /// Name of the type or, for a domain, of its base type.
    pub name: String,
}

/// The types known on one connection, by declared OID.
#[derive(Debug, Default)]
pub(crate) struct KnownTypes {
    catalog: HashMap<u32, TypeFacts>,
    stream: HashMap<u32, StreamType>,
    /// The decimal places of `money`, unless they are those of the C locale.
    pub(crate) money_scale: Option<u32>,
}

impl KnownTypes {
    pub(crate) fn remember(&mut self, types: impl IntoIterator<Item = (u32, TypeFacts)>) {
        self.catalog.extend(types);
    }

    pub(crate) fn announce(&mut self, message: StreamType) {
        self.stream.insert(message.oid, message);
    }

    /// The Type message of `oid`, if no lookup has described that type yet.
    pub(crate) fn unresolved(&self, oid: u32) -> Option<&StreamType> {
        if self.catalog.contains_key(&oid) {
            return None;
        }
        self.stream.get(&oid)
    }

    /// Describes a column of a Relation message. NOT NULL and DEFAULT are not in the stream, and
    /// come from the current column of the same name and type.
    pub(super) fn column(
        &self,
        sent: &RelationMessageColumn<'_>,
        out_name: String,
        table: Option<&TableFacts>,
        oracle_types: bool,
    ) -> RelationColumn {
        let mut current = table.iter().flat_map(|table| &table.columns);
        let current =
            current.find(|column| column.name == sent.name && column.type_oid == sent.type_oid);
        let base = self.base(sent.type_oid);
        let money_scale =
            if money::is_money(&base) { self.money_scale.map(u32::cast_signed) } else { None };
        let current_default = match current {
            Some(column) if money_scale.is_none() => column.default.clone(),
            _ => None,
        };
        let is_domain = base.oid != sent.type_oid;
        let modifier = money_scale.or(base.domain_modifier).unwrap_or(sent.type_modifier);

        let (base, type_modifier) =
            oracle::counterpart(&base, modifier, oracle_types).unwrap_or((base, modifier));
        // PostgreSQL names an array type after its element type, with a leading underscore.
        let type_name = match base.name.strip_prefix('_') {
            Some(element) if base.element != 0 => format!("{element}[]"),
            _ => base.name,
        };
        RelationColumn {
            name: sent.name.to_owned(),
            out_name,
            type_oid: base.oid,
            type_kind: base.kind,
            type_name,
            in_identity: sent.in_identity,
            detail: ColumnDetail {
                type_modifier,
                type_dropped: self.unresolved(sent.type_oid).is_some(),
                not_null: current.is_some_and(|column| column.not_null),
                element: base.element,
                element_kind: base.element_kind,
                element_name: base.element_name,
                inner_arrays: base.inner_arrays,
                labels: base.labels,
                default: current_default,
                is_domain,
                mask: None,
            },
        }
    }

    /// Classifies the base type of `oid`.
    pub(crate) fn logical_type(&self, oid: u32) -> LogicalType {
        let base = self.base(oid);
        LogicalType::of(base.oid, base.kind, &base.name)
    }

    /// The base type of `oid`, under the name that it had when the change was written.
    fn base(&self, oid: u32) -> TypeFacts {
        let plain = TypeFacts { oid, kind: 'b', element_kind: 'b', ..TypeFacts::default() };
        match (self.catalog.get(&oid), self.stream.get(&oid)) {
            (Some(known), Some(sent)) => TypeFacts { name: sent.name.clone(), ..known.clone() },
            (Some(known), None) => known.clone(),
            // The server sends no Type message for a built-in type.
            (None, None) => plain,
            (None, Some(sent)) => match built_in::oid_of(&sent.name) {
                Some(oid) if sent.schema == "pg_catalog" => TypeFacts { oid, ..plain },
                _ => TypeFacts { name: sent.name.clone(), kind: DROPPED_TYPE, ..plain },
            },
        }
    }
}

/// Describes the type of a column in the catalog as the encoders will see it.
pub(crate) fn delivered_column(column: &ColumnFacts, oracle_types: bool) -> RelationColumn {
    let ColumnFacts { ref name, type_oid, type_modifier, .. } = *column;
    let mut types = KnownTypes::default();
    types.remember([(type_oid, column.base.clone())]);

    let sent = RelationMessageColumn { in_identity: false, name, type_oid, type_modifier };
    types.column(&sent, name.clone(), None, oracle_types)
}
