//! Checks the columns of the selected tables and reports values that cannot be delivered.

use tidewire_delivery::precheck::{PrecheckFinding, lines, listed};
use tidewire_shared::Remedy;
use tidewire_shared::documents::spec::{Managed, ObjectRule};

use super::tables::{self, included};
use super::{SourceInput, byte_types, selection};
use crate::tables::objects::ListedTable;
use crate::values::facts::{ColumnFacts, SourcePrecheck, TableFacts};
use crate::values::identifier::{identifier, qualified};

/// `pg_type.oid` of the `oid` type, which references large objects directly or through the `lo`
/// domain.
const OID: u32 = 26;

/// Checks that every configured column exists and that all values can be encoded.
pub(super) fn types(
    input: &SourceInput<'_>,
    facts: &SourcePrecheck,
    candidates: &[ListedTable],
) -> PrecheckFinding {
    let missing = missing_partition_columns(input, facts);
    if !missing.is_empty() {
        return PrecheckFinding::fail(
            lines(&missing),
            "partitionBy refers to missing or unpublished columns",
            "correct partitionBy, or add the columns",
        );
    }
    let problems = selection::errors(input, facts);
    if !problems.is_empty() {
        return PrecheckFinding::fail(
            lines(&problems),
            "the columns, masks, rename or where options do not match the table definitions",
            "correct the task's objects, or alter the tables",
        );
    }
    if let Some(finding) = exposed(input, facts) {
        return finding;
    }
    let unknown = selection::unknown_columns(input, facts);
    if !unknown.is_empty() {
        return PrecheckFinding::fail(
            lines(&unknown),
            "the columns, masks, rename or where options refer to columns that do not exist, and a \
             mistyped name hides nothing",
            Remedy::from("correct the column names").or(
                "if a column was renamed and earlier changes are still pending, keep the old name \
             and override this check",
            ),
        )
        .overridable();
    }
    let renamed = renamed_keys(input, facts);
    if !renamed.is_empty() {
        return PrecheckFinding::fail(
            lines(&renamed),
            "renaming key columns changes the record keys, so compacted topics also keep the \
             old keys. With by_record_key, new records go to different partitions and lose \
             their order relative to old records",
            "keep the key column names, or override this check if no consumer depends on record \
             keys",
        )
        .overridable();
    }
    let encoding = format!("server_encoding {}", facts.encoding);
    // The server converts every encoding to UTF-8 except SQL_ASCII.
    if facts.encoding == "SQL_ASCII" {
        return PrecheckFinding::fail(
            encoding,
            "SQL_ASCII does not validate text, and a value that is not UTF-8 stops the task or \
             becomes a dead letter",
            "dump the database and restore it into one created with ENCODING 'UTF8'",
        )
        .overridable();
    }

    let warnings = [
        super::edits::check(input, facts, candidates),
        unused_expressions(input, facts),
        generated(input, facts),
        byte_types::check(input, facts),
    ];
    warnings
        .into_iter()
        .flatten()
        .reduce(join_warnings)
        .unwrap_or_else(|| PrecheckFinding::pass(encoding))
}

fn join_warnings(first: PrecheckFinding, second: PrecheckFinding) -> PrecheckFinding {
    PrecheckFinding::warn(
        format!("{}\n{}", first.found, second.found),
        format!("{}; {}", first.message, second.message),
        first.remedy.then(second.remedy),
    )
}

