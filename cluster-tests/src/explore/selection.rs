//! Checks that only the selected tables are delivered.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use super::check::Records;
use super::run::Run;
use super::source::Table;
use super::{Invariant, topic};

/// Which rows the tasks must never deliver. Tables are identified by OID.
#[derive(Debug, Default)]
pub(super) struct Selection {
    /// The tables in which each ID has been.
    tables: BTreeMap<String, BTreeSet<u32>>,
    /// The tables that have not always been excluded.
    allowed: BTreeSet<u32>,
}

impl Selection {
    /// Adds the present tables of all databases.
    pub(super) fn observe(&mut self, tables: &[&Table]) {
        for table in tables {
            for id in table.rows.iter().flat_map(BTreeMap::keys) {
                self.tables.entry(id.clone()).or_default().insert(table.oid);
            }
            if !table.is_excluded {
                self.allowed.insert(table.oid);
            }
        }
    }

    fn forbids(&self, id: &str) -> bool {
        self.tables.get(id).is_some_and(|tables| tables.is_disjoint(&self.allowed))
    }
}

impl Run<'_> {
    pub(super) fn check_selection(&self, records: &Records) -> Result<()> {
        for (name, records) in records.iter().filter(|(name, _)| self.past.topics.contains(*name)) {
            for row in topic::new_rows(records, &self.settings)? {
                if let Some(id) = row.id().filter(|id| self.past.selection.forbids(id)) {
                    return Err(Invariant::Unselected.broken(format!("row {id} is in {name}")));
                }
            }
        }
        Ok(())
    }
}
