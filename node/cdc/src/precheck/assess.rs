//! Decides what keeps a table from being replicated. `tidewire init`, the precheck and the running
//! task all use this module, and differ only in the severity that they give each kind of problem.

mod access;
mod identity;

use std::collections::BTreeMap;

use tidewire_delivery::precheck::combined;
use tidewire_shared::documents::spec::{Managed, ObjectRule, PostgresTask, TableName};
use tidewire_shared::{Fault, FaultKind, Remedy};

pub use self::access::{read_remedy, select_grant};
pub(crate) use self::identity::key;
use crate::replication::publish::publishes_roots;
use crate::values::facts::{PublicationFacts, PublishedTable, RelationKind, TableFacts};
use crate::values::identifier::{identifier, qualified};

/// The kinds of [`TableProblem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TableProblemKind {
    /// The table is a system table, a view or the like.
    NotATable,
    /// The table's changes are not in the WAL.
    NotLogged,
    /// The table is partitioned, and the server can publish only its partitions.
    UnpublishableRoot,
    /// The role may not use the table's schema.
    SchemaUsage,
    /// The role may not publish the table.
    Ownership,
    /// The role may not read the columns that the task needs.
    Select,
    /// The role could not read all rows of the table for a snapshot.
    HiddenRows,
    /// While the table is published, the application's UPDATE and DELETE fail.
    BreaksWrites,
    /// The table's row filter does not fit its columns.
    InvalidFilter,
    /// The table's updates and deletes lack a column of the row filter.
    Unfilterable,
    /// The table's updates and deletes lack a column that identifies or partitions the row.
    IncompleteIdentity,
    /// A partition has another kind of replica identity than the table.
    PartitionIdentity,
    /// The table is missing from a publication that the task does not manage.
    NotPublished,
}

/// One problem of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableProblem {
    /// Its kind.
    pub kind: TableProblemKind,
    /// The table, or the partition that has the problem.
    pub table: TableName,
    /// The description of the problem, as a sentence fragment that follows the name in `table`.
    pub message: String,
    /// What solves it.
    pub remedy: Remedy,
    /// What the remedy's statement costs the database, if an administrator should weigh that.
    pub cost: Option<&'static str>,
}

impl TableProblem {
    fn new(
        kind: TableProblemKind,
        table: &TableFacts,
        message: impl Into<String>,
        remedy: impl Into<Remedy>,
    ) -> Self {
        Self {
            kind,
            table: table.name.clone(),
            message: message.into(),
            remedy: remedy.into(),
            cost: None,
        }
    }

    /// Returns the name and the message.
    #[must_use]
    pub fn description(&self) -> String {
        format!("{} {}", qualified(&self.table), self.message)
    }

    /// Returns an error if any of a table's `problems` is of one of these `kinds`. The error
    /// describes the first such problem, and has the first few remedies of all `problems`, whatever
    /// their kind.
    #[must_use]
    pub fn fault(problems: &[Self], kinds: &[TableProblemKind]) -> Option<Fault> {
        let first = problems.iter().find(|problem| kinds.contains(&problem.kind))?;
        let kind = match first.kind {
            TableProblemKind::SchemaUsage
            | TableProblemKind::Ownership
            | TableProblemKind::Select => FaultKind::SourceDenied,
            _ => FaultKind::SourceState,
        };

        let remedies: Vec<_> = problems.iter().map(|problem| problem.remedy.clone()).collect();
        let remedy = combined(&remedies).or("remove or exclude the table in objects");
        Some(Fault::new(kind, format!("table {}", first.table), &first.message).remedy(remedy))
    }
}

/// Assesses the tables of one task on one server.
#[derive(Debug)]
pub struct Assessor<'a> {
    task: &'a PostgresTask,
    role: &'a str,
    version_num: u32,
    published: BTreeMap<&'a TableName, &'a PublishedTable>,
    publications: Vec<&'a PublicationFacts>,
}

