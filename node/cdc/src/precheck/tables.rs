//! Checks that the selected tables exist, are logged, and can be published without breaking
//! application writes.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_delivery::precheck::{MAX_LINES, PrecheckFinding, combined, lines, listed};
use tidewire_shared::documents::spec::{
    Managed, MatchError, ObjectRule, PostgresTask, TableName, TablePattern, try_any, try_filter,
};
use tidewire_shared::documents::spelling;
use tidewire_shared::status::precheck::CheckItem;
use tidewire_shared::{Remedy, counted};

use super::SourceInput;
pub(super) use crate::precheck::assess::key;
use crate::precheck::assess::{Assessor, TableProblem, TableProblemKind};
use crate::replication::publish::has_replica_identity;
use crate::tables::objects::ListedTable;
use crate::values::facts::{SourcePrecheck, TableFacts};
use crate::values::identifier::qualified;

/// The problems that `tables_exist` reports.
const ACCESS: &[TableProblemKind] = &[
    TableProblemKind::NotATable,
    TableProblemKind::SchemaUsage,
    TableProblemKind::Ownership,
    TableProblemKind::Select,
];
/// The problems that `tables_keyed` reports.
const IDENTITY: &[TableProblemKind] = &[
    TableProblemKind::BreaksWrites,
    TableProblemKind::Unfilterable,
    TableProblemKind::IncompleteIdentity,
    TableProblemKind::PartitionIdentity,
];

/// Returns the names of the selected tables.
pub(super) fn selected<'a>(input: &SourceInput<'a>) -> impl Iterator<Item = &'a TableName> {
    input.tables.iter().map(|table| &table.name)
}

/// The tables of the task that exist, each with its rule.
pub(super) fn present<'a>(
    input: &SourceInput<'a>,
    observed: &'a SourcePrecheck,
) -> impl Iterator<Item = (&'a TableFacts, Option<&'a ObjectRule>)> {
    let facts: BTreeMap<_, _> = observed.tables.iter().map(|table| (&table.name, table)).collect();
    let objects = &input.spec.objects;
    input.tables.iter().filter_map(move |table| {
        facts.get(&table.name).map(|facts| (*facts, objects.get(table.rule)))
    })
}

/// Like [`present`], but also with the tables that the other checks omit because they wait, for
/// example for their topic. Such a table joins the task without another precheck.
pub(super) fn described<'a>(
    input: &SourceInput<'a>,
    observed: &'a SourcePrecheck,
) -> Result<Vec<(&'a TableFacts, &'a ObjectRule)>, MatchError> {
    let mut described = Vec::new();
    for table in &observed.tables {
        let rule = ObjectRule::find(&input.spec.objects, &table.name)?;
        described.extend(rule.map(|rule| (table, rule)));
    }
    Ok(described)
}

/// Returns the only item of a precheck whose rules cannot be applied to the source's tables.
#[must_use]
pub fn unresolved_tables(error: MatchError) -> CheckItem {
    PrecheckFinding::from_fault(&error.into()).item("tables_exist")
}

/// Returns the problems of the selected tables.
pub(super) fn assess(input: &SourceInput<'_>, observed: &SourcePrecheck) -> Vec<TableProblem> {
    let SourcePrecheck { server, publication, .. } = observed;
    let assessor =
        Assessor::new(input.spec, &input.spec.source.user, server.version_num, publication);

    let mut problems = Vec::new();
    for (table, rule) in present(input, observed) {
        let mut found = rule.map_or_else(Vec::new, |rule| assessor.assess(rule, table));
        if is_published_without_identity(input, observed, table) {
            found.retain(|problem| !IDENTITY.contains(&problem.kind));
        }
        problems.extend(found);
    }
    problems
}

/// Returns the descriptions and the remedies of some kinds of problems.
pub(super) fn of_kinds(
    problems: &[TableProblem],
    kinds: &[TableProblemKind],
) -> (Vec<String>, Vec<Remedy>) {
    let chosen = problems.iter().filter(|problem| kinds.contains(&problem.kind));
    chosen.map(|problem| (problem.description(), problem.remedy.clone())).unzip()
}

/// Checks that every table exists and that the role can read and publish it.
pub(super) fn exist(
    input: &SourceInput<'_>,
    observed: &SourcePrecheck,
    candidates: &[ListedTable],
    problems: &[TableProblem],
) -> PrecheckFinding {
    let existing: BTreeSet<_> = observed.tables.iter().map(|table| &table.name).collect();
    let mut found = Vec::new();
    let mut remedies = Vec::new();
    for name in selected(input).filter(|name| !existing.contains(name)) {
        let quoted = qualified(name);
        let is_shown = found.len() < MAX_LINES;
        let similar = is_shown.then(|| similar_table(name, &observed.all_tables)).flatten();
        let suggestion =
            similar.map(|name| format!("did you mean {name}? Otherwise ")).unwrap_or_default();
        found.push(format!("{quoted} does not exist"));
        remedies.push(format!("{suggestion}create {quoted}, or remove it from objects").into());
    }

    let (denied, grants) = of_kinds(problems, ACCESS);
    found.extend(denied);
    remedies.extend(grants);
    if !found.is_empty() {
        return PrecheckFinding::fail(
            lines(&found),
            "the task cannot publish all of its tables",
            combined(&remedies),
        );
    }

    match unmatched_patterns(input, candidates) {
        Ok(Some(idle)) => idle,
        Ok(None) => PrecheckFinding::pass(counted(selected(input).count(), "table")),
        Err(error) => PrecheckFinding::from_fault(&error.into()),
    }
}

