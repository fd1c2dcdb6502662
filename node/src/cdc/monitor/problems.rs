//! Reports the problems of published tables that do not stop the pipeline.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_node_core::cdc::facts::{ChildTable, MismatchedPartition};
use tidewire_node_core::cdc::precheck::{
    SHIFTED_COLUMNS_WARNING, child_table_warning, match_root_identity_sql,
    synchronous_standby_warning,
};
use tidewire_postgres::{Sql, server};
use tidewire_shared::spec::TableName;
use tidewire_shared::{Fault, TableOid};

use super::SourceMonitor;

/// What the task log already has.
#[derive(Default)]
pub(super) struct Reported {
    /// Warnings that were logged and still apply.
    warnings: BTreeSet<String>,
    /// Partitions for which a replica identity warning has been logged.
    identity_warned: BTreeSet<TableName>,
    /// The published tables without a replica identity at the last check.
    keyless: BTreeSet<TableOid>,
    /// Dropped tables that have been logged.
    dropped: BTreeSet<TableName>,
    /// Partitions for which a column position warning has been logged.
    shifted: BTreeSet<TableName>,
}

impl SourceMonitor {
    /// `faults` are those that the caller has found.
    pub(super) async fn report_problems(
        &self,
        sql: &mut Sql,
        reported: &mut Reported,
        dropped: Vec<TableName>,
        mut faults: BTreeMap<TableOid, Fault>,
    ) -> Result<(), Fault> {
        let children = self.objects.uncaptured_children(sql).await?;
        self.log_table_warnings(sql, reported, dropped).await?;
        self.log_warnings(sql, reported, &children).await?;

        faults.extend(self.objects.hypertables_without_rows(&children));
        faults.extend(self.lost_identities(sql, reported).await?);
        self.tables.set_failing(faults);
        Ok(())
    }

    /// Repeats the prechecks that can start to fail while the task runs, and logs new warnings.
    async fn log_warnings(
        &self,
        sql: &Sql,
        reported: &mut Reported,
        children: &[ChildTable],
    ) -> Result<(), Fault> {
        let standbys = server::synchronous_standby_names(sql).await?;
        let warnings = [child_table_warning(children), synchronous_standby_warning(&standbys)];
        let warnings: BTreeSet<_> = warnings.into_iter().flatten().collect();
        for warning in warnings.difference(&reported.warnings) {
            self.context.meter.log().notice(warning.clone());
        }
        reported.warnings = warnings;
        Ok(())
    }

    async fn lost_identities(
        &self,
        sql: &mut Sql,
        reported: &mut Reported,
    ) -> Result<BTreeMap<TableOid, Fault>, Fault> {
        let mut faults = self.objects.tables_without_identity(sql).await?;
        for (table, Fault { object, message, remedy, .. }) in &faults {
            if !reported.keyless.contains(table) {
                self.context.meter.log().notice(format!("{object} {message}; {remedy}"));
            }
        }
        reported.keyless = faults.keys().copied().collect();
        faults.retain(|table, _| self.objects.had_identity(*table));
        Ok(faults)
    }

    /// Warns once about each table that is not fully replicated or whose publication makes
    /// application writes fail.
    async fn log_table_warnings(
        &self,
        sql: &mut Sql,
        reported: &mut Reported,
        dropped: Vec<TableName>,
    ) -> Result<(), Fault> {
        for table in dropped {
            if reported.dropped.insert(table.clone()) {
                self.context.meter.log().notice(format!(
                    "table {table} was dropped; the task delivers the changes made while it was \
                     published and continues without it"
                ));
            }
        }
        for partition in self.objects.mismatched_partitions(sql).await? {
            if reported.identity_warned.insert(partition.name.clone()) {
                let MismatchedPartition { name, root, .. } = &partition;
                let repair = match_root_identity_sql(&partition);
                self.context.meter.log().notice(format!(
                    "partition {name} has a different replica identity than {root}, so its old \
                     rows differ from those of other partitions, and UPDATE and DELETE fail if \
                     the identity is unusable; to fix it: {repair}"
                ));
            }
        }
        for partition in self.objects.shifted_partitions(sql).await? {
            if reported.shifted.insert(partition.clone()) {
                self.context.meter.log().notice(format!(
                    "partition {partition} has different column positions than its root table: \
                     {SHIFTED_COLUMNS_WARNING}"
                ));
            }
        }
        Ok(())
    }
}