/// Warns about the column expressions that match no column.
fn unused_expressions(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Option<PrecheckFinding> {
    let unused = selection::without_effect(input, facts);
    if unused.is_empty() {
        return None;
    }
    Some(PrecheckFinding::warn(
        lines(&unused),
        "these expressions have no effect, so a column that they should hide is delivered",
        "make each expression match the whole of SCHEMA.TABLE.COLUMN, such as .*\\.card_number, \
         unless it is meant for future columns",
    ))
}

/// Refuses new rules whose order exposes a column. A task that already runs with such rules gets a
/// table warning instead.
fn exposed(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Option<PrecheckFinding> {
    let is_unchanged = input.before.is_none_or(|before| before.objects == input.spec.objects);
    if input.started_before && is_unchanged && !input.is_continued {
        return None;
    }
    match selection::exposed_columns(input, facts) {
        Err(error) => Some(PrecheckFinding::from_fault(&error.into())),
        Ok(exposed) if exposed.is_empty() => None,
        Ok(exposed) => Some(PrecheckFinding::fail(
            lines(&exposed),
            "only the first matching pattern applies, so these columns would be delivered",
            "move that entry of objects before the pattern, or exclude these tables from it",
        )),
    }
}

/// Warns about generated columns that the server does not send.
fn generated(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Option<PrecheckFinding> {
    let generated = column_names_where(input, facts, |table, rule, column| {
        !is_published(input, facts, table, included(rule), column)
    });
    if generated.is_empty() {
        return None;
    }
    let remedy = match facts.server.version_num {
        180_000.. => {
            "list the stored columns in `columns.include`, use your own publication WITH \
             (publish_generated_columns = stored), or compute the values in consumers"
        }
        _ => {
            "compute the values in consumers; publishing stored generated columns requires \
             PostgreSQL 18"
        }
    };
    let found = format!("generated columns: {}", listed(&generated, ", "));
    Some(PrecheckFinding::warn(
        found,
        "these columns are not published, so records omit them",
        remedy,
    ))
}

/// Whether records can have `column`. They have a generated column only if it is in the column
/// `list` (18+) or a user-managed publication includes it.
pub(super) fn is_published(
    input: &SourceInput<'_>,
    facts: &SourcePrecheck,
    table: &TableFacts,
    list: &[String],
    column: &ColumnFacts,
) -> bool {
    let is_listable = facts.server.version_num >= 180_000 && !column.is_virtual;
    let is_managed = input.spec.source.publication == Managed::Managed;
    !column.generated
        || (!is_managed && tables::publishes(facts, table, &column.name))
        || (is_listable && list.contains(&column.name))
}

/// Returns the key columns whose output names differ from those in the task's current spec.
fn renamed_keys(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Vec<String> {
    let Some(before) = input.before else { return Vec::new() };
    let mut renamed = Vec::new();
    for (table, rule) in tables::present(input, facts) {
        // Skip a table for which an old expression fails. The table was not delivered, and this
        // check must not refuse the update that corrects the expression.
        let old = ObjectRule::find(&before.objects, &table.name);
        let (Ok(Some(old)), Some(new)) = (old, rule) else { continue };
        for column in tables::key(table) {
            let old_name = old.rename.columns.get(column).unwrap_or(column);
            let new_name = new.rename.columns.get(column).unwrap_or(column);
            if old_name != new_name {
                renamed.push(format!(
                    "{}: {} becomes {}",
                    qualified(&table.name),
                    identifier(old_name),
                    identifier(new_name)
                ));
            }
        }
    }
    renamed
}

/// Describes the `partitionBy` columns that are missing or unpublished.
fn missing_partition_columns(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Vec<String> {
    let mut missing = Vec::new();
    for (table, rule) in tables::present(input, facts) {
        for name in rule.map_or(&[][..], |rule| &rule.partition_by) {
            let table_name = qualified(&table.name);
            let quoted = identifier(name);
            match table.columns.iter().find(|column| column.name == *name) {
                None => missing.push(format!("{table_name} has no column {quoted}")),
                Some(column) if !is_published(input, facts, table, included(rule), column) => {
                    missing
                        .push(format!("{table_name}: {quoted} is generated, and is not published"));
                }
                Some(_) => {}
            }
        }
    }
    missing
}

/// Warns that logical decoding delivers only the OIDs of large objects.
pub(super) fn large_objects(input: &SourceInput<'_>, facts: &SourcePrecheck) -> PrecheckFinding {
    if !facts.environment.large_objects {
        return PrecheckFinding::pass("the database holds no large objects");
    }
    let oids = column_names_where(input, facts, |_, _, column| column.base.oid == OID);
    if oids.is_empty() {
        return PrecheckFinding::pass("no column refers to large objects");
    }
    PrecheckFinding::warn(
        format!("large objects, and columns of type oid: {}", listed(&oids, ", ")),
        "large object contents are not decoded: records contain only their OIDs",
        "keep the content in bytea columns, or leave these columns out of the task",
    )
}

/// Returns the qualified names of the columns that satisfy `predicate`.
fn column_names_where(
    input: &SourceInput<'_>,
    facts: &SourcePrecheck,
    predicate: impl Fn(&TableFacts, Option<&ObjectRule>, &ColumnFacts) -> bool,
) -> Vec<String> {
    let mut found = Vec::new();
    for (table, rule) in tables::present(input, facts) {
        let matching = table.columns.iter().filter(|column| predicate(table, rule, column));
        let name = qualified(&table.name);
        found.extend(matching.map(|column| format!("{name}.{}", identifier(&column.name))));
    }
    found
}
