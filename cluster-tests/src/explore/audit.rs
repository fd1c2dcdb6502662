//! Checks that each committed change has exactly one record. A trigger lists the changes, apart
//! from the WAL.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use serde_json::Value;
use tidewire_testbed::oracle::Operation;

use super::check::Records;
use super::run::Run;
use super::source::Table;
use super::{Invariant, topic};
use crate::items;

/// A change of one of these makes a table wait or leave the task, or join it with a first snapshot.
#[derive(Debug, PartialEq, Eq)]
struct Membership {
    name: String,
    is_selected: bool,
    has_identity: bool,
    masked_type: Option<u32>,
}

/// Which tables are outside a first snapshot and a gap. They are identified by OID.
#[derive(Debug, Default)]
pub(super) struct Audit {
    members: BTreeMap<u32, Membership>,
    /// The tables whose membership is that of the previous check, so that their status is up to
    /// date.
    settled: BTreeSet<u32>,
    followed: BTreeSet<u32>,
    with_trigger: BTreeSet<u32>,
}

impl Audit {
    pub(super) fn observe(&mut self, tables: &[&Table]) {
        // A table that has moved to another schema may come back under the same name.
        self.members.retain(|oid, _| tables.iter().any(|table| table.oid == *oid));
        for table in tables {
            let now = Membership {
                name: table.name.clone(),
                is_selected: table.is_selected,
                has_identity: table.has_key || table.has_full_identity,
                masked_type: table.masked_type,
            };
            if self.members.get(&table.oid) != Some(&now) {
                self.members.insert(table.oid, now);
                self.settled.remove(&table.oid);
                self.followed.remove(&table.oid);
            }
        }
    }

    /// Follows no table until the next check, because a step makes a gap or changes the rules.
    pub(super) fn interrupt(&mut self) {
        self.followed.clear();
    }
}

impl Run<'_> {
    /// Follows the tables that are streaming in `statuses`. After a start, every status
    /// `is_current`.
    pub(super) fn begin_audits(&mut self, statuses: &[Value], is_current: bool) -> Result<()> {
        let tables: Vec<_> = self.read_tables()?.into_values().flatten().collect();
        let audit = &mut self.past.audit;
        for task in self.tasks.values_mut() {
            let own = statuses.iter().filter(|status| status["name"] == task.name);
            for status in own.flat_map(|status| items(&status["tables"])) {
                let is_streaming = status["state"] == "streaming"
                    && status["snapshot"].is_null()
                    && status["error"].is_null();
                let table =
                    tables.iter().find(|table| status["name"] == format!("public.{}", table.name));
                let Some(Table { oid, name, .. }) = table else { continue };
                if !is_streaming
                    || !(is_current || audit.settled.contains(oid))
                    || !audit.followed.insert(*oid)
                {
                    continue;
                }

                task.client.execute("DELETE FROM other.changes WHERE relation = $1", &[oid])?;
                if audit.with_trigger.insert(*oid) {
                    task.client.batch_execute(&format!(
                        "SET LOCAL lock_timeout = 0; CREATE TRIGGER audit_{oid} AFTER INSERT OR UPDATE OR DELETE ON {name}
                         FOR EACH ROW EXECUTE FUNCTION other.audit({oid})"
                    ))?;
                }
            }
        }
        audit.settled = audit.members.keys().copied().collect();
        Ok(())
    }

    pub(super) fn check_audits(&mut self, records: &Records) -> Result<()> {
        if !self.settings.is_exactly_once() || !self.settings.delivers("update") {
            return Ok(());
        }

        let dead_letters =
            records.iter().filter(|(topic, _)| topic.ends_with("-dead")).flat_map(|(_, it)| it);
        let rejected: BTreeSet<_> =
            dead_letters.filter_map(|record| record.header("tw.xid")).collect();
        for (topic, tables) in self.read_tables()? {
            let delivered = self.count_records(records, &topic)?;
            for table in tables {
                for (change, count) in self.count_changes(&table)? {
                    let found = delivered.get(&change).copied().unwrap_or(0);
                    let is_right = match change.id {
                        Some(_) => found == count,
                        // A key change and a truncate add deletes.
                        None => found >= count || !self.settings.delivers("delete"),
                    };
                    if !(is_right
                        || (found < count && rejected.contains(&change.xid))
                        || self.has_skipped(&table)?)
                    {
                        let evidence = format!(
                            "{change:?} of {} has {found} records instead of {count}",
                            table.name
                        );
                        return Err(Invariant::OneRecord.broken(evidence));
                    }
                }
            }
        }
        Ok(())
    }

    /// Whether the task has reported that its rule did not fit the table.
    fn has_skipped(&mut self, table: &Table) -> Result<bool> {
        let line =
            format!("public.{} may not match its topic: changes were not replicated", table.name);
        for task in self.started() {
            if self.command(&task, "logs")?.stdout.contains(&line) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn count_records(&self, records: &Records, topic: &str) -> Result<BTreeMap<ChangeId, i64>> {
        let records = records.get(topic).map_or(&[][..], Vec::as_slice);
        let mut counts = BTreeMap::new();
        for (record, change) in records.iter().zip(topic::changes(records, &self.settings)?) {
            let id = match change.operation {
                Operation::Truncate => continue,
                Operation::Delete => None,
                _ => change.after.get("id").or_else(|| change.before.get("id")).cloned().flatten(),
            };
            if let Some(xid) = record.header("tw.xid") {
                *counts.entry(ChangeId { xid, id }).or_default() += 1;
            }
        }
        Ok(counts)
    }

    fn count_changes(&mut self, table: &Table) -> Result<Vec<(ChangeId, i64)>> {
        let mut counts = Vec::new();
        if !self.past.audit.followed.contains(&table.oid) {
            return Ok(counts);
        }

        let query = format!(
            "SELECT xid, CASE WHEN NOT is_delete THEN id::text END, count(*) FROM other.changes
             WHERE relation = $1 AND ({}) GROUP BY 1, 2",
            self.settings.filter()
        );
        for task in self.tasks.values_mut() {
            let rows = task.client.query(&query, &[&table.oid])?;
            counts.extend(
                rows.iter().map(|row| (ChangeId { xid: row.get(0), id: row.get(1) }, row.get(2))),
            );
        }
        Ok(counts)
    }
}

/// The inserts and updates of one row in one transaction or, without an `id`, all its deletes. Not
/// every format has the ID in a delete.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ChangeId {
    xid: String,
    id: Option<String>,
}
