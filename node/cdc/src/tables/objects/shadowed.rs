//! Finds the columns that are delivered although a rule hides them, because the patterns of earlier
//! rules select all of that rule's tables first.

use tidewire_shared::documents::spec::{
    ColumnChoice, MatchError, ObjectRule, TableName, TablePattern, try_any,
};

use super::ResolvedTable;

/// The patterns that belong to a rule that hides columns, but through which no table resolves to
/// that rule. Each comes with the rule's index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShadowedPatterns(Vec<(usize, TablePattern)>);

impl ShadowedPatterns {
    pub(crate) fn find(rules: &[ObjectRule], tables: &[ResolvedTable]) -> Result<Self, MatchError> {
        let mut shadowed = Vec::new();
        // The first rule has no earlier rule that could shadow it.
        for (index, rule) in rules.iter().enumerate().skip(1) {
            if rule.masks.is_empty() && rule.columns == ColumnChoice::default() {
                continue;
            }
            for pattern in &rule.patterns {
                let selects_a_table = try_any(tables, |resolved| {
                    Ok(resolved.rule == index && pattern.matches(&resolved.name)?)
                })?;
                if !selects_a_table {
                    shadowed.push((index, pattern.clone()));
                }
            }
        }
        Ok(Self(shadowed))
    }

    /// Describes the first of a table's `columns` that is delivered although a shadowed rule hides
    /// it. A rule that names the table overrides patterns on purpose.
    pub(crate) fn exposure(
        &self,
        rules: &[ObjectRule],
        table: &TableName,
        columns: &[&str],
    ) -> Result<Option<String>, MatchError> {
        for (index, pattern) in &self.0 {
            let shadowed = &rules[*index];
            if !pattern.matches(table)?
                || try_any(&shadowed.exclude, |exclusion| exclusion.matches(table))?
            {
                continue;
            }
            let applied =
                ObjectRule::find(rules, table)?.filter(|rule| !rule.tables.contains(table));
            let Some(applied) = applied else { return Ok(None) };
            for column in columns {
                if hides(shadowed, table, column)? && !hides(applied, table, column)? {
                    return Ok(Some(format!(
                        "objects[{index}] does not hide column {column}, because an earlier pattern \
                         takes the table"
                    )));
                }
            }
        }
        Ok(None)
    }
}

fn hides(rule: &ObjectRule, table: &TableName, column: &str) -> Result<bool, MatchError> {
    Ok(!rule.columns.selects(table, column)?
        || try_any(&rule.masks, |mask| mask.selects(table, column))?)
}
