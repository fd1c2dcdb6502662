//! Finds the table that a user names among those that a task reports.

use tidewire_document::parse_table_reference;
use tidewire_shared::documents::spelling;
use tidewire_shared::{Remedy, TableReport, TaskName};
use tonic::Status;

use crate::error;

/// Maximum length of a table name. It exceeds any valid name, even if every character is an escaped
/// quote.
const NAME_BYTES_MAX: usize = 300;
/// Number of tables listed for an ambiguous name.
const CANDIDATES_MAX: usize = 5;

/// Finds a published table by its name in SQL syntax, or by the unquoted name that status shows.
/// The schema is optional if only one table has that name.
pub(super) fn find_published<'t>(
    tables: &'t [TableReport],
    text: &str,
    task: &TaskName,
) -> Result<&'t TableReport, Status> {
    let found = find_matching(tables, text)?;
    only_published(found, tables, text, task)
}

/// Like [`find_published`], but also finds the tables that have left the task with a warning.
/// Several of those can have had the same name.
pub(super) fn find_dismissible<'t>(
    tables: &'t [TableReport],
    text: &str,
    task: &TaskName,
) -> Result<Vec<&'t TableReport>, Status> {
    let found = find_matching(tables, text)?;
    let former = found.iter().find(|table| !table.published && !table.drift.is_empty());
    if former.is_some_and(|former| found.iter().all(|table| table.name == former.name)) {
        return Ok(found.into_iter().filter(|table| !table.drift.is_empty()).collect());
    }
    Ok(vec![only_published(found, tables, text, task)?])
}

/// Returns the tables that `text` can stand for.
fn find_matching<'t>(
    tables: &'t [TableReport],
    text: &str,
) -> Result<Vec<&'t TableReport>, Status> {
    if text.len() > NAME_BYTES_MAX {
        return Err(error::invalid("table", "the name is too long", "use TABLE or SCHEMA.TABLE"));
    }
    let object = format!("table {text}");
    let mut found: Vec<_> = tables.iter().filter(|table| table.name == text).collect();
    if found.is_empty() {
        let (schema, name) = parse_table_reference(text).map_err(|invalid| {
            if text.contains([',', '*', '?']) && !text.contains('"') {
                return error::invalid(
                    &object,
                    "is a list or a pattern",
                    "repeat --table for each table",
                );
            }
            error::invalid(&object, &invalid.problem, &invalid.remedy)
        })?;
        let qualified = schema.map(|schema| format!("{schema}.{name}"));
        found.extend(tables.iter().filter(|table| match &qualified {
            Some(qualified) => table.name == *qualified,
            None => unqualified(&table.name) == name,
        }));
    }
    Ok(found)
}

/// Returns the one table of `found`, which `text` names among `tables`, if that is published.
fn only_published<'t>(
    mut found: Vec<&'t TableReport>,
    tables: &[TableReport],
    text: &str,
    task: &TaskName,
) -> Result<&'t TableReport, Status> {
    let former = found.iter().copied().find(|table| table.has_left());
    found.retain(|table| !table.has_left());
    match found.as_slice() {
        [] => Err(former
            .map_or_else(|| unknown_table(tables, text, task), |table| former_table(table, task))),
        [table] if table.published => Ok(*table),
        [table] => Err(unpublished_table(table, task)),
        several => {
            let names: Vec<_> =
                several.iter().take(CANDIDATES_MAX).map(|table| &*table.name).collect();
            let message = format!("matches {} tables of task {task}", several.len());
            Err(error::invalid(
                &format!("table {text}"),
                &message,
                format!("add the schema: {}", names.join(", ")),
            ))
        }
    }
}

fn unqualified(name: &str) -> &str {
    name.split_once('.').map_or(name, |(_, table)| table)
}

fn unknown_table(tables: &[TableReport], text: &str, task: &TaskName) -> Status {
    // A shared schema would make all names look similar, so only the table names are compared.
    let wanted = unqualified(text).trim_matches('"');
    let nearest = spelling::nearest(wanted, tables.iter().map(|table| unqualified(&table.name)))
        .and_then(|nearest| tables.iter().find(|table| unqualified(&table.name) == nearest));
    let hint =
        nearest.map(|table| format!("did you mean {}? If not, ", table.name)).unwrap_or_default();
    let remedy = Remedy::run(
        format!("{hint}list the task's tables"),
        format!("tidewire task get {task} -o json"),
    );
    error::not_found(&format!("table {text} in task {task}"), remedy)
}

fn former_table(table: &TableReport, task: &TaskName) -> Status {
    let remedy = "the table has left the task; delete its topic to remove it from the status";
    error::not_found(&format!("table {} in task {task}", table.name), remedy)
}

fn unpublished_table(table: &TableReport, task: &TaskName) -> Status {
    let cause =
        table.fault.as_ref().map(|fault| format!(": {}", fault.message)).unwrap_or_default();
    let remedy = Remedy::run(
        "retry when it is published, which the status shows",
        format!("tidewire task get {task}"),
    );
    error::refused(
        &format!("table {}", table.name),
        &format!("is not published yet{cause}"),
        remedy,
    )
}

#[cfg(test)]
mod tests {
    use tidewire_proto::convert::detail_of;

    use super::*;

    /// Returns the name of the table that `text` selects, or the error's code and remedy.
    fn find(text: &str) -> String {
        let names = [
            "public.orders",
            "public.Order Items",
            "public.Users",
            "public.log",
            "audit.log",
            "public.locked",
        ];
        let table = |(name, oid): (&str, u32)| TableReport {
            published: name != "public.locked",
            ..TableReport::streaming(oid, name.to_owned())
        };
        let tables: Vec<_> = names.into_iter().zip(1..).map(table).collect();
        match find_published(&tables, text, &"shop".parse().expect("a name")) {
            Ok(table) => table.name.clone(),
            Err(status) => {
                let detail = detail_of(&status).expect("a detail");
                format!("{}: {}", detail.code, detail.remedy)
            }
        }
    }

    #[test]
    fn names_are_read_as_in_sql_or_as_status_shows_them() {
        for text in ["orders", "ORDERS", "public.orders", "Public.Orders", r#""public"."orders""#] {
            assert_eq!(find(text), "public.orders");
        }
        for text in [r#""Order Items""#, r#"public."Order Items""#, "public.Order Items"] {
            assert_eq!(find(text), "public.Order Items");
        }
        assert_eq!(find("audit.log"), "audit.log");
    }

    #[test]
    fn errors_suggest_a_fix() {
        for (text, expected) in [
            ("ordres", "not_found: did you mean public.orders? "),
            ("sales.orders", "not_found: did you mean public.orders? "),
            ("Users", "not_found: did you mean public.Users? "),
            ("public.zzz", "not_found: list the task's tables"),
            ("log", "invalid: add the schema: public.log, audit.log"),
            ("locked", "refused: retry when it is published"),
            ("shop.public.orders", "invalid: use TABLE or SCHEMA.TABLE"),
            ("public.*", "invalid: repeat --table"),
            ("public.log,public.orders", "invalid: repeat --table"),
            ("", "invalid: "),
            (&"x".repeat(10_000), "invalid: "),
        ] {
            assert!(find(text).starts_with(expected), "{text}: {}", find(text));
        }
    }
}
