//! Verifies, on every connection, that streaming can resume from the durable position.
//!
//! PostgreSQL accepts `START_REPLICATION` for an LSN from a different history, or on a slot that
//! has advanced past it, and silently skips the changes in between. Unless the server provably
//! continues the history that the task replicated, the task therefore stops with an error that
//! identifies the gap.

mod copies;
mod fingerprint;
mod lineage;
mod slot;

pub use copies::CandidateServer;
pub use fingerprint::{DecodingFingerprint, DecodingOptions};
pub(crate) use lineage::last_read_lsn;
pub use lineage::{ServerLineage, select_primary};
pub(crate) use slot::regressed_restart_lsn;
pub use slot::{FirstSlot, SlotOrigin, confirmed_lsn, first_position, is_lost, restart_on_disk};
use tidewire_delivery::startup::{SourceVerdict, StreamParams};
use tidewire_shared::documents::spec::{Managed, PostgresSource, TableName};
use tidewire_shared::{Fault, FaultKind, Lsn, PgPosition, Remedy, TableOid, WalRewindTarget};

use super::publish::{PublicationPlan, PublishTable};
use crate::replication::publish::{operation_names, unpublished};
use crate::values::facts::{PublicationFacts, PublishedTable, ServerFacts, SlotFacts, TimelineEnd};
use crate::values::identifier::identifier;
use crate::values::remedy::{recover_remedy, rewind_remedy, then_repair};

/// The expected and actual state of a publication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedPublication<'a> {
    /// Publication name.
    pub name: &'a str,
    /// Whether the task manages the publication, which must then match the plan. Otherwise its
    /// owner controls row filters and column lists.
    pub managed: bool,
    /// The required contents.
    pub plan: &'a PublicationPlan,
    /// The publication's current state, if it exists.
    pub actual: Option<&'a PublicationFacts>,
}

/// The replication slot that the task expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpectedSlot<'a> {
    /// Slot name.
    pub name: &'a str,
    /// The task's source database.
    pub database: &'a str,
    /// Whether Tidewire creates the slot.
    pub managed: bool,
}

impl<'a> ExpectedSlot<'a> {
    /// Returns what a task with this `source` expects of its slot.
    #[must_use]
    pub fn new(name: &'a str, source: &'a PostgresSource) -> Self {
        Self { name, database: &source.database, managed: source.slot == Managed::Managed }
    }
}

/// Inputs for deciding whether streaming can resume.
#[derive(Clone, Debug)]
pub struct ResumeCheck<'a> {
    /// The durable position.
    pub position: &'a PgPosition,
    /// The connected server.
    pub server: &'a ServerFacts,
    /// The server's timeline history. May be empty if the server is on the position's timeline.
    pub history: &'a [TimelineEnd],
    /// The expected slot.
    pub expected_slot: ExpectedSlot<'a>,
    /// The slot's current state, if it exists.
    pub slot: Option<&'a SlotFacts>,
    /// The expected publications.
    pub publications: &'a [ExpectedPublication<'a>],
    /// Fingerprint of the current decoding settings.
    pub fingerprint: DecodingFingerprint,
}

