//! Plans a task's managed publications so that they never break writes at the source.
//!
//! A table goes into the main publication or, if the task needs neither its updates nor its
//! deletes, into the insert-only publication, which requires no replica identity.
//!
//! The decoder applies every row filter and column list. A publication has them too only with
//! `source.filterOn: server`, and only if they cannot cause the application's UPDATE or DELETE to
//! fail. See docs/adr/0074-filter-on-the-node.md.

mod comment;
mod excepted;
mod inherited;
mod repair;

use std::collections::{BTreeMap, BTreeSet, HashMap};

pub use comment::{PublicationComment, filter_hash, format_comment};
use comment::{RecordedTable, next_comment, recorded_name, recorded_tables};
pub use inherited::InheritedTables;
pub use repair::repair;
use tidewire_shared::documents::spec::{FilterOn, Operations, TableName};
use tidewire_shared::{Fault, FaultKind, Lsn, TableOid, WalRewindTarget};

use crate::tables::filter::FilterColumn;
use crate::tables::objects::ListedTable;
use crate::tables::table_rules::{TableRule, TaskTables};
use crate::values::change::ChangeOperation;
use crate::values::facts::{
    PublicationFacts, PublishedTable, RelationKind, ReplicaIdentity, TableFacts,
};
use crate::values::remedy::rewind_remedy;

/// A table's planned entry in a publication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishTable {
    /// Qualified table name.
    pub name: TableName,
    /// Table OID, or 0 if the table is not in the catalog.
    pub oid: TableOid,
    /// Whether the task names the table explicitly rather than by pattern.
    pub named: bool,
    /// See [`TaskTables::is_essential`].
    pub is_essential: bool,
    /// Column list, or `None` for all columns.
    pub columns: Option<Vec<String>>,
    /// Row filter as SQL, or `None` for all rows.
    pub row_filter: Option<String>,
}

/// The planned contents of one publication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicationPlan {
    /// Tables, sorted by name.
    pub tables: Vec<PublishTable>,
    /// Operations to publish.
    pub publish: Operations,
}

/// The planned contents of a task's publications.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicationPlans {
    /// The main publication.
    pub changes: PublicationPlan,
    /// The insert-only publication, or `None` if the task uses an existing publication. It is
    /// created on the first start even if empty, because PostgreSQL 17 and earlier cannot decode
    /// WAL that predates a requested publication.
    pub inserts: Option<PublicationPlan>,
}

/// Whether a server can publish the changes of partitions under the name of their root.
#[must_use]
pub fn publishes_roots(version_num: u32) -> bool {
    version_num >= 130_000
}

/// Whether a server can publish stored generated columns. Such a server refuses the application's
/// UPDATE and DELETE if the replica identity has an unpublished one, so managed publications
/// include them all.
#[must_use]
pub fn publishes_generated(version_num: u32) -> bool {
    version_num >= 180_000
}

/// Returns the operations that any of `sets` includes, as named in the `publish` option.
#[must_use]
pub fn operation_names(sets: &[Operations]) -> Vec<&'static str> {
    use ChangeOperation::{Delete, Insert, Truncate, Update};
    let all = [("insert", Insert), ("update", Update), ("delete", Delete), ("truncate", Truncate)];
    let included =
        all.into_iter().filter(|(_, operation)| sets.iter().any(|set| operation.is_in(*set)));
    included.map(|(name, _)| name).collect()
}

impl PublicationPlan {
    /// Returns the planned tables, keyed by name.
    #[must_use]
    pub fn by_name(&self) -> BTreeMap<&TableName, &PublishTable> {
        self.tables.iter().map(|table| (&table.name, table)).collect()
    }
}

impl PublicationFacts {
    /// Returns the published tables, keyed by name.
    #[must_use]
    pub fn by_name(&self) -> BTreeMap<&TableName, &PublishedTable> {
        self.tables.iter().map(|table| (&table.name, table)).collect()
    }

    /// Returns the published tables, keyed by OID.
    #[must_use]
    pub fn by_oid(&self) -> BTreeMap<TableOid, &PublishedTable> {
        self.tables.iter().map(|table| (table.oid, table)).collect()
    }

    /// The operations that are published.
    #[must_use]
    pub fn operations(&self) -> Operations {
        let Self { insert, update, delete, truncate, .. } = *self;
        Operations { insert, update, delete, truncate }
    }

