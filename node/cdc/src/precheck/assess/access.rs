//! The privileges that the task's role needs on a table.

use tidewire_shared::Remedy;
use tidewire_shared::documents::spec::{ObjectRule, SnapshotMode};

use super::identity::filter_column_names;
use super::{Assessor, TableProblem, TableProblemKind};
use crate::values::facts::{RelationKind, TableFacts};
use crate::values::identifier::{identifier, qualified};

const GIVE_ACCESS: &str = "give the role access";

pub(super) fn problems(
    assessor: &Assessor<'_>,
    rule: &ObjectRule,
    table: &TableFacts,
) -> Vec<TableProblem> {
    let role = identifier(assessor.role);
    let mut problems = Vec::new();
    if !table.reachable {
        let schema = identifier(&table.name.schema);
        let message = format!("is in schema {schema}, which {role} may not use");
        let grant = Remedy::run(GIVE_ACCESS, format!("GRANT USAGE ON SCHEMA {schema} TO {role};"));
        problems.push(TableProblem::new(TableProblemKind::SchemaUsage, table, message, grant));
    }

    if assessor.is_managed() && !table.owned && !assessor.published.contains_key(&table.name) {
        problems.push(not_owned(table, &role));
    } else if let Some(grant) = grant_for_needed_columns(assessor, rule, table, &role) {
        problems.push(TableProblem::new(
            TableProblemKind::Select,
            table,
            "is not readable by the role",
            Remedy::run(GIVE_ACCESS, grant),
        ));
    }

    if assessor.task.snapshot.mode != SnapshotMode::Never && rule.operations.insert {
        problems.extend(hidden_rows(table, assessor.role));
    }
    problems
}

/// Returns the [`select_grant`] for the columns that the task reads.
fn grant_for_needed_columns(
    assessor: &Assessor<'_>,
    rule: &ObjectRule,
    table: &TableFacts,
    role: &str,
) -> Option<String> {
    let listed = assessor.given_entry(table).and_then(|entry| entry.columns.as_ref());
    let in_filter = filter_column_names(rule);
    select_grant(
        table,
        |column| {
            let is_published = listed.is_none_or(|listed| listed.iter().any(|name| name == column));
            // A column counts as needed if a regular expression of the rule cannot be evaluated
            // for its name. The precheck and the decoder report that failure.
            is_published
                && (rule.columns.selects(&table.name, column) != Ok(false)
                    || in_filter.iter().any(|name| name == column))
        },
        role,
    )
}

fn not_owned(table: &TableFacts, role: &str) -> TableProblem {
    let owner = identifier(&table.owner);
    // Membership in a superuser role would give the task superuser privileges.
    let remedy = if table.superuser_owned {
        Remedy::run(GIVE_ACCESS, format!("ALTER TABLE {} OWNER TO {role};", qualified(&table.name)))
            .or(format!("create a publication as {owner} and set it in source.publication"))
    } else {
        Remedy::run(GIVE_ACCESS, format!("GRANT {owner} TO {role};"))
    };
    TableProblem::new(
        TableProblemKind::Ownership,
        table,
        format!("is owned by {owner}, so {role} cannot publish it"),
        remedy,
    )
}

fn hidden_rows(table: &TableFacts, role: &str) -> Option<TableProblem> {
    let problem = |message| {
        TableProblem::new(TableProblemKind::HiddenRows, table, message, read_remedy(table, role))
    };
    if table.row_security {
        let cost = Some("BYPASSRLS lets the role see every row of the tables that it may read");
        return Some(TableProblem {
            cost,
            ..problem("has row-level security that applies to the role")
        });
    }
    let has_unusable_key = !table.unusable_key_schemas.is_empty();
    has_unusable_key
        .then(|| problem("has a key whose type is in a schema that the role may not use"))
}

/// Returns the GRANT that lets `role` read the columns that a task needs, or `None` if the role can
/// already read them. `role` must be quoted.
#[must_use]
pub fn select_grant(
    table: &TableFacts,
    needs_column: impl Fn(&str) -> bool,
    role: &str,
) -> Option<String> {
    let stored = || {
        table.columns.iter().filter(|column| !column.generated).map(|column| column.name.as_str())
    };
    let missing: Vec<_> = stored()
        .filter(|name| needs_column(name) && !table.may_read(name))
        .map(identifier)
        .collect();
    // A role that may read no column at all needs a grant even if no column is missing.
    if table.selectable || (missing.is_empty() && !table.readable_columns.is_empty()) {
        return None;
    }
    let columns = if stored().all(&needs_column) {
        String::new()
    } else {
        format!(" ({})", missing.join(", "))
    };
    Some(format!("GRANT SELECT{columns} ON {} TO {role};", qualified(&table.name)))
}

/// Tells how to allow `role` to read all rows of a table.
#[must_use]
pub fn read_remedy(table: &TableFacts, role: &str) -> Remedy {
    let name = qualified(&table.name);
    let role = identifier(role);
    match (table.row_security, table.unusable_key_schemas.first(), table.selectable, table.kind) {
        (true, ..) => Remedy::run(
            "exempt the role from row-level security",
            format!("ALTER ROLE {role} BYPASSRLS;"),
        ),
        (_, Some(schema), ..) => Remedy::run(
            "let the role use the schema of the key's type",
            format!("GRANT USAGE ON SCHEMA {} TO {role};", identifier(schema)),
        ),
        (.., true, RelationKind::Partitioned) => Remedy::run(
            format!("let the role read every partition of {name}"),
            format!("GRANT SELECT ON PARTITION_NAME TO {role};"),
        )
        .or("give the table a primary key"),
        // A table without a usable key is read in `ctid` order.
        _ if !table.readable_columns.is_empty() => Remedy::run(
            "let the role read row locations",
            format!("GRANT SELECT (ctid) ON {name} TO {role};"),
        ),
        _ => {
            Remedy::run("let the role read the table", format!("GRANT SELECT ON {name} TO {role};"))
        }
    }
}