impl ResumeCheck<'_> {
    /// Runs all checks and stops at the first failure.
    #[must_use]
    pub fn verify(&self) -> SourceVerdict<StreamParams> {
        let checks = self.history().and_then(|from| {
            slot::verify(self.expected_slot, self.slot, from)?;
            slot::check_not_restored(self.position, self.server, self.slot)?;
            for expected in self.publications {
                expected.verify(Some(from))?;
            }
            self.check_decoding()?;
            let fingerprint = self.fingerprint.into();
            Ok(StreamParams { from, timeline: self.server.timeline, fingerprint })
        });
        match checks {
            Ok(params) => SourceVerdict::Stream(params),
            Err(fault) => SourceVerdict::Stop(fault),
        }
    }

    /// Checks the server's history and returns the LSN to resume from.
    fn history(&self) -> Result<Lsn, Fault> {
        let position = self.position;
        let server = self.server;
        let reached = last_read_lsn(position);
        match ServerLineage::of(position, server, self.history) {
            ServerLineage::Foreign => Err(other_server(position, server)),
            ServerLineage::Continuous { from } => require_primary(server).map(|()| from),
            _ if server.in_recovery => Err(standby_error()),
            ServerLineage::Unrelated => Err(history(format!(
                "is on timeline {}, which does not descend from timeline {} that the task \
                 replicated",
                server.timeline, position.timeline
            ))
            .remedy(or_recover(
                "list a server that continues the task's timeline in source.hosts",
            ))),
            ServerLineage::Diverged(switch) => Err(history(format!(
                "switched from timeline {} at {switch}, but the task had already read up to \
                 {reached}: any changes delivered in [{switch}, {reached}) no longer exist at \
                 the source",
                position.timeline
            ))
            // The position also advances over WAL with no changes for the task, so the range may
            // contain no records.
            .remedy(Remedy::recover(format!(
                "continue from the timeline switch and repair the tables, which corrects any \
                 records whose commit LSN is {switch} or higher"
            )))),
            ServerLineage::Truncated(end) => Err(history(format!(
                "lost part of its WAL: the WAL ends at {end}, but the task had already read up \
                 to {reached}"
            ))
            .remedy(restore_remedy())),
        }
    }

    fn check_decoding(&self) -> Result<(), Fault> {
        let before = DecodingFingerprint::from(self.position.fingerprint);
        if !before.same_publications(self.fingerprint) {
            let name = self.publications.first().map_or("", |expected| expected.name);
            let object = format!("publication {name}");
            let text = "was dropped and created again since the task last ran: changes made in between \
                 cannot be decoded";
            return Err(Fault::new(FaultKind::SourceState, object, text).remedy(recover_remedy()));
        }
        if self.position.inside.is_some() && !before.same_decoding(self.fingerprint) {
            return Err(history(
                "the server version or decoding options changed while the task was stopped \
                 inside a transaction, so the changes already delivered from it cannot be \
                 identified",
            )
            .remedy(
                Remedy::from(
                    "use the previous version and options until the transaction is delivered",
                )
                .or(rewind_remedy(
                    "deliver it again from its start",
                    WalRewindTarget::Lsn(self.position.lsn),
                )),
            ));
        }
        Ok(())
    }
}