    /// Returns the names of the `wanted` operations that are not published.
    #[must_use]
    pub fn missing(&self, wanted: &[Operations]) -> Vec<&'static str> {
        let published = operation_names(&[self.operations()]);
        operation_names(wanted).into_iter().filter(|name| !published.contains(name)).collect()
    }
}

impl PublicationPlans {
    /// Plans the managed publications. `listed` supplies table OIDs, and `facts` describes the
    /// [`server_filtered_tables`]. No other table gets a row filter or a column list, and both
    /// require PostgreSQL 15.
    #[must_use]
    pub fn managed(
        tables: &TaskTables,
        listed: &[ListedTable],
        facts: &[TableFacts],
        version_num: u32,
    ) -> Self {
        let row_changes = Operations { insert: true, update: true, delete: true, truncate: false };
        let mut changes = PublicationPlan { tables: Vec::new(), publish: row_changes };
        let only_inserts = Operations { update: false, delete: false, ..row_changes };
        let mut inserts = PublicationPlan { tables: Vec::new(), publish: only_inserts };

        let oids: BTreeMap<_, _> = listed.iter().map(|table| (&table.name, table.oid)).collect();
        let facts: BTreeMap<_, _> = facts.iter().map(|table| (&table.name, table)).collect();
        for (name, rule) in tables.iter() {
            let plan = if inserts_only(rule) { &mut inserts } else { &mut changes };
            plan.publish.truncate |= rule.operations.truncate;
            let mut table = PublishTable {
                name: name.clone(),
                oid: oids.get(name).copied().unwrap_or(TableOid::INVALID),
                named: tables.names_explicitly(name),
                is_essential: tables.is_essential(name),
                columns: None,
                row_filter: None,
            };

            // The entry of a hypertable does not apply to its chunks.
            if version_num >= 150_000
                && let Some(table_facts) = facts.get(name)
                && table_facts.kind != RelationKind::Hypertable
            {
                let needs_identity = plan.publish.update;
                let pushdown = Pushdown { rule, table: table_facts, needs_identity, version_num };
                table.row_filter = pushdown.row_filter();
                table.columns = pushdown.columns();
            }
            plan.tables.push(table);
        }
        Self { changes, inserts: Some(inserts) }
    }

    /// Returns what a user-managed publication must contain for the task.
    #[must_use]
    pub fn existing(tables: &TaskTables) -> Self {
        let none = Operations { insert: false, update: false, delete: false, truncate: false };
        let mut plan = PublicationPlan { tables: Vec::new(), publish: none };
        for (name, rule) in tables.iter() {
            let publish = &mut plan.publish;
            let requested = rule.operations;
            publish.insert |= requested.insert;
            publish.update |= requested.update;
            publish.delete |= requested.delete;
            publish.truncate |= requested.truncate;
            plan.tables.push(PublishTable {
                name: name.clone(),
                oid: TableOid::INVALID,
                named: tables.names_explicitly(name),
                is_essential: tables.is_essential(name),
                columns: None,
                row_filter: None,
            });
        }
        Self { changes: plan, inserts: None }
    }
}

/// Returns the tables whose rows or columns the server is asked to filter. Planning the pushdown
/// requires their [`TableFacts`].
#[must_use]
pub fn server_filtered_tables(tables: &TaskTables, filter_on: FilterOn) -> Vec<TableName> {
    if filter_on == FilterOn::Node {
        return Vec::new();
    }
    let filtered =
        tables.iter().filter(|(_, rule)| rule.filter.is_some() || !rule.columns.include.is_empty());
    filtered.map(|(name, _)| name.clone()).collect()
}

/// Whether a table belongs in the insert-only publication.
pub(crate) fn inserts_only(rule: &TableRule) -> bool {
    !rule.operations.update && !rule.operations.delete
}

/// Decides which parts of a rule the server can apply.
struct Pushdown<'a> {
    rule: &'a TableRule,
    table: &'a TableFacts,
    /// Whether updates and deletes are published, in which case the replica identity restricts the
    /// pushdown.
    needs_identity: bool,
    version_num: u32,
}

