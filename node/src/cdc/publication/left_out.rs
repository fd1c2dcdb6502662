//! Applies `unpublishableTables: leave_out`. A table that is left out is hidden from the patterns, and so
//! joins like a new table once it can be published.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_node_core::cdc::identifier::{identifier, qualified};
use tidewire_node_core::cdc::objects::{self, ListedTable};
use tidewire_node_core::cdc::publish::PublishTable;
use tidewire_node_core::cdc::snapshot::UnpublishedTable;
use tidewire_node_core::cdc::table_rules::TaskTables;
use tidewire_postgres::{Sql, catalog, hypertables, precheck, publication, server, snapshot};
use tidewire_shared::spec::{Operations, TableName};
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid};

use super::SourceObjects;
use super::safety::find_unsafe_tables;

impl SourceObjects {
    /// Removes the tables that are left out from `listed`, and returns them.
    pub(super) async fn leave_out(
        &self,
        sql: &mut Sql,
        listed: &mut Vec<ListedTable>,
    ) -> Result<Vec<UnpublishedTable>, Fault> {
        let mut publications = Vec::new();
        for name in self.names() {
            publications.extend(publication::fetch(sql, name).await?);
        }
        let published =
            BTreeSet::from_iter(publications.iter().flat_map(|it| &it.tables).map(|it| it.oid));
        let existing = if self.managed { None } else { publications.first() };
        if existing.is_some() {
            // It may publish partitions instead of their root.
            let partitions = listed.iter().filter(|it| published.contains(&it.oid));
            let roots = BTreeSet::from_iter(partitions.flat_map(|it| &it.ancestors).copied());
            listed.retain(|it| published.contains(&it.oid) || !roots.contains(&it.oid));
        }

        let matched = self.matched_by_patterns(listed)?;
        let need_identity = matched.iter().filter(|(_, it)| it.update || it.delete);
        let (members, mut suspects): (Vec<_>, Vec<_>) =
            need_identity.map(|(table, _)| *table).partition(|it| published.contains(&it.oid));
        if self.managed {
            suspects.extend(to_unpublish(sql, members).await?);
        }
        let mut faults = identity_faults(sql, &suspects).await?;

        if let Some(publication) = existing {
            let role = server::role(sql).await?;
            let hypertables = hypertables::list(sql).await?;
            let unpublished = matched.iter().filter(|(table, _)| !published.contains(&table.oid));
            for (ListedTable { oid, name, .. }, _) in unpublished {
                let has_chunks = hypertables.iter().any(|it| it.oid == *oid);
                let obstacle = faults.remove(name);
                let fault = not_published(&publication.name, &role, name, has_chunks, obstacle);
                faults.insert(name.clone(), fault);
            }
        }

        let selected = matched.iter().map(|(table, _)| table.oid).collect();
        let mut left_out = self.unlogged_tables(sql, &selected).await?;
        for (ListedTable { oid, name, .. }, _) in matched {
            left_out.extend(faults.remove(name).map(|fault| UnpublishedTable {
                oid: *oid,
                name: name.clone(),
                fault,
            }));
        }

        let oids = BTreeSet::from_iter(left_out.iter().map(|table| table.oid));
        listed.retain(|table| {
            // A published table stays if it is attached to one that is left out.
            let follows_root = !published.contains(&table.oid)
                && table.ancestors.iter().any(|oid| oids.contains(oid));
            !oids.contains(&table.oid) && !follows_root
        });
        Ok(left_out)
    }

    /// Returns the unlogged tables that patterns match, and the unlogged partitions of `selected` ones.
    async fn unlogged_tables(
        &self,
        sql: &Sql,
        selected: &BTreeSet<TableOid>,
    ) -> Result<Vec<UnpublishedTable>, Fault> {
        let mut unlogged = catalog::list_unlogged(sql).await?;
        unlogged.retain(|table| !table.is_partitioned);
        let (tables, mut partitions): (Vec<_>, Vec<_>) =
            unlogged.into_iter().partition(|table| table.ancestors.is_empty());
        partitions.retain(|it| it.ancestors.iter().any(|oid| selected.contains(oid)));

        let left_out = |ListedTable { oid, name, .. }: &ListedTable| {
            let statement = format!("ALTER TABLE {} SET LOGGED;", qualified(name));
            let fault = Fault::new(FaultKind::SourceState, format!("table {name}"), "is unlogged")
                .remedy(Remedy::run("write its changes to the WAL", statement));
            UnpublishedTable { oid: *oid, name: name.clone(), fault }
        };
        let matched = self.matched_by_patterns(&tables)?.into_iter().map(|(table, _)| table);
        Ok(matched.chain(&partitions).map(left_out).collect())
    }

    /// Returns the tables that only patterns select, each with its operations.
    pub(super) fn matched_by_patterns<'a>(
        &self,
        listed: &'a [ListedTable],
    ) -> Result<Vec<(&'a ListedTable, Operations)>, Fault> {
        let by_name = BTreeMap::from_iter(listed.iter().map(|table| (&table.name, table)));
        let mut matched = Vec::new();
        for selected in objects::resolve(&self.rules, &self.database, listed)? {
            let rule = &self.rules[selected.rule];
            if !rule.tables.contains(&selected.name) {
                matched.extend(by_name.get(&selected.name).map(|table| (*table, rule.operations)));
            }
        }
        Ok(matched)
    }
}

/// Returns the published tables that have lost their replica identity. A locked one stays, because
/// removing it would hold up the others. So does a partitioned one, which may lack it in one partition.
async fn to_unpublish<'a>(
    sql: &Sql,
    mut tables: Vec<&'a ListedTable>,
) -> Result<Vec<&'a ListedTable>, Fault> {
    let names = Vec::from_iter(tables.iter().map(|table| table.name.clone()));
    let keyless = precheck::without_replica_identity(sql, &names, true).await?;
    tables.retain(|table| keyless.contains_key(&table.name));

    let named = Vec::from_iter(tables.iter().map(|table| (table.oid, &table.name)));
    let locked = snapshot::lock_faults(sql, &named).await?;
    tables.retain(|table| locked.iter().all(|(name, _)| *name != table.name));
    Ok(tables)
}

async fn identity_faults(
    sql: &mut Sql,
    tables: &[&ListedTable],
) -> Result<BTreeMap<TableName, Fault>, Fault> {
    let unfiltered = tables.iter().map(|table| PublishTable {
        name: table.name.clone(),
        oid: table.oid,
        named: false,
        columns: None,
        row_filter: None,
    });
    let unfiltered = Vec::from_iter(unfiltered);
    Ok(BTreeMap::from_iter(find_unsafe_tables(sql, &unfiltered, &TaskTables::default()).await?))
}

/// Describes a table that an existing publication lacks. `obstacle` must be removed before it is added.
fn not_published(
    publication: &str,
    role: &str,
    table: &TableName,
    has_chunks: bool,
    obstacle: Option<Fault>,
) -> Fault {
    let name = qualified(table);
    let only = if has_chunks { "" } else { "ONLY " };
    let add = Remedy::from("let the role read the table, and publish it").commands([
        format!("GRANT SELECT ON {name} TO {};", identifier(role)),
        format!("ALTER PUBLICATION {} ADD TABLE {only}{name};", identifier(publication)),
    ]);
    match obstacle {
        Some(fault) => Fault { remedy: fault.remedy.then(add), ..fault },
        None => {
            let message = format!("is not in publication {publication}");
            Fault::new(FaultKind::SourceState, format!("table {table}"), message).remedy(add)
        }
    }
}