impl ExpectedPublication<'_> {
    /// Checks that the publication, if it exists, publishes every operation that the task needs.
    ///
    /// # Errors
    /// [`FaultKind::SourceState`], with the SQL statement that enables them.
    pub fn verify_operations(&self) -> Result<(), Fault> {
        let Some(actual) = self.actual else { return Ok(()) };
        if !actual.missing(&[self.plan.publish]).is_empty() {
            let names = operation_names(&[self.plan.publish]).join(", ");
            let name = identifier(self.name);
            return self.stop(
                &format!("does not publish all of {names}"),
                Remedy::run(
                    "publish these operations",
                    format!("ALTER PUBLICATION {name} SET (publish = '{names}');"),
                ),
            );
        }
        Ok(())
    }

    /// Checks that the publication allows resuming at `position`, which is `None` during a rewind.
    ///
    /// # Errors
    /// [`FaultKind::SourceState`] if it publishes less than planned, or was dropped or recreated.
    pub fn verify(&self, position: Option<Lsn>) -> Result<(), Fault> {
        let Some(actual) = self.actual else {
            let text =
                "does not exist any more: changes made since it was dropped cannot be decoded";
            let create = if self.managed { "" } else { "create the publication" };
            return self.stop(text, Remedy::from(create).then(recover_remedy()));
        };
        self.verify_operations()?;

        let by_name = actual.by_name();
        for table in &self.plan.tables {
            if let Some(excepted) = actual.exception(&table.name) {
                let text = format!(
                    "does not include {}: the table's unpublished changes are lost",
                    table.name
                );
                let remedy = then_repair(excepted.remedy(self.name));
                return self.stop(&text, remedy.or("remove the table from the task's objects"));
            }
            match by_name.get(&table.name) {
                // The table does not exist. `publish::align` has already handled this case.
                None if self.managed && table.oid == TableOid::INVALID => {}
                // A `FOR ALL TABLES` publication lists every other publishable table.
                None if actual.all_tables => {
                    let text = format!(
                        "publishes all tables but does not include {}: the table was dropped, \
                         renamed or made unlogged",
                        table.name
                    );
                    let remedy = Remedy::from("if the table was renamed, rename it back")
                        .or("remove it from the task's objects");
                    return self.stop(&text, remedy);
                }
                None if self.managed => return Err(unpublished(self.name, &table.name, position)),
                // A user-managed publication has no Tidewire comment from which to determine the
                // cause.
                None => {
                    let text = format!(
                        "does not include {}: the table was renamed, dropped or removed from the \
                         publication",
                        table.name
                    );
                    let remedy = Remedy::from(
                        "if the table was renamed, rename it back or put the new name in the \
                         task's objects, and nothing is lost",
                    )
                    .or("if the table was removed from the publication, add it back and \
                         backfill the target, because its changes since then are lost");
                    return self.stop(&text, remedy);
                }
                Some(published) if self.managed && is_narrower(table, published) => {
                    let text = format!(
                        "publishes only some rows or columns of {}: changes since the \
                         publication was altered are incomplete",
                        table.name
                    );
                    return self.stop(&text, unfilter_remedy(position));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn stop(&self, text: &str, remedy: impl Into<Remedy>) -> Result<(), Fault> {
        let object = format!("publication {}", self.name);
        Err(Fault::new(FaultKind::SourceState, object, text).remedy(remedy))
    }
}

/// Returns the remedy for a table with an unplanned row filter or column list. Changes written in
/// the meantime stay filtered.
fn unfilter_remedy(position: Option<Lsn>) -> Remedy {
    let publish = "publish the whole table again";
    let skip = format!("{publish} and skip all changes made in the meantime");
    let skip = rewind_remedy(skip, WalRewindTarget::Now);
    let Some(position) = position else { return skip };
    let keep = format!(
        "{publish}; changes made in the meantime are delivered without the omitted rows and \
         columns, so backfill those in the target"
    );
    rewind_remedy(keep, WalRewindTarget::Lsn(position)).or(skip)
}

impl PublicationPlan {
    /// Returns a table that is published with fewer rows or columns than planned, if any.
    #[must_use]
    pub fn narrowed_in(&self, actual: &[PublishedTable]) -> Option<&TableName> {
        let filtered =
            actual.iter().filter(|table| table.row_filter.is_some() || table.columns.is_some());
        let filtered: Vec<_> = filtered.collect();
        let narrowed = self.tables.iter().find(|planned| {
            let published = filtered.iter().find(|published| published.name == planned.name);
            published.is_some_and(|published| is_narrower(planned, published))
        });
        narrowed.map(|table| &table.name)
    }
}

/// Whether fewer rows or columns are published than planned. PostgreSQL normalizes row filters, so
/// only their presence is compared. Changes to a filter during streaming are monitored separately.
fn is_narrower(planned: &PublishTable, published: &PublishedTable) -> bool {
    let omits_rows = published.row_filter.is_some() && planned.row_filter.is_none();
    let omits_columns = match (&published.columns, &planned.columns) {
        (None, _) => false,
        (Some(_), None) => true,
        (Some(columns), Some(wanted)) => wanted.iter().any(|column| !columns.contains(column)),
    };
    omits_rows || omits_columns
}

const SERVER: &str = "source server";

fn require_primary(server: &ServerFacts) -> Result<(), Fault> {
    if server.in_recovery {
        return Err(standby_error());
    }
    Ok(())
}

fn standby_error() -> Fault {
    Fault::new(FaultKind::SourceBusy, SERVER, "is a standby in recovery")
        .remedy("list the primary in source.hosts, or promote this server")
}

/// Returns the remedy for a server that was restored to an earlier state.
fn restore_remedy() -> Remedy {
    Remedy::from("find out what was restored")
        .then(Remedy::recover("continue from the slot's position, and repair the tables"))
}

/// Returns the error for a server with another system identifier than `position`.
#[must_use]
pub fn other_server(position: &PgPosition, server: &ServerFacts) -> Fault {
    history(format!(
        "is a different database cluster: its system identifier is {}, but the task replicated \
         from {}",
        server.system_id, position.system_id
    ))
    .remedy(or_recover("point the connection at the old server"))
}

fn or_recover(go_back: &str) -> Remedy {
    Remedy::from(format!("{go_back}, and resume the task"))
        .or(Remedy::recover("continue on this server, and repair the tables"))
}

fn history(message: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::SourceHistory, SERVER, message)
}

#[cfg(test)]
mod tests;