impl Pushdown<'_> {
    /// Returns the rule's row filter as SQL, if the server can apply it. The application's UPDATE
    /// and DELETE would fail if the filter used a column outside the replica identity.
    fn row_filter(&self) -> Option<String> {
        let condition = self.rule.filter.as_ref()?;
        if self.needs_identity && !self.identity_contains(&condition.columns()) {
            return None;
        }
        let columns = filter_columns(self.table);
        condition.bind(&columns).ok()?.sql().map(str::to_owned)
    }

    /// Returns a column list only for `include`. A list derived from `exclude` would hide columns
    /// that are added later.
    fn columns(&self) -> Option<Vec<String>> {
        let include = &self.rule.columns.include;
        if include.is_empty() || self.table.kind != RelationKind::Table {
            return None;
        }
        let mut wanted: Vec<&str> = include.iter().map(String::as_str).collect();
        wanted.extend(self.rule.filter.iter().flat_map(|condition| condition.columns()));
        wanted.sort_unstable();
        wanted.dedup();
        let listable = wanted.iter().all(|name| {
            let column = self.table.columns.iter().find(|column| column.name == *name);
            column.is_some_and(|column| {
                !column.generated || (self.version_num >= 180_000 && !column.is_virtual)
            })
        });
        let safe = listable && (!self.needs_identity || covers_identity(&wanted, self.table));
        safe.then(|| wanted.into_iter().map(str::to_owned).collect())
    }

    /// Whether the replica identity contains `columns`. Always `false` for a partitioned table,
    /// because each partition has its own replica identity.
    fn identity_contains(&self, columns: &[&str]) -> bool {
        if self.table.kind != RelationKind::Table {
            return false;
        }
        if self.table.identity == ReplicaIdentity::Full {
            return true;
        }
        let identity = identity_columns(self.table).unwrap_or_default();
        columns.iter().all(|name| identity.iter().any(|column| column == name))
    }
}

/// Whether `columns` include the whole replica identity of `table`.
fn covers_identity(columns: &[&str], table: &TableFacts) -> bool {
    identity_columns(table)
        .is_some_and(|names| names.iter().all(|name| columns.contains(&name.as_str())))
}

/// Returns a table's columns in the form needed to bind a row filter.
#[must_use]
pub fn filter_columns(table: &TableFacts) -> Vec<FilterColumn<'_>> {
    let columns = table.columns.iter();
    columns
        .map(|column| FilterColumn {
            name: &column.name,
            type_oid: column.base.oid,
            type_kind: column.base.kind,
            domain: column.type_oid != column.base.oid,
        })
        .collect()
}

/// Returns the columns of the replica identity index, or `None` if the identity is FULL or missing.
#[must_use]
pub fn identity_columns(table: &TableFacts) -> Option<&[String]> {
    let index = table.unique_keys.iter().find(|key| match table.identity {
        ReplicaIdentity::Default => key.primary,
        ReplicaIdentity::Index => key.replica_identity,
        _ => false,
    });
    index.map(|key| key.columns.as_slice())
}

/// Whether the table has a usable replica identity. Without one, publishing updates or deletes
/// causes the application's UPDATE and DELETE statements to fail.
#[must_use]
pub fn has_replica_identity(table: &TableFacts) -> bool {
    match table.identity {
        ReplicaIdentity::Full => true,
        ReplicaIdentity::Default => table.unique_keys.iter().any(|key| key.primary),
        ReplicaIdentity::Index => {
            table.unique_keys.iter().any(|key| key.replica_identity && key.not_null)
        }
        _ => false,
    }
}

/// Returns a generated replica identity column that is not in the published column list, `list`.
/// Before PostgreSQL 18, updates and deletes omit such a column, so rows that differ only in it are
/// indistinguishable. Later versions reject the application's UPDATE and DELETE statements.
#[must_use]
pub fn unpublished_identity_column<'a>(
    table: &'a TableFacts,
    list: &[String],
    version_num: u32,
) -> Option<&'a str> {
    let identity = identity_columns(table).unwrap_or_default();
    let mut generated =
        table.columns.iter().filter(|column| column.generated && !list.contains(&column.name));
    let column = match table.identity {
        ReplicaIdentity::Full if version_num < 180_000 => None,
        ReplicaIdentity::Full => generated.next(),
        _ => generated.find(|column| identity.contains(&column.name)),
    };
    column.map(|column| column.name.as_str())
}

