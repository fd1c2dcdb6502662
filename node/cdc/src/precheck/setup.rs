//! The statements with which an administrator prepares a database for a task. They change no owner,
//! and grant no role that could become a superuser.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::TableOid;
use tidewire_shared::documents::spec::{Managed, ObjectRule, PostgresTask};

use super::assess::{Assessor, TableProblem, TableProblemKind};
use super::{grant_replication, limit_temp_files};
use crate::replication::publish::publishes_roots;
use crate::tables::objects::ListedTable;
use crate::values::facts::{PublicationFacts, TableFacts};
use crate::values::identifier::identifier;

/// A database as the task's role sees it.
#[derive(Clone, Debug, Default)]
pub struct DatabaseInventory {
    /// The name of the database.
    pub database: String,
    /// The name of the role.
    pub role: String,
    /// `server_version_num`.
    pub version_num: u32,
    /// Whether the role is known to lack the privilege to stream.
    pub lacks_replication: bool,
    /// Whether the server is Amazon RDS or Aurora.
    pub is_rds: bool,
    /// Whether the role may create a publication.
    pub may_create: bool,
    /// Whether the role has no `temp_file_limit`, and may not set one.
    pub lacks_temp_file_limit: bool,
    /// The tables by name. A partitioned table stands for its partitions if the server can publish
    /// it, and otherwise its leaf partitions stand for it.
    pub tables: Vec<TableFacts>,
    /// The logged tables and partitions, with their ancestors.
    pub listed: Vec<ListedTable>,
    /// The extension of each table that belongs to one.
    pub extensions: BTreeMap<TableOid, String>,
    /// The publication that an administrator would create, if it exists.
    pub publication: Option<PublicationFacts>,
}

/// What a task is going to replicate, and what an administrator has to run for that.
#[derive(Debug, Default)]
pub struct SetupPlan<'a> {
    /// The tables that the task replicates once `required` has run.
    pub included: Vec<&'a TableFacts>,
    /// The first problem of each table that is not included.
    pub left_out: Vec<TableProblem>,
    /// The problems in `left_out` that no statement of `optional` solves.
    pub unsolved: Vec<TableProblem>,
    /// The statements without which the task cannot start. If there are any, they also set a
    /// missing `temp_file_limit`.
    pub required: Vec<SetupStatement>,
    /// The statements with which a table that is left out joins.
    pub optional: Vec<SetupStatement>,
}

/// One line of a script.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SetupStatement {
    /// The side effects that an administrator should consider before running `sql`, if any.
    pub cost: Option<String>,
    /// One SQL statement, or several that must run together.
    pub sql: String,
}

impl SetupStatement {
    fn plain(sql: String) -> Self {
        Self { cost: None, sql }
    }

    /// Returns the statement that solves all these `problems` of `table`, or `None` if a script may
    /// not solve one of them.
    fn solving(table: &TableFacts, problems: &[TableProblem]) -> Option<Self> {
        let mut commands = Vec::new();
        for problem in problems {
            let is_allowed = match problem.kind {
                TableProblemKind::Ownership => !table.superuser_owned,
                // Do not widen column-level grants: someone has chosen which columns the role may
                // read.
                TableProblemKind::Select => table.readable_columns.is_empty(),
                _ => true,
            };
            if !is_allowed {
                return None;
            }
            commands.push(problem.remedy.all_commands().into_iter().next()?);
        }
        commands.dedup();
        // A table must not be published if the statement for its replica identity has failed.
        let sql = match commands.as_slice() {
            [single] => single.clone(),
            several => format!("BEGIN; {} COMMIT;", several.join(" ")),
        };

        let costs: BTreeSet<_> = problems.iter().filter_map(|problem| problem.cost).collect();
        let costs: Vec<_> = costs.into_iter().collect();
        Some(Self { cost: (!costs.is_empty()).then(|| costs.join("; ")), sql })
    }
}

