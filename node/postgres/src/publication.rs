//! Reads, creates, alters and drops publications, and detects incompatible changes to them.

mod contents;

pub use contents::{fetch, filtered_tables};
use tidewire_cdc::replication::publish::{
    self, PublicationComment, PublicationDiff, PublicationPlan, PublishTable,
};
use tidewire_cdc::values::facts::{PublicationFacts, PublishedTable};
use tidewire_cdc::values::remedy::then_repair;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid, Xid};

use crate::row::{RowAccess, oid_array};
use crate::{Sql, hypertables, quote};

/// The most tables that one transaction adds to a publication. It holds a lock for each, and with
/// the default settings, all sessions of a server share about 7,000 locks.
pub const MAX_LOCKED_TABLES: usize = 4_000;

const GENERATED_COLUMNS: &str = "publish_generated_columns = stored";

fn object(name: &str) -> String {
    format!("publication {name}")
}

/// Builds CREATE and COMMENT as one query string, so that they run in one transaction.
fn create_statement(version_num: u32, name: &str, plan: &PublicationPlan) -> Result<String, Fault> {
    let tables = plan.tables.iter().map(table_entry).collect::<Result<Vec<_>, _>>()?;
    let list = match tables.as_slice() {
        [] => String::new(),
        tables => format!(" FOR TABLE {}", tables.join(", ")),
    };
    let mut options = options(version_num, plan);
    if publish::publishes_generated(version_num) {
        options = format!("{options}, {GENERATED_COLUMNS}");
    }
    let name = quote::identifier(name)?;
    Ok(format!(
        "CREATE PUBLICATION {name}{list} WITH ({options}); {}",
        comment(&name, &publish::format_comment(&plan.tables))?
    ))
}

/// A publication to create or alter.
#[derive(Clone, Copy, Debug)]
pub struct PublicationStep<'a> {
    /// Publication name.
    pub name: &'a str,
    /// The desired definition.
    pub plan: &'a PublicationPlan,
    /// The changes to apply, or `None` to create the publication.
    pub alignment: Option<&'a PublicationDiff>,
}