/// The changes that bring a publication in line with its plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublicationDiff {
    /// Tables to drop, because they left the task or their row filter or column list changed.
    pub drop: Vec<TableName>,
    /// Tables to add.
    pub add: Vec<PublishTable>,
    /// Whether the `publish` option must be set, for example to enable or disable truncates.
    pub publish: bool,
    /// Whether `publish_generated_columns` must be set.
    pub generated_columns: bool,
    /// The publication's new comment.
    pub comment: String,
}

impl PublicationDiff {
    /// Whether the publication already matches its plan.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.drop.is_empty() && self.add.is_empty() && !self.publish && !self.generated_columns
    }

    /// Returns the part of this change that concerns one `batch` of tables. `current` is the
    /// publication's comment before that part.
    #[must_use]
    pub fn part(
        &self,
        batch: &TableBatch<'_>,
        plan: &PublicationPlan,
        current: Option<&PublicationComment>,
    ) -> Self {
        let dropped = self.drop.iter().filter(|name| {
            batch.tables.contains(batch.published.get(name).unwrap_or(&TableOid::INVALID))
        });
        let added = self.add.iter().filter(|table| batch.tables.contains(&table.oid));
        let mut comment = next_comment(plan, current, batch.later_tables);
        if self.comment.ends_with(comment::REPAIRED_SUFFIX) {
            comment += comment::REPAIRED_SUFFIX;
        }
        Self { drop: dropped.cloned().collect(), add: added.cloned().collect(), comment, ..*self }
    }
}

/// The tables that one transaction adds to or drops from a task's publications, if there are too
/// many for one.
#[derive(Clone, Copy, Debug)]
pub struct TableBatch<'a> {
    /// The tables of this transaction.
    pub tables: &'a BTreeSet<TableOid>,
    /// The tables of later transactions.
    pub later_tables: &'a BTreeSet<TableOid>,
    /// The tables that the publications had before the first transaction.
    pub published: &'a HashMap<TableName, TableOid>,
}

/// Returns the recorded OIDs of explicitly named, previously published tables whose names no longer
/// resolve. Such a table was renamed if its OID still exists, and dropped otherwise.
#[must_use]
pub fn missing_table_oids(
    plan: &PublicationPlan,
    comment: Option<&PublicationComment>,
) -> Vec<TableOid> {
    absent(plan, &recorded_tables(comment)).map(|(_, oid)| oid).collect()
}

/// Returns the explicitly named tables that do not exist, with the OIDs that the comment records
/// for them.
fn absent<'a>(
    plan: &'a PublicationPlan,
    lines: &'a [RecordedTable<'_>],
) -> impl Iterator<Item = (&'a PublishTable, TableOid)> {
    plan.tables.iter().filter(|table| table.named && table.oid == TableOid::INVALID).flat_map(
        move |table| {
            let name = recorded_name(&table.name);
            lines.iter().filter(move |line| line.name == name).map(move |line| (table, line.oid))
        },
    )
}

