//! Detects row filters, column lists and operation limits that were added to a publication
//! externally.

use tidewire_cdc::replication::reconnect::ExpectedPublication;
use tidewire_cdc::values::facts::PublicationFacts;
use tidewire_postgres::{Sql, publication};
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid};

use super::Publications;

impl Publications {
    /// Returns an error if a managed publication has an unplanned row filter or column list on one
    /// of these tables, which the stream itself does not reveal. The error is retryable, so that
    /// the next startup reports the gap and its remedy.
    pub(crate) async fn detect_external_filter(
        &self,
        sql: &Sql,
        tables: &[TableOid],
    ) -> Result<Option<Fault>, Fault> {
        if !self.managed {
            return Ok(None);
        }
        let narrowed = publication::filtered_tables(sql, &self.names(), tables).await?;
        let mut unplanned = narrowed.into_iter().filter(|(name, table)| {
            let mut matching = self.list.iter().filter(|publication| publication.name == *name);
            matching.any(|publication| {
                publication.plan.narrowed_in(std::slice::from_ref(table)).is_some()
            })
        });
        Ok(unplanned.next().map(|(_, table)| {
            let message =
                "is only partly published because the publication was altered outside Tidewire";
            Fault::new(FaultKind::SourceBusy, format!("table {}", table.name), message)
                .remedy("no action is needed yet; the task restarts and checks the publication")
        }))
    }

    /// Extends the remedy of a publication gap with the operations, rows or columns that are still
    /// not published.
    pub(super) fn with_ongoing_omissions(
        &self,
        fault: Fault,
        current: Option<&PublicationFacts>,
    ) -> Fault {
        let expected = self
            .expected()
            .into_iter()
            .find(|publication| current.is_some_and(|current| current.name == publication.name));
        if let Some(Err(omission)) = expected.map(|publication| {
            ExpectedPublication { actual: current, ..publication }.verify_operations()
        }) {
            let growing = format!(
                "note that the publication {}, so the gap is still growing. Once the \
                 publication is fixed, the task's next start reports the whole gap",
                omission.message
            );
            let remedy = Remedy::from(growing).then(omission.remedy).then(&fault.remedy);
            return fault.remedy(remedy);
        }

        let tables = match current {
            Some(current) if !self.managed => current.tables.as_slice(),
            _ => &[],
        };
        let task_tables = tables
            .iter()
            .filter(|published| self.planned().any(|table| table.name == published.name));
        let names: Vec<_> = task_tables
            .filter(|table| table.columns.is_some() || table.row_filter.is_some())
            .map(|table| table.name.to_string())
            .collect();
        if names.is_empty() {
            return fault;
        }

        let remedy = Remedy::from(format!(
            "the publication still includes only some rows or columns of {}; to replicate \
             everything, remove the row filter or column list first",
            names.join(", ")
        ))
        .then(&fault.remedy);
        fault.remedy(remedy)
    }
}
