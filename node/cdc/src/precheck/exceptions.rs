//! Reports the tables for which nothing would reveal a temporary `EXCEPT` in the publication.
//!
//! PostgreSQL keeps no trace of an exception that has been removed, so only a comparison finds the
//! changes that it kept back.

use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::status::problem;
use tidewire_shared::{Catalog, Fault, FaultKind, Problem, ProblemKind, Remedy};

use crate::values::facts::PublicationFacts;

/// The first version with `FOR ALL TABLES EXCEPT`.
const EXCEPT_VERSION: u32 = 190_000;

/// Returns a problem for the tables of `catalog` whose difference or unknown verdict is accepted,
/// if `publication` can have exceptions.
#[must_use]
pub fn uncompared_table_problems(
    task: &PostgresTask,
    publication: &PublicationFacts,
    version_num: u32,
    catalog: &Catalog,
) -> Vec<Problem> {
    if version_num < EXCEPT_VERSION
        || !publication.all_tables
        || task.snapshot.verify_interval.is_none()
    {
        return Vec::new();
    }
    let faults = catalog.values().filter_map(|entry| {
        let verdict = entry.comparison.as_ref()?.verdict.as_ref()?;
        let obstacle =
            (verdict.is_accepted && verdict.at_ms.is_some()).then_some(&verdict.reason)?;
        let table = &entry.definition.as_ref()?.name;
        let message = format!(
            "is not compared with its topic, so a temporary EXCEPT in publication {} could lose \
             its changes unnoticed: {obstacle}",
            publication.name
        );
        let remedy = Remedy::from("use a publication that lists its tables or schemas");
        let fault = Fault::new(FaultKind::SourceState, format!("table {table}"), message);
        Some((table.clone(), fault.remedy(remedy)))
    });
    problem::of_tables(ProblemKind::Warning, faults)
}
