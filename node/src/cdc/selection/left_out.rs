//! Applies `unpublishableTables: leave_out`. A table that is left out is hidden from the patterns,
//! and so joins like a new table once it can be published.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_cdc::precheck::assess::{self, TableProblem, TableProblemKind};
use tidewire_cdc::snapshot::UnpublishedTable;
use tidewire_cdc::tables::objects::ListedTable;
use tidewire_cdc::values::facts::PublicationFacts;
use tidewire_postgres::{Sql, assessment, catalog, snapshot};
use tidewire_shared::documents::spec::{NamePattern, ObjectRule, TableName};
use tidewire_shared::{Fault, TableOid};

use super::TableSelection;

/// Removes the tables that are left out from `listed`, and returns them.
pub(super) async fn remove(
    selection: &TableSelection,
    sql: &mut Sql,
    publications: Vec<&PublicationFacts>,
    listed: &mut Vec<ListedTable>,
) -> Result<Vec<UnpublishedTable>, Fault> {
    let published: BTreeSet<_> = publications
        .iter()
        .flat_map(|publication| &publication.tables)
        .map(|table| table.oid)
        .collect();
    let mut obstacles = vec![TableProblemKind::BreaksWrites];
    if !selection.is_managed() && !publications.is_empty() {
        obstacles.push(TableProblemKind::NotPublished);

        // Ignore an unpublished root table if the publication contains its partitions instead.
        let partitions = listed.iter().filter(|table| published.contains(&table.oid));
        let roots: BTreeSet<_> =
            partitions.flat_map(|partition| &partition.ancestors).copied().collect();
        listed.retain(|table| published.contains(&table.oid) || !roots.contains(&table.oid));
    }

    // Ignore unpublished tables in the schema of an extension, unless a rule names that schema.
    // pg_repack, for example, keeps unmasked copies of tables in its schema.
    let mut schemas = assessment::extension_schemas(sql).await?;
    schemas.retain(|schema| !selection.rules.iter().any(|rule| names_schema(rule, schema)));
    listed.retain(|table| published.contains(&table.oid) || !schemas.contains(&table.name.schema));

    let matched = selection.matched_by_patterns(listed)?;
    // The suspects are the tables to assess: the unpublished ones, and those that Tidewire could
    // remove from its own publication.
    let (members, mut suspects): (Vec<_>, Vec<_>) =
        matched.iter().copied().partition(|table| published.contains(&table.oid));
    if selection.is_managed() {
        suspects.extend(removable(sql, members).await?);
    }
    let problems = selection.assess(sql, &names(&suspects), publications).await?;
    let mut faults: BTreeMap<_, _> = problems.faults(&obstacles).into_iter().collect();

    let selected = matched.iter().map(|table| table.oid).collect();
    let mut left_out = unlogged_tables(selection, sql, &selected).await?;
    left_out.extend(
        matched.iter().filter_map(|table| Some(unpublished(table, faults.remove(&table.name)?))),
    );

    let oids: BTreeSet<_> = left_out.iter().map(|table| table.oid).collect();
    listed.retain(|table| {
        // A published table stays if it is attached to one that is left out.
        let follows_root =
            !published.contains(&table.oid) && table.ancestors.iter().any(|oid| oids.contains(oid));
        !oids.contains(&table.oid) && !follows_root
    });
    Ok(left_out)
}

/// Returns the unlogged tables that patterns match, and the unlogged partitions of `selected` ones.
async fn unlogged_tables(
    selection: &TableSelection,
    sql: &Sql,
    selected: &BTreeSet<TableOid>,
) -> Result<Vec<UnpublishedTable>, Fault> {
    let mut unlogged = catalog::list_unlogged(sql).await?;
    unlogged.retain(|table| !table.is_partitioned);
    let (tables, mut partitions): (Vec<_>, Vec<_>) =
        unlogged.into_iter().partition(|table| table.ancestors.is_empty());
    partitions.retain(|partition| partition.ancestors.iter().any(|oid| selected.contains(oid)));

    Ok(selection
        .matched_by_patterns(&tables)?
        .into_iter()
        .chain(&partitions)
        .filter_map(unpublished_as_unlogged)
        .collect())
}

fn unpublished_as_unlogged(table: &ListedTable) -> Option<UnpublishedTable> {
    let fault =
        TableProblem::fault(&[assess::unlogged(&table.name)], &[TableProblemKind::NotLogged])?;
    Some(unpublished(table, fault))
}

/// Returns the published tables that may have lost their replica identity. A locked table is not
/// returned, because removing it would hold up the others. Neither is a partitioned table, which
/// may lack the identity in only one partition.
async fn removable<'a>(
    sql: &Sql,
    mut tables: Vec<&'a ListedTable>,
) -> Result<Vec<&'a ListedTable>, Fault> {
    tables.retain(|table| !table.is_partitioned);
    let oids: Vec<_> = tables.iter().map(|table| table.oid).collect();
    let doubtful = assessment::with_doubtful_identity(sql, &oids).await?;
    tables.retain(|table| doubtful.contains(&table.oid));

    let named: Vec<_> = tables.iter().map(|table| (table.oid, &table.name)).collect();
    let locked = snapshot::lock_faults(sql, &named).await?;
    tables.retain(|table| locked.iter().all(|(name, _)| *name != table.name));
    Ok(tables)
}

/// Whether a rule spells out a schema, to select or to exclude tables in it.
fn names_schema(rule: &ObjectRule, schema: &str) -> bool {
    let mut patterns = rule.patterns.iter().chain(&rule.exclude);
    rule.tables.iter().any(|table| table.schema == schema)
        || patterns
            .any(|pattern| matches!(&pattern.schema, NamePattern::Exact(name) if name == schema))
}

fn names(tables: &[&ListedTable]) -> Vec<TableName> {
    tables.iter().map(|table| table.name.clone()).collect()
}

fn unpublished(table: &ListedTable, fault: Fault) -> UnpublishedTable {
    UnpublishedTable { oid: table.oid, name: table.name.clone(), fault }
}
