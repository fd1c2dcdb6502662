//! Reports the column types that `debezium_json` sends as bytes, because it has no encoding for
//! them.

use std::collections::BTreeMap;

use tidewire_delivery::precheck::PrecheckFinding;
use tidewire_shared::Remedy;
use tidewire_shared::documents::spec::{Format, FormatKind};

use super::columns::is_published;
use super::{SourceInput, tables};
use crate::decode::delivered_column;
use crate::encode::fields::is_sent_as_bytes;
use crate::values::facts::{ColumnFacts, SourcePrecheck};
use crate::values::identifier::{identifier, qualified};

/// Warns about each type that is sent as bytes, with its first column as an example.
pub(super) fn check(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Option<PrecheckFinding> {
    let format = &input.spec.format;
    if format.kind != FormatKind::DebeziumJson {
        return None;
    }

    let mut by_type = BTreeMap::new();
    for (table, rule) in tables::present(input, facts) {
        let Some(rule) = rule else { continue };
        for column in &table.columns {
            if rule.columns.selects(&table.name, &column.name) == Ok(true)
                && is_published(input, facts, table, &rule.columns.include, column)
            {
                by_type.entry(column.base.oid).or_insert((&table.name, column));
            }
        }
    }
    by_type.retain(|_, (_, column)| has_bytes(column, format));
    if by_type.is_empty() {
        return None;
    }

    let (found, columns): (Vec<_>, Vec<_>) = by_type
        .into_values()
        .map(|(table, column)| {
            let type_name = delivered_column(column, format.oracle_types).type_name;
            (
                format!("{type_name} (as in {}.{})", qualified(table), identifier(&column.name)),
                column,
            )
        })
        .unzip();
    Some(PrecheckFinding::warn(
        format!("types without an encoding: {}", found.join(", ")),
        "records have the text of these values as bytes, by default in base64",
        remedy(&columns, format),
    ))
}

fn has_bytes(column: &ColumnFacts, format: &Format) -> bool {
    is_sent_as_bytes(&delivered_column(column, format.oracle_types), &format.debezium)
}

/// Advises decoding the bytes in consumers, or setting a `format` key that would give one of
/// `columns` an encoding.
fn remedy(columns: &[&ColumnFacts], format: &Format) -> Remedy {
    let with_oracle = Format { oracle_types: true, ..format.clone() };
    let mut with_extensions = format.clone();
    with_extensions.debezium.extension_types = true;

    let mut remedy = Remedy::from("decode the bytes as UTF-8 in consumers");
    for (key, format) in [("oracleTypes", with_oracle), ("extensionTypes", with_extensions)] {
        if columns.iter().any(|column| !has_bytes(column, &format)) {
            remedy = remedy.or(format!("set format.{key}: true before the task first starts"));
        }
    }
    remedy
}