impl<'a> Assessor<'a> {
    /// Creates an assessor. `publications` are the task's publications that already exist.
    pub fn new(
        task: &'a PostgresTask,
        role: &'a str,
        version_num: u32,
        publications: impl IntoIterator<Item = &'a PublicationFacts>,
    ) -> Self {
        let publications = Vec::from_iter(publications);
        let published = publications.iter().copied().flat_map(PublicationFacts::by_name).collect();
        Self { task, role, version_num, published, publications }
    }

    /// Returns the problems of a table that `rule` selects, in the order in which they have to be
    /// solved.
    #[must_use]
    pub fn assess(&self, rule: &ObjectRule, table: &TableFacts) -> Vec<TableProblem> {
        if let Some((kind, message)) = unsupported(table) {
            let remedy = format!("remove {} from objects", qualified(&table.name));
            return vec![TableProblem::new(kind, table, message, remedy)];
        }

        let mut problems = Vec::new();
        if table.persistence == 'u' {
            problems.push(unlogged(&table.name));
        }
        if table.kind == RelationKind::Partitioned && !publishes_roots(self.version_num) {
            problems.push(TableProblem::new(
                TableProblemKind::UnpublishableRoot,
                table,
                "is partitioned, and PostgreSQL 11 and 12 can publish only its partitions",
                "exclude the table in objects, and list its partitions by name",
            ));
        }
        problems.extend(access::problems(self, rule, table));
        problems.extend(identity::problems(self, rule, table));

        if let Managed::Existing(publication) = &self.task.source.publication
            && !self.published.contains_key(&table.name)
        {
            let message = format!("is not in publication {publication}");
            let remedy = self.publish_remedy(publication, table);
            problems.push(TableProblem::new(
                TableProblemKind::NotPublished,
                table,
                message,
                remedy,
            ));
        }
        problems
    }

    /// Returns the step that makes an existing publication include a table.
    fn publish_remedy(&self, publication: &str, table: &TableFacts) -> Remedy {
        match self.publications.iter().find_map(|facts| facts.exception(&table.name)) {
            Some(excepted) => excepted.remedy(publication),
            None => {
                let name = identifier(publication);
                let entry = publication_entry(table);
                Remedy::run(
                    "publish the table",
                    format!("ALTER PUBLICATION {name} ADD TABLE {entry};"),
                )
            }
        }
    }

    fn is_managed(&self) -> bool {
        self.task.source.publication == Managed::Managed
    }

    /// Returns a table's entry in a publication that the user maintains. Returns `None` for a
    /// managed publication, whose entries the task chooses itself.
    fn given_entry(&self, table: &TableFacts) -> Option<&PublishedTable> {
        if self.is_managed() { None } else { self.published.get(&table.name).copied() }
    }
}

/// Returns the SQL for a table in a publication's table list. A hypertable gets no `ONLY`, which
/// would leave out its rows, because its chunks are child tables.
pub(crate) fn publication_entry(table: &TableFacts) -> String {
    let only = if table.kind == RelationKind::Hypertable { "" } else { "ONLY " };
    format!("{only}{}", qualified(&table.name))
}

/// Returns the problem of an unlogged table or partition.
#[must_use]
pub fn unlogged(table: &TableName) -> TableProblem {
    TableProblem {
        kind: TableProblemKind::NotLogged,
        table: table.clone(),
        message: "is unlogged".into(),
        remedy: Remedy::run(
            "make the table logged",
            format!("ALTER TABLE {} SET LOGGED;", qualified(table)),
        ),
        cost: Some(
            "SET LOGGED rewrites the table under an exclusive lock, and its changes then go to the WAL",
        ),
    }
}

fn unsupported(table: &TableFacts) -> Option<(TableProblemKind, &'static str)> {
    if matches!(table.name.schema.as_str(), "pg_catalog" | "information_schema") {
        return Some((TableProblemKind::NotATable, "is a system table and cannot be published"));
    }
    match table.kind {
        RelationKind::Table | RelationKind::Partitioned | RelationKind::Hypertable => {
            (table.persistence == 't').then_some((TableProblemKind::NotLogged, "is temporary"))
        }
        RelationKind::Foreign => Some((TableProblemKind::NotLogged, "is foreign")),
        _ => Some((TableProblemKind::NotATable, "is not a table")),
    }
}
