//! Reports the problems of published tables that do not stop the pipeline.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_cdc::checks::assess::{TableProblem, TableProblemKind};
use tidewire_cdc::checks::precheck::{
    child_table_problem, shifted_partition_problems, synchronous_standby_problem,
    uncompared_table_problems,
};
use tidewire_cdc::values::facts::ChildTable;
use tidewire_postgres::{Sql, server};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::status::problem;
use tidewire_shared::{Fault, FaultKind, TableOid};

use super::SourceMonitor;

/// The problems that have already been written to the task log.
#[derive(Default)]
pub(super) struct ReportedProblems {
    /// The log lines about replica identities that still apply.
    identities: BTreeSet<String>,
    /// Dropped tables that have been logged.
    dropped: BTreeSet<TableName>,
}

impl SourceMonitor {
    /// Logs new warnings, and reports the tables that have errors. `faults` are the errors that the
    /// caller has already found.
    pub(super) async fn report_problems(
        &self,
        sql: &mut Sql,
        reported: &mut ReportedProblems,
        dropped: Vec<TableName>,
        mut faults: BTreeMap<TableOid, Fault>,
    ) -> Result<(), Fault> {
        let children = self.objects.uncaptured_children(sql).await?;
        self.log_dropped_tables(reported, dropped);
        self.repeat_prechecks(sql, &children).await?;

        faults.extend(self.objects.hypertables_without_rows(&children));
        faults.extend(self.identity_faults(sql, reported).await?);
        self.tables.set_failing(faults);
        Ok(())
    }

    /// Repeats the prechecks that can start to fail while the task runs.
    async fn repeat_prechecks(&self, sql: &Sql, children: &[ChildTable]) -> Result<(), Fault> {
        self.check_standby_names(sql).await?;
        let shifted = self.objects.shifted_partitions(sql).await?;

        let telemetry = &self.context.telemetry;
        telemetry.set_problems("child_tables", child_table_problem(&self.task.objects, children));
        telemetry.set_problems("column_positions", shifted_partition_problems(&shifted));

        let durable = self.tables.durable();
        let uncompared = self.objects.publications.observed().flat_map(|publication| {
            uncompared_table_problems(&self.task, publication, sql.version_num(), &durable.catalog)
        });
        telemetry.set_problems("uncompared_tables", uncompared);
        Ok(())
    }

    /// Reports whether the task can become a synchronous standby, which changes without DDL.
    pub(super) async fn check_standby_names(&self, sql: &Sql) -> Result<(), Fault> {
        let standbys = server::synchronous_standby_names(sql).await?;
        let problem = synchronous_standby_problem(&standbys);
        self.context.telemetry.set_problems("synchronous_standby", problem);
        Ok(())
    }

    /// Reports the problems of replica identities. Returns an error for each table that the
    /// application can no longer update.
    async fn identity_faults(
        &self,
        sql: &mut Sql,
        reported: &mut ReportedProblems,
    ) -> Result<BTreeMap<TableOid, Fault>, Fault> {
        let problems = self.objects.identity_problems(sql).await?;
        let of_kind =
            |kind| problems.0.values().flatten().filter(move |problem| problem.kind == kind);

        let mismatches = of_kind(TableProblemKind::PartitionIdentity).map(|mismatch| {
            let TableProblem { table, message, remedy, .. } = mismatch;
            let fault = Fault::new(FaultKind::SourceState, format!("table {table}"), message);
            (table.to_string(), fault.remedy(remedy))
        });
        let mismatches = problem::of_tables(problem::ProblemKind::Warning, mismatches);
        self.context.telemetry.set_problems("partition_identity", mismatches);

        let line = |problem: &TableProblem| {
            format!("table {} {}; {}", problem.table, problem.message, problem.remedy)
        };
        let lines: BTreeSet<_> = of_kind(TableProblemKind::BreaksWrites).map(line).collect();
        for line in lines.difference(&reported.identities) {
            self.context.telemetry.log.notice(line.clone());
        }
        reported.identities = lines;

        let mut faults: BTreeMap<_, _> =
            problems.faults(&[TableProblemKind::BreaksWrites]).into_iter().collect();
        let mut published = self.objects.publications.published();
        published.retain(|table, _| self.objects.had_identity(*table));
        Ok(published
            .into_iter()
            .filter_map(|(oid, name)| Some((oid, faults.remove(&name)?)))
            .collect())
    }

    /// Warns once about each table that was dropped.
    fn log_dropped_tables(&self, reported: &mut ReportedProblems, dropped: Vec<TableName>) {
        for table in dropped {
            if reported.dropped.insert(table.clone()) {
                self.context.telemetry.log.notice(format!(
                    "table {table} was dropped; the task delivers the changes made while it was \
                     published and continues without it"
                ));
            }
        }
    }
}
