//! Reports the problems of published tables that do not stop the pipeline.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidewire_cdc::precheck::assess::{TableProblem, TableProblemKind};
use tidewire_cdc::precheck::{
    child_table_problem, shifted_partition_problems, synchronous_standby_problem,
    uncompared_table_problems,
};
use tidewire_cdc::snapshot::UnpublishedTable;
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_cdc::values::facts::ChildTable;
use tidewire_postgres::{Sql, server};
use tidewire_shared::status::problem;
use tidewire_shared::{Fault, FaultKind, TableOid};

use crate::cdc::monitor::SourceMonitor;
use crate::cdc::publication::SourceObjects;

/// Reports the problems of a task's tables, and logs those that are new.
pub(super) struct TableProblems {
    monitor: Arc<SourceMonitor>,
    /// The log lines about replica identities that still apply.
    identities: BTreeSet<String>,
    /// The tables that waited at the last report.
    waiting: Vec<UnpublishedTable>,
}

impl TableProblems {
    pub(super) fn new(monitor: &Arc<SourceMonitor>) -> Self {
        Self { monitor: Arc::clone(monitor), identities: BTreeSet::new(), waiting: Vec::new() }
    }

    /// Reports the problems after a round that has replaced the set `earlier`. `faults` are the
    /// errors that the caller has already found.
    pub(super) async fn report(
        &mut self,
        sql: &mut Sql,
        objects: &SourceObjects,
        earlier: &TableSet,
        mut faults: BTreeMap<TableOid, Fault>,
    ) -> Result<(), Fault> {
        self.log_dropped_tables(objects, earlier);
        self.log_waiting_tables(&objects.earlier.undelivered.waiting);
        let exposed = objects.listing.restrictions.exposed_partitions.iter();
        let exposed = exposed.map(|(name, fault)| (name.to_string(), fault.clone()));
        let exposed = problem::of_tables(problem::ProblemKind::ColumnExposed, exposed);
        self.monitor.context.telemetry.set_problems("unrestricted_partition", exposed);

        let children = objects.uncaptured_children(sql).await?;
        self.repeat_prechecks(sql, objects, &children).await?;
        faults.extend(objects.hypertables_without_rows(&children));
        faults.extend(self.identity_faults(sql, objects).await?);
        self.monitor.tables.set_failing(faults);
        Ok(())
    }

    /// Repeats the prechecks that can start to fail while the task runs.
    async fn repeat_prechecks(
        &self,
        sql: &Sql,
        objects: &SourceObjects,
        children: &[ChildTable],
    ) -> Result<(), Fault> {
        self.check_standby_names(sql).await?;
        let shifted = objects.shifted_partitions(sql).await?;

        let telemetry = &self.monitor.context.telemetry;
        telemetry
            .set_problems("child_tables", child_table_problem(&objects.task().objects, children));
        telemetry.set_problems("column_positions", shifted_partition_problems(&shifted));

        let durable = self.monitor.tables.durable();
        let uncompared = objects.publications.observed().flat_map(|publication| {
            uncompared_table_problems(
                objects.task(),
                publication,
                sql.version_num(),
                &durable.catalog,
            )
        });
        telemetry.set_problems("uncompared_tables", uncompared);
        Ok(())
    }

    /// Reports whether the task can become a synchronous standby, which changes without DDL.
    pub(super) async fn check_standby_names(&self, sql: &Sql) -> Result<(), Fault> {
        let standbys = server::synchronous_standby_names(sql).await?;
        let problem = synchronous_standby_problem(&standbys);
        self.monitor.context.telemetry.set_problems("synchronous_standby", problem);
        Ok(())
    }

    /// Reports the problems of replica identities. Returns an error for each table that the
    /// application can no longer update.
    async fn identity_faults(
        &mut self,
        sql: &mut Sql,
        objects: &SourceObjects,
    ) -> Result<BTreeMap<TableOid, Fault>, Fault> {
        let problems = objects.identity_problems(sql).await?;
        let of_kind =
            |kind| problems.0.values().flatten().filter(move |problem| problem.kind == kind);

        let mismatches = of_kind(TableProblemKind::PartitionIdentity).map(|mismatch| {
            let TableProblem { table, message, remedy, .. } = mismatch;
            let fault = Fault::new(FaultKind::SourceState, format!("table {table}"), message);
            (table.to_string(), fault.remedy(remedy))
        });
        let mismatches = problem::of_tables(problem::ProblemKind::Warning, mismatches);
        self.monitor.context.telemetry.set_problems("partition_identity", mismatches);

        let line = |problem: &TableProblem| {
            format!("table {} {}; {}", problem.table, problem.message, problem.remedy)
        };
        let lines: BTreeSet<_> = of_kind(TableProblemKind::BreaksWrites).map(line).collect();
        for line in lines.difference(&self.identities) {
            self.monitor.context.telemetry.log.notice(line.clone());
        }
        self.identities = lines;

        let mut faults: BTreeMap<_, _> =
            problems.faults(&[TableProblemKind::BreaksWrites]).into_iter().collect();
        let mut published = objects.publications.published();
        published.retain(|table, _| objects.had_identity(*table));
        Ok(published
            .into_iter()
            .filter_map(|(oid, name)| Some((oid, faults.remove(&name)?)))
            .collect())
    }

    /// Warns about each table of the `earlier` set that no longer exists.
    fn log_dropped_tables(&self, objects: &SourceObjects, earlier: &TableSet) {
        let existing = &objects.listing.existing;
        for table in earlier.tables.iter().filter(|table| !existing.contains(&table.oid)) {
            self.monitor.context.telemetry.log.notice(format!(
                "table {} was dropped; the task delivers the changes made while it was published \
                 and continues without it",
                table.name
            ));
        }
    }

    fn log_waiting_tables(&mut self, waiting: &[UnpublishedTable]) {
        for UnpublishedTable { fault, .. } in
            waiting.iter().filter(|table| !self.waiting.contains(table))
        {
            self.monitor.context.telemetry.log.notice(format!(
                "{fault}; the table waits until this is fixed, and its changes in the meantime are \
                 not replicated. To fix: {}",
                fault.remedy
            ));
        }
        self.waiting = waiting.to_vec();
    }
}