/// Creates or alters publications in one transaction, so that a table moving between them is
/// published at every LSN.
///
/// # Errors
/// `SourceDenied` without ownership of the publication and tables; `SourceState` if one of them
/// does not exist, or a publication to be created already does; `SourceBusy` if a name no longer
/// stands for the table that `tables` gives for it.
pub async fn align(
    sql: &Sql,
    steps: &[PublicationStep<'_>],
    tables: &[(&TableName, TableOid)],
) -> Result<(), Fault> {
    const REPLACED: &str = "SELECT FROM unnest($1::text[], $2::oid[]) AS w(name, id) \
        WHERE to_regclass(w.name)::oid IS DISTINCT FROM w.id";
    let Some(first) = steps.first() else { return Ok(()) };
    let object = object(first.name);
    let statements = statements(sql.version_num(), steps)?;
    let names = tables.iter().map(|(name, _)| quote::table(name)).collect::<Result<Vec<_>, _>>()?;
    let oids: Vec<_> = tables.iter().map(|(_, oid)| *oid).collect();

    // The statements lock their tables, so the check holds until the commit.
    let altered = async {
        sql.run(&object, &format!("BEGIN; {statements}")).await?;
        if sql.all(REPLACED, &[&names, &oid_array(&oids)]).await?.is_empty() {
            for step in steps {
                hypertables::align_chunks(sql, step.name, &oids).await?;
            }
            return sql.run(&object, "COMMIT").await;
        }
        Err(Fault::new(
            FaultKind::SourceBusy,
            &object,
            "a table was replaced while it was being published",
        ))
    };

    let result = altered.await;
    if result.is_err() {
        sql.run(&object, "ROLLBACK").await?;
    }
    result
}

fn statements(version_num: u32, steps: &[PublicationStep<'_>]) -> Result<String, Fault> {
    let statements = steps
        .iter()
        .map(|step| step_statement(version_num, step))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(statements.join("; "))
}

fn step_statement(version_num: u32, step: &PublicationStep<'_>) -> Result<String, Fault> {
    match step.alignment {
        Some(alignment) => align_statement(version_num, step, alignment),
        None => create_statement(version_num, step.name, step.plan),
    }
}

fn align_statement(
    version_num: u32,
    step: &PublicationStep<'_>,
    alignment: &PublicationDiff,
) -> Result<String, Fault> {
    let name = quote::identifier(step.name)?;
    let mut statements = Vec::new();
    if !alignment.drop.is_empty() {
        let tables =
            alignment.drop.iter().map(quote::only).collect::<Result<Vec<_>, _>>()?.join(", ");
        statements.push(format!("ALTER PUBLICATION {name} DROP TABLE {tables}"));
    }
    if !alignment.add.is_empty() {
        let tables =
            alignment.add.iter().map(table_entry).collect::<Result<Vec<_>, _>>()?.join(", ");
        statements.push(format!("ALTER PUBLICATION {name} ADD TABLE {tables}"));
    }
    if alignment.publish {
        let options = options(version_num, step.plan);
        statements.push(format!("ALTER PUBLICATION {name} SET ({options})"));
    }
    if alignment.generated_columns {
        statements.push(format!("ALTER PUBLICATION {name} SET ({GENERATED_COLUMNS})"));
    }
    statements.push(comment(&name, &alignment.comment)?);
    Ok(statements.join("; "))
}

/// Returns a table's entry in `FOR TABLE` or `ADD TABLE`, with its column list and row filter.
fn table_entry(table: &PublishTable) -> Result<String, Fault> {
    let mut text = quote::only(&table.name)?;
    if let Some(columns) = &table.columns {
        let columns: Result<Vec<_>, _> =
            columns.iter().map(|column| quote::identifier(column)).collect();
        text.push_str(&format!(" ({})", columns?.join(", ")));
    }
    if let Some(row_filter) = &table.row_filter {
        text.push_str(&format!(" WHERE ({row_filter})"));
    }
    Ok(text)
}

/// Returns the options that decide which changes a managed publication includes, and under which
/// names.
fn options(version_num: u32, plan: &PublicationPlan) -> String {
    let mut options =
        format!("publish = '{}'", publish::operation_names(&[plan.publish]).join(", "));
    if publish::publishes_roots(version_num) {
        options.push_str(", publish_via_partition_root = true");
    }
    options
}

fn comment(quoted: &str, note: &str) -> Result<String, Fault> {
    Ok(format!("COMMENT ON PUBLICATION {quoted} IS {}", quote::literal(note)?))
}

/// Re-enables `publish_via_partition_root`.
///
/// # Errors
/// `SourceDenied` if the role does not own the publication.
pub async fn enable_via_root(sql: &Sql, name: &str) -> Result<(), Fault> {
    let quoted = quote::identifier(name)?;
    let statement = format!("ALTER PUBLICATION {quoted} SET (publish_via_partition_root = true)");
    sql.run(&object(name), &statement).await
}

/// Returns the publication's comment, which records its tables, if there is one.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn note(sql: &Sql, name: &str) -> Result<Option<PublicationComment>, Fault> {
    let statement = "SELECT d.description, d.xmin::text FROM pg_publication p \
         JOIN pg_description d ON d.classoid = 'pg_publication'::regclass \
         AND d.objoid = p.oid AND d.objsubid = 0 WHERE p.pubname = $1::text::name";
    let object = object(name);
    let rows = sql.query_for(&object, statement, &[&name]).await?;
    let Some(row) = rows.first() else { return Ok(None) };
    Ok(Some(PublicationComment {
        text: row.value(0)?,
        transaction: parse_xid(&object, row.value(1)?)?,
    }))
}

/// Parses the transaction ID in an `xmin` value.
pub(crate) fn parse_xid(object: &str, text: &str) -> Result<Xid, Fault> {
    text.parse().map(Xid).map_err(|_| {
        Fault::new(
            FaultKind::Internal,
            object,
            format!("has a catalog row with invalid xmin {text:?}"),
        )
    })
}

/// Adds a table to the publication.
///
/// # Errors
/// `SourceDenied` without ownership of both; `SourceState` when one of them does not exist.
pub async fn add_table(sql: &Sql, name: &str, table: &TableName) -> Result<(), Fault> {
    let publication = quote::identifier(name)?;
    let table = quote::only(table)?;
    sql.run(&object(name), &format!("ALTER PUBLICATION {publication} ADD TABLE {table}")).await
}

/// Drops the publication if it exists. That locks each of its entries, so a large publication is
/// first reduced in several transactions.
///
/// # Errors
/// `SourceDenied` if the role does not own the publication.
pub async fn drop(sql: &Sql, name: &str) -> Result<(), Fault> {
    // Removing a table locks both the table and its entry.
    let excess = format!(
        "SELECT n.nspname::text, c.relname::text FROM pg_publication p \
         JOIN pg_publication_rel r ON r.prpubid = p.oid JOIN pg_class c ON c.oid = r.prrelid \
         JOIN pg_namespace n ON n.oid = c.relnamespace WHERE p.pubname = $1::text::name \
         AND has_schema_privilege(n.oid, 'USAGE') OFFSET {MAX_LOCKED_TABLES}"
    );
    let object = object(name);
    let quoted = quote::identifier(name)?;
    for rows in sql.query_for(&object, &excess, &[&name]).await?.chunks(MAX_LOCKED_TABLES / 2) {
        let tables = rows.iter().map(|row| quote::only(&row.table_name(0)?));
        let tables = tables.collect::<Result<Vec<_>, _>>()?.join(", ");
        sql.run(&object, &format!("ALTER PUBLICATION {quoted} DROP TABLE {tables}")).await?;
    }
    sql.run(&object, &format!("DROP PUBLICATION IF EXISTS {quoted}")).await
}

/// Checks that the publication still covers everything it did when the task started. Additions are
/// allowed. Call this every 10 s, because PostgreSQL 18+ silently skips the changes of a missing
/// publication.
///
/// # Errors
/// `SourceState` if the publication was dropped or recreated, or no longer publishes an expected
/// table, operation, row or column.
pub fn compare(
    expected: &PublicationFacts,
    current: Option<&PublicationFacts>,
) -> Result<(), Fault> {
    let Some(current) = current else { return Err(dropped_error(&expected.name)) };
    let state =
        |message: String| Fault::new(FaultKind::SourceState, object(&current.name), message);

    if current.oid != expected.oid {
        return Err(state(format!(
            "was dropped and created again (oid {} instead of {})",
            current.oid, expected.oid
        ))
        .remedy(data_loss_remedy("changes in between")));
    }
    if current.via_root != expected.via_root {
        let restore = format!("SET (publish_via_partition_root = {})", expected.via_root);
        return Err(state("publish_via_partition_root was changed".into())
            .remedy(Remedy::run("restore the option", alter(current, &restore))));
    }
    if let Some(operation) = current.missing(&[expected.operations()]).first() {
        return Err(state(format!("no longer publishes {operation}")).remedy(
            "restore the publish option; changes omitted in the meantime are lost to this \
                 task",
        ));
    }

    let by_oid = current.by_oid();
    let by_name = current.by_name();
    expected.tables.iter().try_for_each(|table| match by_oid.get(&table.oid) {
        Some(now) if now.name != table.name => {
            Err(publish::renamed(&current.name, &table.name, &now.name))
        }
        _ => compare_table(table, by_name.get(&table.name).copied(), current),
    })
}

/// Checks that a table is still published as expected. `table` is the entry in `current` that has
/// the expected name.
fn compare_table(
    expected: &PublishedTable,
    table: Option<&PublishedTable>,
    current: &PublicationFacts,
) -> Result<(), Fault> {
    let name = &expected.name;
    let state =
        |message: String| Fault::new(FaultKind::SourceState, object(&current.name), message);

    let Some(table) = table else {
        if let Some(excepted) = current.exception(name) {
            let remedy = then_repair(excepted.remedy(&current.name));
            return Err(state(format!("no longer includes table {name}")).remedy(remedy));
        }
        let add = quote::only(name).unwrap_or_default();
        return Err(state(format!("no longer includes table {name}")).remedy(Remedy::run(
            "add the table back; its changes until then are lost to this task",
            alter(current, &format!("ADD TABLE {add}")),
        )));
    };
    if table.oid != expected.oid {
        let message = format!("table {name} was dropped and created again");
        return Err(state(message).remedy(data_loss_remedy("its changes until now")));
    }
    if table.row_filter.is_some() && table.row_filter != expected.row_filter {
        return Err(state(format!("the row filter of {name} was changed"))
            .remedy("revert the row filter; rows omitted in the meantime are lost to this task"));
    }

    let narrower = match (&table.columns, &expected.columns) {
        (None, _) => false,
        (Some(_), None) => true,
        (Some(now), Some(before)) => before.iter().any(|column| !now.contains(column)),
    };
    if narrower {
        return Err(state(format!("publishes fewer columns of {name} than before")).remedy(
            "revert the column list; values omitted in the meantime are lost to this task",
        ));
    }
    Ok(())
}

fn alter(publication: &PublicationFacts, change: &str) -> String {
    let name = quote::identifier(&publication.name).unwrap_or_default();
    format!("ALTER PUBLICATION {name} {change};")
}

fn dropped_error(name: &str) -> Fault {
    Fault::new(FaultKind::SourceState, object(name), "was dropped or renamed")
        .remedy(data_loss_remedy("changes since then"))
}

/// Returns the remedy for continuing without the lost changes.
fn data_loss_remedy(lost: &str) -> Remedy {
    Remedy::recover(format!("continue without {lost}, which may be lost, and repair the tables"))
}

#[cfg(test)]
mod tests {
    use tidewire_shared::documents::spec::Operations;

    use super::*;

    fn name(table: &str) -> TableName {
        TableName { schema: "s".into(), table: table.into() }
    }

    fn published(table: &str) -> PublishedTable {
        let oid = TableOid(u32::from(table.as_bytes()[0]));
        let (row_filter, columns, generated) = (None, None, Vec::new());
        PublishedTable { name: name(table), oid, row_filter, columns, generated }
    }

    fn publication() -> PublicationFacts {
        PublicationFacts {
            oid: 1,
            name: "p".into(),
            all_tables: false,
            insert: true,
            update: true,
            delete: true,
            truncate: false,
            via_root: true,
            generated_columns: false,
            tables: vec![published("a"), published("b")],
            excepted: Vec::new(),
        }
    }

    #[test]
    fn additions_are_allowed() {
        let mut current = publication();
        current.truncate = true;
        current.tables.push(published("c"));
        assert_eq!(compare(&publication(), Some(&current)), Ok(()));
    }

    #[test]
    fn every_narrowing_is_an_error() {
        assert!(compare(&publication(), None).is_err());
        let narrowings: [fn(&mut PublicationFacts); 9] = [
            |p| p.oid = 2,
            |p| p.update = false,
            |p| p.via_root = false,
            |p| p.tables.truncate(1),
            |p| p.tables[0].oid = TableOid(8),
            |p| p.tables[0].name = name("z"),
            |p| p.tables[0].row_filter = Some("(id > 3)".into()),
            |p| p.tables[0].columns = Some(vec!["id".into()]),
            |p| p.tables.clear(),
        ];
        for narrow in narrowings {
            let mut current = publication();
            narrow(&mut current);
            let fault = compare(&publication(), Some(&current)).expect_err("narrower");
            assert_eq!(fault.kind, FaultKind::SourceState);
            assert!(!fault.remedy.is_empty());
        }
    }

    #[test]
    fn statements_match_server_version() {
        let table = |name: &str| PublishTable {
            name: self::name(name),
            oid: TableOid(7),
            named: true,
            is_essential: true,
            columns: None,
            row_filter: None,
        };
        let plan = |tables: &[PublishTable], truncate| PublicationPlan {
            tables: tables.to_vec(),
            publish: Operations { truncate, ..Operations::default() },
        };
        let old = create_statement(120_000, "p", &plan(&[table("A b")], false)).expect("statement");
        assert!(old.starts_with(
            "CREATE PUBLICATION \"p\" FOR TABLE ONLY \"s\".\"A b\" \
             WITH (publish = 'insert, update, delete'); COMMENT ON PUBLICATION \"p\" IS '"
        ));
        let narrow = PublishTable {
            columns: Some(vec!["id".into(), "n".into()]),
            row_filter: Some("(\"n\" > 1)".into()),
            ..table("a")
        };
        let new = create_statement(180_000, "p", &plan(&[narrow], true)).expect("statement");
        assert!(
            new.contains(" FOR TABLE ONLY \"s\".\"a\" (\"id\", \"n\") WHERE ((\"n\" > 1)) WITH")
        );
        assert!(new.contains("delete, truncate', publish_via_partition_root = true, publish_generated_columns = stored); "));
        let empty = create_statement(180_000, "p", &plan(&[], false)).expect("statement");
        assert!(empty.starts_with("CREATE PUBLICATION \"p\" WITH ("));
    }

    #[test]
    fn alterations_are_sent_as_one_query() {
        let added = PublishTable {
            name: name("c"),
            oid: TableOid(9),
            named: false,
            is_essential: false,
            columns: None,
            row_filter: None,
        };
        let plan = PublicationPlan { tables: vec![added.clone()], publish: Operations::default() };
        let alignment = PublicationDiff {
            generated_columns: false,
            drop: vec![name("b")],
            add: vec![added],
            publish: true,
            comment: "it's noted".into(),
        };
        let step = PublicationStep { name: "p", plan: &plan, alignment: Some(&alignment) };
        assert_eq!(
            align_statement(130_000, &step, &alignment).expect("statement"),
            "ALTER PUBLICATION \"p\" DROP TABLE ONLY \"s\".\"b\"; \
             ALTER PUBLICATION \"p\" ADD TABLE ONLY \"s\".\"c\"; \
             ALTER PUBLICATION \"p\" SET (publish = 'insert, update, delete', \
             publish_via_partition_root = true); \
             COMMENT ON PUBLICATION \"p\" IS 'it''s noted'"
        );
        let none = PublicationPlan { tables: Vec::new(), publish: Operations::default() };
        let steps = [
            PublicationStep { name: "p", plan: &plan, alignment: Some(&alignment) },
            PublicationStep { name: "q", plan: &none, alignment: None },
        ];
        let both = statements(150_000, &steps).expect("statements");
        assert!(both.contains(" IS 'it''s noted'; CREATE PUBLICATION \"q\" WITH ("), "{both}");
    }
}