impl DatabaseInventory {
    /// Plans `task` for the selected `tables`. If the publication `is_given` and exists, the plan
    /// includes only the tables that are already published.
    #[must_use]
    pub fn plan<'a>(
        &self,
        task: &PostgresTask,
        tables: &[(&ObjectRule, &'a TableFacts)],
        is_given: bool,
    ) -> SetupPlan<'a> {
        let is_managed = task.source.publication == Managed::Managed;
        let publication = if is_managed { None } else { self.publication.as_ref() };
        let assessor = Assessor::new(task, &self.role, self.version_num, publication);
        // The plan adds no table to a *closed* publication.
        let is_closed = is_given && publication.is_some();

        let mut plan = SetupPlan::default();
        let mut preparations: BTreeSet<_> =
            self.account_grants(is_managed).into_iter().map(SetupStatement::plain).collect();
        let mut additions = Vec::new();
        for (rule, table) in tables {
            let problems = assessor.assess(rule, table);
            let is_published = is_closed
                && problems.iter().all(|problem| problem.kind != TableProblemKind::NotPublished);
            // An obstacle leaves the table out, and makes its statements optional. A missing
            // replica identity is none if the table is already published, because the task then
            // breaks no further writes.
            let obstacle = problems.iter().find(|problem| match problem.kind {
                TableProblemKind::NotLogged => true,
                TableProblemKind::BreaksWrites => !is_published,
                TableProblemKind::NotPublished => is_closed,
                _ => false,
            });
            if let Some(obstacle) = obstacle {
                plan.left_out.push(obstacle.clone());
                match SetupStatement::solving(table, &problems) {
                    Some(statement) => plan.optional.push(statement),
                    None => plan.unsolved.push(obstacle.clone()),
                }
                continue;
            }

            plan.included.push(table);
            for problem in &problems {
                let statement = SetupStatement::solving(table, std::slice::from_ref(problem));
                match problem.kind {
                    TableProblemKind::NotPublished => additions.extend(statement),
                    _ => preparations.extend(statement),
                }
            }
        }

        plan.required.extend(preparations);
        plan.required.extend(self.create_publication(task).map(SetupStatement::plain));
        plan.required.extend(additions);
        if self.lacks_temp_file_limit && !plan.required.is_empty() {
            plan.required.push(self.temp_file_limit());
        }
        plan.optional.sort();
        plan
    }

    /// Returns a statement that sets the role's `temp_file_limit`, and only prints a notice if that
    /// is denied. Only a superuser may set the limit, and the administrator of a managed service
    /// often is not a superuser.
    fn temp_file_limit(&self) -> SetupStatement {
        let body = format!(
            "BEGIN {} EXCEPTION WHEN insufficient_privilege THEN \
             RAISE NOTICE 'temp_file_limit is not set'; END",
            limit_temp_files(&identifier(&self.role))
        );
        // Lengthen the tag of the dollar quote until the body, which has the role's name, lacks it.
        let mut quote = "$$".to_owned();
        while body.contains(&quote) {
            quote.insert(1, 'q');
        }

        let cost =
            "the limit, which allows a faster catch-up, applies to every session of the role";
        SetupStatement { cost: Some(cost.to_owned()), sql: format!("DO {quote} {body} {quote};") }
    }

    fn account_grants(&self, is_managed: bool) -> Vec<String> {
        let role = identifier(&self.role);
        let mut grants = Vec::new();
        if self.lacks_replication {
            grants.extend(grant_replication(&role, self.is_rds).all_commands());
        }
        if is_managed && !self.may_create {
            grants.push(format!(
                "GRANT CREATE ON DATABASE {} TO {role};",
                identifier(&self.database)
            ));
        }
        grants
    }

    fn create_publication(&self, task: &PostgresTask) -> Option<String> {
        let (Managed::Existing(name), None) = (&task.source.publication, &self.publication) else {
            return None;
        };
        let options = if publishes_roots(self.version_num) {
            " WITH (publish_via_partition_root = true)"
        } else {
            ""
        };
        Some(format!("CREATE PUBLICATION {}{options};", identifier(name)))
    }
}
