//! Detects row filters, column lists and operation limits that were added to a publication
//! externally.

use tidewire_cdc::replication::reconnect::ExpectedPublication;
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_cdc::values::facts::PublicationFacts;
use tidewire_postgres::{Sql, publication};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid};

use super::Publications;

/// Returns an error if a managed publication of `set` has an unplanned row filter or column list on
/// one of these tables, which the stream itself does not reveal.
pub(crate) async fn detect_external_filter(
    sql: &Sql,
    set: &TableSet,
    tables: &[TableOid],
) -> Result<Option<Fault>, Fault> {
    if !set.is_managed {
        return Ok(None);
    }
    let narrowed = publication::filtered_tables(sql, &set.publication_names(), tables).await?;
    Ok(narrowed.iter().find_map(|(publication, table)| {
        let (_, plan) = set.publications.iter().find(|(name, _)| name == publication)?;
        plan.narrowed_in(std::slice::from_ref(table)).map(external_filter)
    }))
}

/// The error is retryable, so that the next startup reports the gap and its remedy.
fn external_filter(table: &TableName) -> Fault {
    let message = "is only partly published because the publication was altered outside Tidewire";
    Fault::new(FaultKind::SourceBusy, format!("table {table}"), message)
        .remedy("no action is needed yet; the task restarts and checks the publication")
}

impl Publications {
    /// Like [`detect_external_filter`], for all tables as they were last read.
    pub(crate) fn external_filter(&self) -> Option<Fault> {
        if !self.managed {
            return None;
        }
        self.list.iter().find_map(|publication| {
            let (plan, _) = publication.aligned.as_ref()?;
            plan.narrowed_in(&publication.observed.as_ref()?.tables).map(external_filter)
        })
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