/// Computes the changes that bring the `actual` publication in line with `plan`. A table that does
/// not exist is skipped. `dropped` has those of [`missing_table_oids`] that no table has any more.
///
/// # Errors
/// `SourceState` if another client removed a table or an essential table was replaced, both of
/// which lose changes, or if an essential table was renamed, which loses nothing.
pub fn align(
    plan: &PublicationPlan,
    actual: &PublicationFacts,
    comment: Option<&PublicationComment>,
    dropped: &[TableOid],
    position: Option<Lsn>,
) -> Result<PublicationDiff, Fault> {
    let lost = |table| unpublished(&actual.name, table, position);
    let has_own_comment = comment.is_some_and(PublicationComment::is_own);
    let lines = recorded_tables(comment);
    let mut result = PublicationDiff {
        publish: plan.publish.truncate != actual.truncate,
        comment: next_comment(plan, comment, &BTreeSet::new()),
        ..PublicationDiff::default()
    };

    let entries = actual.by_name();
    let mut lines_by_oid = BTreeMap::<_, Vec<_>>::new();
    for line in &lines {
        lines_by_oid.entry(line.oid).or_default().push(line);
    }
    for table in &plan.tables {
        let entry = entries.get(&table.name).copied();
        let published = entry.is_some();
        let name = recorded_name(&table.name);
        // `line` is the table's line in the publication's comment, which shows that the task has
        // published it. A line without an OID is recognized by its name.
        let mut with_oid = lines_by_oid.get(&table.oid).into_iter().flatten();
        let line = with_oid.find(|line| line.oid != TableOid::INVALID || line.name == name);

        // The line of the table that had this name when the task published it.
        let before = if table.is_essential && !published {
            previous_table(plan, &lines, &name)
        } else {
            None
        };

        if !published
            && let Some(before) = before
            && let Some(now) = actual.tables.iter().find(|published| published.oid == before.oid)
        {
            return Err(renamed(&actual.name, &table.name, &now.name));
        }
        if !published
            && table.oid == TableOid::INVALID
            && before.is_none_or(|before| dropped.contains(&before.oid))
        {
            continue;
        }

        match (published, line) {
            (true, Some(line))
                if line.filter_hash != filter_hash(table) || lists_renamed_column(table, entry) =>
            {
                result.drop.push(table.name.clone());
                result.add.push(table.clone());
            }
            (true, _) => {}
            // The task has published the table, so another client has removed it.
            (false, Some(_)) => return Err(lost(&table.name)),
            // Another table has taken the name, or no comment shows that the table is new to the
            // task.
            (false, None) if before.is_some() || (table.named && !has_own_comment) => {
                return Err(lost(&table.name));
            }
            (false, None) => result.add.push(table.clone()),
        }
    }

    result.drop.extend(removed_tables(plan, actual, &lines));
    Ok(result)
}

/// Returns the table previously published under `name`, unless the task now selects it under
/// another name.
fn previous_table<'a>(
    plan: &PublicationPlan,
    lines: &'a [RecordedTable<'a>],
    name: &str,
) -> Option<&'a RecordedTable<'a>> {
    lines.iter().filter(|line| line.name == name).find(|line| {
        !plan.tables.iter().any(|other| other.oid == line.oid && other.oid != TableOid::INVALID)
    })
}

/// Whether the publication's column list for a table still refers to a column that was renamed.
/// PostgreSQL keeps the renamed column in the list, so the list lacks the column that now has the
/// planned name.
fn lists_renamed_column(table: &PublishTable, entry: Option<&PublishedTable>) -> bool {
    table.columns.as_ref().zip(entry.and_then(|entry| entry.columns.as_ref())).is_some_and(
        |(planned, listed)| {
            planned.len() == listed.len() && planned.iter().any(|name| !listed.contains(name))
        },
    )
}

/// Returns the published tables that were removed from the task.
fn removed_tables(
    plan: &PublicationPlan,
    actual: &PublicationFacts,
    lines: &[RecordedTable<'_>],
) -> Vec<TableName> {
    let planned = plan.by_name();
    let recorded: BTreeSet<_> = lines.iter().map(|line| line.oid).collect();
    let removed = actual.tables.iter().filter(|published| {
        !planned.contains_key(&published.name) && recorded.contains(&published.oid)
    });
    removed.map(|published| published.name.clone()).collect()
}

/// Returns the error for a table that was removed from a managed publication. The remedy rewinds to
/// the task's `position`, which keeps the pending changes of its other tables.
pub(crate) fn unpublished(publication: &str, table: &TableName, position: Option<Lsn>) -> Fault {
    let text = format!("no longer publishes {table}: the table's unpublished changes are lost");
    let target = position.map_or(WalRewindTarget::Now, WalRewindTarget::Lsn);
    Fault::new(FaultKind::SourceState, format!("publication {publication}"), text)
        .remedy(rewind_remedy("add the table back and continue without its lost changes", target))
}

/// Returns the error for a published table that was renamed.
#[must_use]
pub fn renamed(publication: &str, was: &TableName, now: &TableName) -> Fault {
    let text = format!("table {was} was renamed to {now}");
    Fault::new(FaultKind::SourceState, format!("publication {publication}"), text)
        .remedy(RENAMED_REMEDY)
}

/// The remedy for a renamed table.
const RENAMED_REMEDY: &str = "rename it back, or list its new name in the task's objects, with \
    the restrictions of the old name. A pattern that matches the new name suffices only if it has \
    those restrictions. In each case, nothing is lost from the renamed table. If another table now \
    has the old name, and the task takes no snapshots, only that table's changes after the resume \
    are delivered";

#[cfg(test)]
mod tests;
