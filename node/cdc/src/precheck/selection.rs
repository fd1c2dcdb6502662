//! Validates column selection, renames and row filters against the source tables.

use tidewire_shared::documents::spec::{
    MatchError, ObjectRule, PostgresTask, try_filter, try_find,
};

use super::columns::is_published;
use super::{SourceInput, tables};
use crate::decode::delivered_column;
use crate::replication::publish::{filter_columns, identity_columns};
use crate::stream::transform::mask_refusal;
use crate::tables::filter::FilterCondition;
use crate::tables::objects::ShadowedPatterns;
use crate::values::facts::{ColumnFacts, SourcePrecheck, TableFacts};
use crate::values::identifier::{identifier, qualified};

/// Reports missing included columns, excluded key columns, duplicate output names and invalid row
/// filters.
pub(super) fn errors(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Vec<String> {
    let mut problems = Vec::new();
    for (table, rule) in tables::present(input, facts) {
        let Some(rule) = rule else { continue };
        let name = qualified(&table.name);
        problems.extend(
            absent_columns(table, rule).map(|column| format!("{name} has no column {column}")),
        );
        match selection_errors(input.spec, table, rule) {
            Ok(errors) => problems.extend(errors),
            Err(error) => problems.push(format!("{name}: {error}; {}", error.remedy())),
        }
        if let Some(what) = filter_error(table, rule)
            && !filter_has_unknown_column(table, rule)
        {
            problems.push(format!("{name}: the `where` condition {what}"));
        }
        if let Some(column) = unpublished_filter_column(input, table, rule, facts) {
            problems.push(format!(
                "{name}: the `where` condition uses {}, an unpublished generated column",
                identifier(column)
            ));
        }
    }
    problems
}

/// Reports the columns that would be delivered only because of the order of the rules.
pub(super) fn exposed_columns(
    input: &SourceInput<'_>,
    facts: &SourcePrecheck,
) -> Result<Vec<String>, MatchError> {
    let rules = &input.spec.objects;
    let shadowed = ShadowedPatterns::find(rules, input.tables)?;
    let mut exposed = Vec::new();
    for (table, _) in tables::present(input, facts) {
        let columns: Vec<_> = table.columns.iter().map(|column| column.name.as_str()).collect();
        if let Some(what) = shadowed.exposure(rules, &table.name, &columns)? {
            exposed.push(format!("{}: {what}", qualified(&table.name)));
        }
    }
    Ok(exposed)
}

/// Reports unknown column names. They may be intended if changes from before a rename are still
/// pending.
pub(super) fn unknown_columns(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Vec<String> {
    let mut unknown_columns = unmatched_columns(input, facts);
    for (table, rule) in tables::present(input, facts) {
        let Some(rule) = rule.filter(|rule| filter_has_unknown_column(table, rule)) else {
            continue;
        };
        let what = filter_error(table, rule).unwrap_or_default();
        unknown_columns.push(format!("{}: the `where` condition {what}", qualified(&table.name)));
    }
    unknown_columns
}

/// Returns a column that the row filter uses but the server does not send.
fn unpublished_filter_column<'a>(
    input: &SourceInput<'_>,
    table: &'a TableFacts,
    rule: &ObjectRule,
    facts: &SourcePrecheck,
) -> Option<&'a str> {
    let condition = condition(rule)?.ok()?;
    let names: Vec<String> = condition.columns().into_iter().map(str::to_owned).collect();
    // A publication column list also includes the row filter's columns.
    let list = if rule.columns.include.is_empty() { &[][..] } else { &names };
    let mut needed = table.columns.iter().filter(|column| names.contains(&column.name));
    needed
        .find(|column| !is_published(input, facts, table, list, column))
        .map(|column| column.name.as_str())
}

/// Returns the error from parsing the row filter or binding it to `table`.
fn filter_error(table: &TableFacts, rule: &ObjectRule) -> Option<String> {
    condition(rule)?.and_then(|expression| expression.bind(&filter_columns(table))).err()
}

/// Whether the condition names a column that a table does not have.
fn filter_has_unknown_column(table: &TableFacts, rule: &ObjectRule) -> bool {
    let Some(Ok(condition)) = condition(rule) else { return false };
    condition.columns().iter().any(|name| !has_column(table, name))
}

