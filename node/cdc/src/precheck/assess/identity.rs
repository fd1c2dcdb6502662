//! The replica identity of a table. Without a usable one, publishing the table makes the
//! application's UPDATE and DELETE fail. It must also have the columns of the record key, the
//! partitioning and the row filter.

use tidewire_shared::Remedy;
use tidewire_shared::documents::spec::{
    FilterOn, ObjectRule, PartitionPolicy, PostgresTask, RecordKey,
};

use super::{Assessor, TableProblem, TableProblemKind};
use crate::replication::publish::{
    filter_columns, has_replica_identity, identity_columns, publishes_generated,
    unpublished_identity_column,
};
use crate::tables::filter::FilterCondition;
use crate::values::facts::{RelationKind, ReplicaIdentity, TableFacts, UniqueKey};
use crate::values::identifier::{identifier, qualified};

const SET_IDENTITY: &str = "set the replica identity";
const HARM: &str = "and publishing such a table makes the application's UPDATE and DELETE fail";

/// How a table can get a usable replica identity. An index is the last choice: PostgreSQL lets a
/// migration drop it, and then refuses the application's updates.
#[derive(Clone, Copy)]
enum Advice<'a> {
    Default,
    Full,
    PrimaryKey(&'a UniqueKey),
    Index(&'a UniqueKey),
    /// For a partition, the index that is attached to the identity of its root.
    AttachedIndex,
    /// Replicate no updates or deletes, because every possible replica identity has an unpublished
    /// column.
    InsertsOnly,
    /// Use an index with more columns. The replica identity lacks columns that the task needs, but
    /// cannot be FULL.
    WiderIndex,
}

impl<'a> Advice<'a> {
    /// Chooses the replica identity for a table whose present one cannot be used. `allows_full` is
    /// the result of [`allows_full`].
    fn for_table(table: &'a TableFacts, allows_full: bool) -> Self {
        let usable = || table.unique_keys.iter().filter(|key| is_stored(table, key));
        if usable().any(|key| key.primary) {
            return Self::Default;
        }

        let has_primary_key =
            !table.deferrable_key.is_empty() || table.unique_keys.iter().any(|key| key.primary);
        // Prefer a primary key for a partitioned table, because a partition that is created later
        // inherits a primary key, but not REPLICA IDENTITY FULL.
        let prefers_key = !allows_full || table.kind == RelationKind::Partitioned;
        match usable().filter(|key| key.not_null).min_by_key(|key| &key.name) {
            Some(key) if prefers_key && !has_primary_key => Self::PrimaryKey(key),
            _ if allows_full => Self::Full,
            Some(key) => Self::Index(key),
            None => Self::InsertsOnly,
        }
    }

    /// Returns the advice for a table's partitions, given this advice for the table.
    fn for_partitions(self) -> Self {
        match self {
            Self::PrimaryKey(_) => Self::Default,
            Self::Index(_) => Self::AttachedIndex,
            same => same,
        }
    }

    /// Returns the columns of the resulting identity, or `None` for all.
    fn columns(self, table: &'a TableFacts) -> Option<&'a [String]> {
        match self {
            Self::Default => Some(key(table)),
            Self::PrimaryKey(key) | Self::Index(key) => Some(&key.columns),
            Self::Full | Self::AttachedIndex | Self::InsertsOnly | Self::WiderIndex => None,
        }
    }

    fn problem(self, table: &TableFacts, kind: TableProblemKind, message: String) -> TableProblem {
        let name = qualified(&table.name);
        let alter =
            |text: &str, action: &str| Remedy::run(text, format!("ALTER TABLE {name} {action};"));

        let (remedy, cost) = match self {
            Self::Default => (
                alter(SET_IDENTITY, "REPLICA IDENTITY DEFAULT"),
                Some(
                    "with REPLICA IDENTITY DEFAULT, every subscriber gets only the key of an old row",
                ),
            ),
            Self::Full => (
                alter(SET_IDENTITY, "REPLICA IDENTITY FULL"),
                Some(
                    "REPLICA IDENTITY FULL writes the whole old row of each update and delete to the WAL",
                ),
            ),
            Self::PrimaryKey(key) => {
                let columns: Vec<_> = key.columns.iter().map(|column| identifier(column)).collect();
                let action =
                    format!("ADD PRIMARY KEY ({}), REPLICA IDENTITY DEFAULT", columns.join(", "));
                (
                    alter("add a primary key", &action),
                    Some("ADD PRIMARY KEY builds an index under an exclusive lock"),
                )
            }
            Self::Index(key) => (
                alter(
                    "set the replica identity to an index that no migration may drop",
                    &format!("REPLICA IDENTITY USING INDEX {}", identifier(&key.name)),
                ),
                Some("if a migration drops the index, the application's UPDATE and DELETE fail"),
            ),
            Self::AttachedIndex => (
                format!(
                    "set the replica identity of {name} to the index that is attached to its root's"
                )
                .into(),
                None,
            ),
            Self::WiderIndex => (
                format!(
                    "make an index with those columns the replica identity of {name}. Avoid \
                     REPLICA IDENTITY FULL, which would make UPDATE fail while a column is \
                     unpublished"
                )
                .into(),
                None,
            ),
            Self::InsertsOnly => (
                Remedy::from(format!("give {name} a primary key without generated columns"))
                    .or("set operations: [insert, truncate] for the table")
                    .or("remove the table from objects"),
                None,
            ),
        };

        TableProblem { cost, ..TableProblem::new(kind, table, message, remedy) }
    }
}

/// Returns the problems of the replica identities of a table and its partitions. One [`Advice`]
/// solves them all, so the needed columns are checked against the identity that would result from
/// it. A rule without updates and deletes needs no replica identity.
pub(super) fn problems(
    assessor: &Assessor<'_>,
    rule: &ObjectRule,
    table: &TableFacts,
) -> Vec<TableProblem> {
    if !rule.operations.update && !rule.operations.delete {
        return Vec::new();
    }

    let published = published_generated_columns(assessor, rule, table);
    let table_defect = defect(table, &published, assessor.version_num);
    let allows_full = allows_full(table, &published, assessor.version_num);
    let mut advice = table_defect.is_some().then(|| Advice::for_table(table, allows_full));
    let identity = advice.map_or_else(|| identity_columns(table), |advice| advice.columns(table));

    let mut defects: Vec<_> = table_defect.into_iter().collect();
    let mut problems = Vec::new();
    if let Some(identity) = identity {
        problems.extend(invalid_filter(rule, table, identity));
        let missing = outside_identity(assessor.task, rule, table, identity);
        if !missing.is_empty() {
            advice = Some(if allows_full { Advice::Full } else { Advice::WiderIndex });
        }
        defects.extend(missing);
    }

    // If the table's identity can stay, its partitions are advised to get the same kind.
    let advice = advice.unwrap_or(match table.identity {
        ReplicaIdentity::Default => Advice::Default,
        ReplicaIdentity::Full => Advice::Full,
        _ => Advice::AttachedIndex,
    });
    problems
        .extend(defects.into_iter().map(|(kind, message)| advice.problem(table, kind, message)));

    for partition in &table.doubtful_partitions {
        let mismatch = (partition.identity != table.identity).then(|| {
            let message = format!(
                "has a different replica identity than {}, whose partition it is",
                qualified(&table.name)
            );
            (TableProblemKind::PartitionIdentity, message)
        });
        let defects =
            defect(partition, &published, assessor.version_num).into_iter().chain(mismatch);
        problems.extend(
            defects
                .map(|(kind, message)| advice.for_partitions().problem(partition, kind, message)),
        );
    }
    problems
}

/// Returns why the present identity cannot be used. `published` lists the generated columns that
/// are published. From PostgreSQL 18, an unpublished one in the identity makes writes fail.
fn defect(
    table: &TableFacts,
    published: &[String],
    version_num: u32,
) -> Option<(TableProblemKind, String)> {
    if !has_replica_identity(table) {
        return Some((
            TableProblemKind::BreaksWrites,
            format!("has no usable replica identity, {HARM}"),
        ));
    }

    let column = identifier(unpublished_identity_column(table, published, version_num)?);
    let message =
        format!("has generated column {column} in its replica identity, which is not published");
    Some(if version_num >= 180_000 {
        (TableProblemKind::BreaksWrites, format!("{message}, {HARM}"))
    } else {
        (TableProblemKind::IncompleteIdentity, message)
    })
}

/// Returns a list of columns that contains each generated column that is published. A managed
/// publication includes the stored ones, unless it has a column list for the table, which must
/// cover the replica identity.
fn published_generated_columns(
    assessor: &Assessor<'_>,
    rule: &ObjectRule,
    table: &TableFacts,
) -> Vec<String> {
    if let Some(entry) = assessor.given_entry(table) {
        return entry.generated.clone();
    }

    if !assessor.is_managed() || !publishes_generated(assessor.version_num) {
        return Vec::new();
    }

    let list = [rule.columns.include.clone(), filter_column_names(rule)].concat();
    let has_list = assessor.task.source.filter_on == FilterOn::Server
        && table.kind == RelationKind::Table
        && !rule.columns.include.is_empty()
        && list.iter().all(|name| is_listable(table, name))
        && identity_columns(table)
            .is_some_and(|names| names.iter().all(|name| list.contains(name)));
    if has_list {
        return list;
    }

    // A publication that was created before release 0.7.0 lacks the option until its task starts.
    if assessor.publications.iter().any(|publication| !publication.generated_columns) {
        return Vec::new();
    }
    let stored = table.columns.iter().filter(|column| column.generated && !column.is_virtual);
    stored.map(|column| column.name.clone()).collect()
}

/// Whether the column list of a publication can include the column `name`.
fn is_listable(table: &TableFacts, name: &str) -> bool {
    table.columns.iter().any(|column| column.name == name && !column.is_virtual)
}

/// Returns the rule's row filter, or `None` if the filter is absent or cannot be parsed. The
/// precheck and the task's startup refuse a filter that cannot be parsed.
fn condition(rule: &ObjectRule) -> Option<FilterCondition> {
    if rule.filter.is_empty() { None } else { FilterCondition::parse(&rule.filter).ok() }
}

pub(super) fn filter_column_names(rule: &ObjectRule) -> Vec<String> {
    condition(rule).iter().flat_map(FilterCondition::columns).map(str::to_owned).collect()
}

/// Returns the problem of a row filter that does not fit the table's columns. The table waits for a
/// correction only if the filter needs a column outside `identity`. Otherwise the decoder reports
/// the invalid filter.
fn invalid_filter(
    rule: &ObjectRule,
    table: &TableFacts,
    identity: &[String],
) -> Option<TableProblem> {
    if filter_column_names(rule).iter().all(|name| identity.contains(name)) {
        return None;
    }

    let error = condition(rule)?.bind(&filter_columns(table)).err()?;
    let message = format!("has a `where` condition that {error}");
    Some(TableProblem::new(
        TableProblemKind::InvalidFilter,
        table,
        message,
        "correct `where` in objects, or alter the table",
    ))
}

/// Whether REPLICA IDENTITY FULL is safe for the table. FULL makes the application's UPDATE fail if
/// a publication leaves a column out.
fn allows_full(table: &TableFacts, published: &[String], version_num: u32) -> bool {
    let has_unpublished =
        table.columns.iter().any(|column| column.generated && !published.contains(&column.name));
    !table.has_column_list && (version_num < 180_000 || !has_unpublished)
}

/// Describes the columns that the task needs of each update and delete, but `identity` lacks.
fn outside_identity(
    task: &PostgresTask,
    rule: &ObjectRule,
    table: &TableFacts,
    identity: &[String],
) -> Vec<(TableProblemKind, String)> {
    // Ignore the columns of an invalid filter, because no replica identity can fix that filter.
    let is_valid =
        condition(rule).is_some_and(|expression| expression.bind(&filter_columns(table)).is_ok());
    let filtering = if is_valid { filter_column_names(rule) } else { Vec::new() };

    let mut locating = Vec::new();
    if task.partition == PartitionPolicy::ByPrimaryKey {
        locating.extend_from_slice(if rule.partition_by.is_empty() { key(table) } else { &[] });
        locating.extend(rule.partition_by.iter().filter(|name| has_column(table, name)).cloned());
    }
    if task.format.key == RecordKey::Json {
        locating.extend_from_slice(key(table));
    }

    let needs = [
        (TableProblemKind::Unfilterable, "its `where` condition", filtering),
        (TableProblemKind::IncompleteIdentity, "its record key or partition", locating),
    ];
    let mut defects = Vec::new();
    for (kind, user, mut columns) in needs {
        columns.retain(|name| !identity.contains(name));
        columns.sort_unstable();
        columns.dedup();
        if !columns.is_empty() {
            let missing = columns.join(", ");
            let message = format!("has a replica identity without {missing}, which {user} needs");
            defects.push((kind, message));
        }
    }
    defects
}

fn has_column(table: &TableFacts, name: &str) -> bool {
    table.columns.iter().any(|column| column.name == name)
}

/// Whether the index has no generated columns, so that all its values are published.
fn is_stored(table: &TableFacts, key: &UniqueKey) -> bool {
    !table.columns.iter().any(|column| column.generated && key.columns.contains(&column.name))
}

/// Returns the columns of the record key: the primary key, else the replica identity index, else
/// the first UNIQUE NOT NULL index by name. An index with a generated column does not count.
pub(crate) fn key(table: &TableFacts) -> &[String] {
    let keys = || table.unique_keys.iter().filter(|key| is_stored(table, key));
    let key = keys()
        .find(|key| key.primary)
        .or_else(|| keys().find(|key| key.replica_identity))
        .or_else(|| keys().filter(|key| key.not_null).min_by_key(|key| &key.name));
    key.map_or(&[][..], |key| &key.columns)
}