/// Checks replica identities.
pub(super) fn keyed(
    input: &SourceInput<'_>,
    observed: &SourcePrecheck,
    problems: &[TableProblem],
) -> PrecheckFinding {
    let (found, remedies) = of_kinds(problems, IDENTITY);
    if found.is_empty() {
        return super::records::completeness(input, observed);
    }

    let harm = "starting the task would break the application's writes";
    let loss =
        "the key, partition or row filter result of an UPDATE or DELETE could not be determined";
    let message = match problems
        .iter()
        .filter(|problem| problem.kind == TableProblemKind::BreaksWrites)
        .count()
    {
        0 => loss.to_owned(),
        harmful if harmful == found.len() => harm.to_owned(),
        _ => format!("{harm}; {loss}"),
    };
    PrecheckFinding::fail(lines(&found), message, combined(&remedies))
}

/// Rejects temporary, unlogged and foreign tables, whose changes are not in the WAL.
pub(super) fn logged(problems: &[TableProblem]) -> PrecheckFinding {
    let (found, remedies) = of_kinds(problems, &[TableProblemKind::NotLogged]);
    if found.is_empty() {
        return PrecheckFinding::pass("every table is logged");
    }
    PrecheckFinding::fail(
        lines(&found),
        "changes to these tables are not written to the WAL",
        combined(&remedies),
    )
}

/// Returns the table that `name` probably misspells, preferring one in the same schema.
fn similar_table<'a>(name: &TableName, tables: &'a [TableName]) -> Option<&'a TableName> {
    let nearest = spelling::nearest(&name.table, tables.iter().map(|name| name.table.as_str()))?;
    tables
        .iter()
        .filter(|other| other.table == nearest)
        .max_by_key(|other| other.schema == name.schema)
}

/// Warns about include and exclude patterns that match no table, which usually indicates a typo.
fn unmatched_patterns(
    input: &SourceInput<'_>,
    candidates: &[ListedTable],
) -> Result<Option<PrecheckFinding>, MatchError> {
    let mut idle = Vec::new();
    let mut unused_excludes = Vec::new();
    for rule in &input.spec.objects {
        for pattern in &rule.patterns {
            if !try_any(input.tables, |table| pattern.matches(&table.name))? {
                idle.push(format!("`{pattern}`"));
            }
        }
        for pattern in &rule.exclude {
            if !excludes_any(candidates, rule, pattern)? {
                unused_excludes.push(format!("`{pattern}`"));
            }
        }
    }

    let mut found = vec![counted(selected(input).count(), "table")];
    let mut consequences = Vec::new();
    if !idle.is_empty() {
        found.push(format!("no table matches {}", listed(&idle, ", ")));
        consequences.push("these patterns select nothing until matching tables are created");
    }
    let mut correct = "if this is not intended, correct objects".to_owned();
    if !unused_excludes.is_empty() {
        correct
            .push_str(", but keep the former name of an excluded table, which still excludes it");
        found.push(format!("no table is excluded by {}", listed(&unused_excludes, ", ")));
        consequences.push("tables that were meant to be excluded may be replicated");
    }
    Ok((!consequences.is_empty())
        .then(|| PrecheckFinding::warn(found.join("; "), consequences.join("; "), correct)))
}

/// Whether `pattern` excludes a table. An exclusion also has no effect if the rule's patterns never
/// select the table.
fn excludes_any(
    candidates: &[ListedTable],
    rule: &ObjectRule,
    pattern: &TablePattern,
) -> Result<bool, MatchError> {
    try_any(candidates, |table| {
        Ok(try_any(&rule.patterns, |include| include.matches(&table.name))?
            && pattern.matches(&table.name)?)
    })
}

/// Whether the task reads Debezium's publication, and that publication already includes `table`
/// although the table has no replica identity. The task then breaks no UPDATE or DELETE that works
/// today.
fn is_published_without_identity(
    input: &SourceInput<'_>,
    observed: &SourcePrecheck,
    table: &TableFacts,
) -> bool {
    let mut published = observed.publication.iter().flat_map(|publication| &publication.tables);
    input.spec.format.debezium.debezium_version.is_some()
        && input.spec.source.publication != Managed::Managed
        && !has_replica_identity(table)
        && published.any(|other| other.name == table.name)
}

/// Returns the rule's `columns.include` list.
pub(super) fn included(rule: Option<&ObjectRule>) -> &[String] {
    rule.map_or(&[][..], |rule| &rule.columns.include)
}

/// Whether the existing publication includes this generated column.
pub(super) fn publishes(observed: &SourcePrecheck, table: &TableFacts, column: &str) -> bool {
    let mut published = observed.publication.iter().flat_map(|publication| &publication.tables);
    published
        .any(|entry| entry.name == table.name && entry.generated.iter().any(|name| name == column))
}

/// Returns the columns that `format` puts into the record key in place of [`key`].
pub(super) fn debezium_key(
    spec: &PostgresTask,
    table: &TableFacts,
) -> Result<Vec<String>, MatchError> {
    let options = &spec.format.debezium;
    let chosen = try_filter(&table.columns, |column| {
        table.name.has_match(&column.name, &options.key_columns)
    })?;
    Ok(if chosen.is_empty() && options.debezium_version.is_some() {
        table.debezium_key().to_vec()
    } else {
        chosen.into_iter().map(|column| column.name.clone()).collect()
    })
}