/// Reports excluded, masked or renamed columns that exist in none of the rule's tables. A typo
/// could expose a column that was meant to be excluded.
fn unmatched_columns(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Vec<String> {
    let present = match tables::described(input, facts) {
        Ok(present) => present,
        Err(error) => return vec![error.to_string()],
    };
    let mut problems = Vec::new();
    for rule in input.spec.objects.iter().filter(|rule| names_columns(rule)) {
        let of_rule: Vec<_> = present
            .iter()
            .filter(|(_, of)| std::ptr::eq(*of, rule))
            .map(|(table, _)| *table)
            .collect();
        let masked = rule.masks.iter().flat_map(|mask| &mask.columns);
        let named = rule.columns.exclude.iter().chain(rule.rename.columns.keys()).chain(masked);
        let lost = named.filter(|name| !of_rule.iter().any(|table| has_column(table, name)));
        if let Some(first) = of_rule.first() {
            let name = qualified(&first.name);
            problems
                .extend(lost.map(|column| format!("{name} has no column {}", identifier(column))));
        }
    }
    problems
}

/// Whether `rule` excludes, renames or masks columns.
fn names_columns(rule: &ObjectRule) -> bool {
    !rule.columns.exclude.is_empty() || !rule.rename.columns.is_empty() || !rule.masks.is_empty()
}

/// Describes the column expressions that match no column in the tables of their rule.
pub(super) fn without_effect(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Vec<String> {
    let present: Vec<_> = tables::present(input, facts).collect();
    let mut found = Vec::new();
    for (index, rule) in input.spec.objects.iter().enumerate() {
        let tables = present.iter().filter(|(_, of)| of.is_some_and(|of| std::ptr::eq(of, rule)));
        let columns = || {
            let of_tables = tables.clone().map(|(table, _)| *table);
            of_tables
                .flat_map(|table| table.columns.iter().map(|column| (&table.name, &column.name)))
        };
        if columns().next().is_none() {
            continue;
        }

        let of_masks = rule.masks.iter().enumerate();
        let of_masks = of_masks.map(|(at, mask)| (format!("masks[{at}].matching"), &mask.matching));
        let of_columns = [
            ("columns.includeMatching".to_owned(), &rule.columns.include_matching),
            ("columns.excludeMatching".to_owned(), &rule.columns.exclude_matching),
        ];
        for (key, expressions) in of_columns.into_iter().chain(of_masks) {
            for regex in expressions {
                let expression = std::slice::from_ref(regex);
                // `errors` reports an expression that fails.
                if columns().all(|(table, column)| table.has_match(column, expression) == Ok(false))
                {
                    let unused = regex.as_str();
                    found.push(format!("objects[{index}].{key}: {unused} matches no column"));
                }
            }
        }
    }
    found
}

fn condition(rule: &ObjectRule) -> Option<Result<FilterCondition, String>> {
    (!rule.filter.is_empty()).then(|| FilterCondition::parse(&rule.filter))
}

fn has_column(table: &TableFacts, name: &str) -> bool {
    table.columns.iter().any(|column| column.name == name)
}

/// Returns included columns that do not exist. Excluded and renamed columns need only exist in one
/// of the rule's tables.
fn absent_columns<'a>(
    table: &'a TableFacts,
    rule: &'a ObjectRule,
) -> impl Iterator<Item = String> + 'a {
    // The route column of an outbox is needed only if the rows choose their topic.
    let of_outbox = rule.outbox.iter().flat_map(|outbox| {
        outbox.columns().filter(|name| rule.routes_rows() || **name != outbox.route)
    });
    let chosen = rule.columns.include.iter().chain(of_outbox);
    chosen.filter(|name| !has_column(table, name)).map(|name| identifier(name))
}

/// Reports excluded key columns, columns that their mask cannot be applied to, and a duplicate
/// output name.
fn selection_errors(
    spec: &PostgresTask,
    table: &TableFacts,
    rule: &ObjectRule,
) -> Result<Vec<String>, MatchError> {
    let quoted = qualified(&table.name);
    let mut problems = Vec::new();

    // Check the columns of both Debezium's key and the record key, each only once.
    let mut key = tables::debezium_key(spec, table)?;
    key.retain(|column| !tables::key(table).contains(column));
    key.extend_from_slice(tables::key(table));
    for column in &key {
        if !rule.columns.selects(&table.name, column)? {
            let column = identifier(column);
            problems.push(format!("{quoted}: {column} is part of the key and cannot be excluded"));
        }
    }

    let selected =
        try_filter(&table.columns, |column| rule.columns.selects(&table.name, &column.name))?;
    // These columns identify or partition a row, which restricts their masks.
    let locating = [&key, identity_columns(table).unwrap_or_default(), &rule.partition_by].concat();
    for column @ ColumnFacts { name, .. } in &selected {
        let Some(mask) = try_find(&rule.masks, |mask| mask.selects(&table.name, name))? else {
            continue;
        };
        let delivered = delivered_column(column, spec.format.oracle_types);
        let modifier = delivered.detail.type_modifier;
        let refusal =
            mask_refusal(mask, delivered.logical_type(), modifier, locating.contains(name));
        problems.extend(refusal.map(|reason| format!("{quoted}: {} {reason}", identifier(name))));
    }

    let mut seen = std::collections::BTreeSet::new();
    let mut output_names =
        selected.iter().map(|column| rule.rename.columns.get(&column.name).unwrap_or(&column.name));
    if let Some(duplicate) = output_names.find(|name| !seen.insert(*name)) {
        problems.push(format!("{quoted}: two columns would be named {}", identifier(duplicate)));
    }
    Ok(problems)
}
