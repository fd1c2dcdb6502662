//! Detects tables that cannot be published, or are unsafe to publish because the application's
//! UPDATE and DELETE would fail.

use std::collections::BTreeMap;

use tidewire_node_core::cdc::facts::TableFacts;
use tidewire_node_core::cdc::identifier::{identifier, qualified};
use tidewire_node_core::cdc::precheck::{missing_privileges, replica_identity_remedy};
use tidewire_node_core::cdc::publish::{self, PublishTable};
use tidewire_node_core::cdc::table_rules::TaskTables;
use tidewire_postgres::{Sql, catalog, precheck, server, snapshot};
use tidewire_shared::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Remedy};

/// Returns the tables that are locked or that the role may not publish, each with the reason.
pub(super) async fn find_blocked_tables(
    sql: &mut Sql,
    tables: &[PublishTable],
) -> Result<Vec<(TableName, Fault)>, Fault> {
    let tables: Vec<_> = tables.iter().map(|table| (table.oid, &table.name)).collect();
    let mut faults = snapshot::lock_faults(sql, &tables).await?;
    // Describing a locked table can wait for the lock.
    let unlocked = tables.iter().filter(|(_, name)| faults.iter().all(|(it, _)| it != *name));
    let unlocked: Vec<_> = unlocked.map(|(oid, _)| *oid).collect();
    if unlocked.is_empty() {
        return Ok(faults);
    }
    let role = identifier(&server::role(sql).await?);
    for table in catalog::tables_by_oid(sql, &unlocked).await? {
        if !table.owned || !table.reachable {
            let (missing, grants) = missing_privileges(&table, table.owned, |_| true, &role);
            let fault = Fault::new(
                FaultKind::SourceDenied,
                format!("table {}", table.name),
                missing.join(", "),
            )
            .remedy(
                Remedy::from("grant the privileges")
                    .commands(grants)
                    .or("exclude the table in objects"),
            );
            faults.push((table.name, fault));
        }
    }
    Ok(faults)
}

/// Returns the tables whose updates and deletes must not be published, each with the reason. Either
/// the replica identity is unusable, which would make the application's statements fail, or the
/// `where` condition needs a column that the changes do not contain.
pub(super) async fn find_unsafe_tables(
    sql: &mut Sql,
    tables: &[PublishTable],
    task_tables: &TaskTables,
) -> Result<Vec<(TableName, Fault)>, Fault> {
    let names: Vec<_> = tables.iter().map(|table| table.name.clone()).collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let mut unsafe_tables = Vec::new();
    let version_num = sql.version_num();
    let column_lists = BTreeMap::from_iter(
        tables.iter().filter_map(|it| Some((&it.name, it.columns.as_deref()?))),
    );
    for table in catalog::tables(sql, &names).await? {
        let rule = task_tables.rule(&table.name);
        let unavailable = rule.map(|rule| publish::filter_columns_outside_identity(rule, &table));
        let list = column_lists.get(&table.name).copied().unwrap_or_default();
        if !publish::has_replica_identity(&table) {
            unsafe_tables.push((table.name.clone(), no_replica_identity(&table, version_num)));
        } else if let Some(column) = blocking_generated_column(&table, list, version_num) {
            let message = format!(
                "has generated column {column} in its replica identity, which is not published: the \
                 application's UPDATE and DELETE would fail"
            );
            let fault = table_fault(&table.name, message).remedy(Remedy::run(
                "change the replica identity",
                replica_identity_remedy(&table, version_num),
            ));
            unsafe_tables.push((table.name.clone(), fault));
        } else if let Some(column) = unavailable.and_then(|columns| columns.first().copied()) {
            let (message, remedy) = if table.columns.iter().any(|it| it.name == column) {
                (
                    "is not in its replica identity, so updates cannot be filtered",
                    Remedy::run(
                        "put every column in the replica identity",
                        format!("ALTER TABLE {} REPLICA IDENTITY FULL;", qualified(&table.name)),
                    )
                    .or("remove the table or its `where` from objects"),
                )
            } else {
                ("does not exist", "correct `where` in objects, or add the column".into())
            };
            let message = format!("its `where` condition needs column {column}, which {message}");
            unsafe_tables
                .push((table.name.clone(), table_fault(&table.name, message).remedy(remedy)));
        }
    }
    let mismatched = precheck::mismatched_partitions(sql, &names).await?;
    let leaves: Vec<_> = mismatched.iter().map(|partition| partition.name.clone()).collect();
    if !leaves.is_empty() {
        let leaves = catalog::tables(sql, &leaves).await?;
        let unsafe_leaves = leaves.iter().filter(|leaf| {
            !publish::has_replica_identity(leaf)
                || blocking_generated_column(leaf, &[], version_num).is_some()
        });
        unsafe_tables.extend(unsafe_leaves.filter_map(|leaf| {
            let partition = mismatched.iter().find(|partition| partition.name == leaf.name)?;
            Some((partition.root.clone(), no_replica_identity(leaf, version_num)))
        }));
    }
    Ok(unsafe_tables)
}

/// Returns an unpublished generated column in the replica identity, for which PostgreSQL 18 and
/// later reject UPDATE and DELETE.
fn blocking_generated_column<'a>(
    table: &'a TableFacts,
    list: &[String],
    version_num: u32,
) -> Option<&'a str> {
    if version_num < 180_000 {
        return None;
    }
    publish::unpublished_identity_column(table, list, version_num)
}

fn table_fault(table: &TableName, message: impl Into<String>) -> Fault {
    Fault::new(FaultKind::SourceState, format!("table {table}"), message.into())
}

fn no_replica_identity(table: &TableFacts, version_num: u32) -> Fault {
    let message = "has no usable replica identity: publishing it would make the application's UPDATE and \
                DELETE fail";
    let remedy = Remedy::run("set a replica identity", replica_identity_remedy(table, version_num))
        .or("add a primary key")
        .or("remove the table from objects");
    table_fault(&table.name, message).remedy(remedy)
}
