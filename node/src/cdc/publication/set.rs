//! The publications of a shard: what they should contain, what they did contain when they were last
//! read, and whether they have had a gap since the shard's position.
//!
//! A gap is a period in which a publication omitted changes that the task needs. A mark records a
//! publication's catalog rows, so that a later comparison reveals a gap.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tidewire_cdc::replication::publication_mark::{MarkComparison, retain_absent_tables};
use tidewire_cdc::replication::publish::{PublicationPlan, PublicationPlans, PublishTable};
use tidewire_cdc::replication::reconnect::{
    DecodingFingerprint, DecodingOptions, ExpectedPublication,
};
use tidewire_cdc::tables::objects::ListedTable;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::values::facts::{PublicationFacts, ServerFacts};
use tidewire_postgres::{Sql, publication, publication_mark, server};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Acknowledgement, Fault, Lsn, PgPosition, PublicationMark, TableOid};

use tidewire_supervisor::fault_point;

use super::change::{self, PublicationChange};
use crate::cdc::selection::{FetchedPublications, TableSelection};

#[derive(Clone, Debug)]
pub(crate) struct Publications {
    pub(super) managed: bool,
    /// The main publication, followed by the insert-only publication if there is one.
    pub(super) list: Vec<Publication>,
    /// The shard's stored position, including its publication marks. `None` at the first start.
    pub(super) stored: Option<PgPosition>,
    /// An LSN before which the publications have had no gap.
    pub(crate) checked_until: Lsn,
    /// The insert-only publication while it neither exists nor has a table to publish.
    omitted: Option<Publication>,
    /// What the user has accepted by resuming the task.
    pub(super) acknowledged: Vec<Acknowledgement>,
    /// Whether the shard continues after a gap that the user has accepted.
    pub(crate) has_accepted_gap: bool,
    /// Pending task log lines about changes.
    pub(super) log_lines: Vec<String>,
}

/// A publication of a shard.
#[derive(Clone, Debug)]
pub(super) struct Publication {
    pub(super) name: String,
    pub(super) plan: PublicationPlan,
    /// Its last observed state.
    pub(super) observed: Option<PublicationFacts>,
    /// Its plan and its state when they were last known to match, unless the task has altered it
    /// since.
    pub(super) aligned: Option<(PublicationPlan, PublicationFacts)>,
    /// Its catalog rows when it was last verified to have no gap.
    pub(super) mark: Option<PublicationMark>,
}

impl Publications {
    pub(super) fn new(selection: &TableSelection) -> Self {
        let plan = PublicationPlans::existing(&TaskTables::default()).changes;
        let unread = selection.publications.iter().map(|name| Publication {
            name: name.clone(),
            plan: plan.clone(),
            observed: None,
            aligned: None,
            mark: None,
        });
        Self {
            managed: selection.is_managed(),
            list: unread.collect(),
            stored: None,
            checked_until: Lsn::ZERO,
            omitted: None,
            acknowledged: Vec::new(),
            has_accepted_gap: false,
            log_lines: Vec::new(),
        }
    }

    pub(super) fn set_plans(&mut self, plans: PublicationPlans) {
        if plans.inserts.as_ref().is_some_and(|plan| !plan.tables.is_empty()) {
            self.list.extend(self.omitted.take());
        }
        let plans = std::iter::once(plans.changes).chain(plans.inserts);
        for (publication, plan) in self.list.iter_mut().zip(plans) {
            publication.plan = plan;
        }
    }

    /// Notes that the publications match their plans, as they were last read.
    pub(crate) fn note_aligned(&mut self) {
        if self.is_unchanged() {
            return;
        }
        for Publication { plan, observed, aligned, .. } in &mut self.list {
            *aligned = observed.as_ref().map(|observed| (plan.clone(), observed.clone()));
        }
    }

    /// Whether the plans and the publications are as at the last [`Self::note_aligned`].
    pub(super) fn is_unchanged(&self) -> bool {
        self.list.iter().all(|Publication { plan, observed, aligned, .. }| {
            aligned.as_ref().is_some_and(|(aligned_plan, aligned_state)| {
                aligned_plan == plan && Some(aligned_state) == observed.as_ref()
            })
        })
    }

    /// The tables of all plans.
    pub(super) fn planned(&self) -> impl Iterator<Item = &PublishTable> {
        self.list.iter().flat_map(|publication| &publication.plan.tables)
    }

    pub(super) fn observe(&mut self, fetched: FetchedPublications) {
        for (publication, observed) in self.list.iter_mut().zip(fetched) {
            publication.observed = observed;
        }
    }

    /// Checks for gaps since this or the previous owner last checked.
    pub(super) async fn check_gaps(&mut self, sql: &Sql) -> Result<(), Fault> {
        for at in 0..self.list.len() {
            self.update_mark(sql, at).await?;
        }
        Ok(())
    }

    /// Applies `changes` to the publications on the server, and queues task log lines about them.
    pub(super) async fn apply(
        &mut self,
        sql: &Sql,
        changes: &[PublicationChange],
    ) -> Result<(), Fault> {
        for change in changes {
            if let [first, ..] = change.added() {
                let count = change.added().len();
                tracing::info!(publication = change.name, first = %first.name, count, "adding tables to the publication");
            }
            if let [first, ..] = change.dropped() {
                let count = change.dropped().len();
                tracing::info!(publication = change.name, %first, count, "removing tables from the publication");
            }
        }
        let published = self.observed().flat_map(|observed| &observed.tables);
        let published = published.map(|table| (table.name.clone(), table.oid)).collect();
        self.list.iter_mut().for_each(|publication| publication.aligned = None);
        change::apply(sql, changes, &published).await?;
        fault_point::reach("after_publication_change");
        let at = server::flush_lsn(sql).await?;
        self.log_lines.extend(changes.iter().flat_map(|change| change.log_lines(at)));
        Ok(())
    }

    /// Sets the stored position, from which publication gaps are detected.
    pub(super) fn set_position(&mut self, position: &PgPosition) {
        self.checked_until = position.lsn;
        self.stored = Some(position.clone());
    }

    /// Returns the LSN from which the shard started, or zero at its first start.
    fn start_lsn(&self) -> Lsn {
        self.stored.as_ref().map_or(Lsn::ZERO, |stored| stored.lsn)
    }

    /// Returns the publication marks to store with the position.
    pub(crate) fn marks(&self) -> Arc<Vec<PublicationMark>> {
        Arc::new(self.list.iter().filter_map(|publication| publication.mark.clone()).collect())
    }

    /// Returns task log lines for the changes made since the last call.
    pub(crate) fn take_log_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.log_lines)
    }

    /// Reads a new mark of the publication with index `at`, and checks it for a gap against the
    /// last mark: that of this pipeline, or else the one in the stored position.
    async fn update_mark(&mut self, sql: &Sql, at: usize) -> Result<(), Fault> {
        let Some(publication) = self.list.get(at) else { return Ok(()) };
        let Publication { name, plan, observed: Some(observed), mark, .. } = publication else {
            return Ok(());
        };
        let snapshot = publication_mark::fetch(sql, observed, plan, self.managed).await?;
        let Some(now) = snapshot else { return Ok(()) };

        let stored = self.stored.as_ref().map_or(&[][..], |stored| stored.publications.as_slice());
        let before = mark.as_ref().or_else(|| stored.iter().find(|mark| mark.oid == now.mark.oid));
        let mut new_mark = now.mark.clone();
        if self.managed
            && let Some(before) = before
        {
            let absent =
                plan.tables.iter().filter(|table| table.named && table.oid == TableOid::INVALID);
            retain_absent_tables(&mut new_mark, before, absent.map(|table| &table.name));
        }

        let log_lines = match before {
            Some(before) => {
                let rows = MarkComparison { publication: name, before, now: &now };
                let accepted = self.check_gap(sql, rows).await?;
                self.has_accepted_gap |= accepted.is_some();
                accepted
            }
            None => (self.stored.is_some() && stored.is_empty()).then(|| {
                format!(
                    "started tracking changes to publication {name}; earlier gaps, from while \
                     the task was not running, cannot be detected"
                )
            }),
        };
        self.log_lines.extend(log_lines);

        if let Some(publication) = self.list.get_mut(at) {
            publication.mark = Some(new_mark);
        }
        Ok(())
    }

    /// Fails on a publication gap. If the user has acknowledged the gap by resuming the task,
    /// returns a log line instead.
    async fn check_gap(
        &self,
        sql: &Sql,
        rows: MarkComparison<'_>,
    ) -> Result<Option<String>, Fault> {
        let Some(gap) = rows.gap() else { return Ok(None) };
        if Acknowledgement::PublicationGap(gap.clone()).is_in(&self.acknowledged) {
            return Ok(Some(format!(
                "continuing after an acknowledged gap: publication {} {gap}",
                rows.publication
            )));
        }
        let server = server::facts(sql).await?;
        // Catalog rows are expected to differ on another server. A later step reports the server
        // change.
        if self.stored.as_ref().is_some_and(|stored| stored.system_id != server.system_id) {
            return Ok(None);
        }
        // A table that is still filtered needs a different remedy than one that has been restored.
        for expected in self.expected() {
            let tables = expected.actual.map_or(&[][..], |observed| &observed.tables);
            if expected.plan.narrowed_in(tables).is_some_and(|filter| rows.affects(filter)) {
                expected.verify(Some(self.start_lsn()))?;
            }
        }
        let fault = rows.fault(&gap, self.checked_until, server.flush_lsn);
        let named = self.list.iter().find(|publication| publication.name == rows.publication);
        Err(self.with_ongoing_omissions(
            fault,
            named.and_then(|publication| publication.observed.as_ref()),
        ))
    }

    /// Omits an insert-only publication that does not exist, until a table needs it. Tasks created
    /// by earlier releases may lack that publication.
    pub(super) fn omit_unused_publication(&mut self) {
        if let [changes, inserts] = &self.list[..]
            && changes.observed.is_some()
            && inserts.observed.is_none()
            && inserts.plan.tables.is_empty()
        {
            self.omitted = self.list.pop();
        }
    }

    /// Keeps those of `names` that the comments of managed publications record. Keeps all of them
    /// if the publication is the user's.
    pub(crate) async fn retain_recorded(
        &self,
        sql: &Sql,
        names: &mut Vec<TableName>,
    ) -> Result<(), Fault> {
        if !self.managed || names.is_empty() {
            return Ok(());
        }
        let mut comments = Vec::new();
        for name in self.names() {
            comments.extend(publication::note(sql, name).await?);
        }
        names.retain(|name| comments.iter().any(|comment| comment.records(name)));
        Ok(())
    }

    /// Returns whether a publication contained the table when it was last read.
    pub(super) fn publishes(&self, table: &TableName) -> bool {
        self.observed().flat_map(|observed| &observed.tables).any(|entry| entry.name == *table)
    }

    /// The publications that existed when they were last read.
    pub(crate) fn observed(&self) -> impl Iterator<Item = &PublicationFacts> {
        self.list.iter().filter_map(|publication| publication.observed.as_ref())
    }

    pub(crate) fn expected(&self) -> Vec<ExpectedPublication<'_>> {
        let expected = self.list.iter().map(|publication| ExpectedPublication {
            name: &publication.name,
            managed: self.managed,
            plan: &publication.plan,
            actual: publication.observed.as_ref(),
        });
        expected.collect()
    }

    /// Fails unless the publications have all planned tables and operations.
    pub(crate) fn verify(&self) -> Result<(), Fault> {
        self.expected().iter().try_for_each(|publication| publication.verify(None))
    }

    pub(crate) fn fingerprint(&self, server: &ServerFacts) -> DecodingFingerprint {
        self.fingerprint_on(server.version_num / 10_000)
    }

    /// Returns the fingerprint that the publications would have under this major version.
    pub(crate) fn fingerprint_on(&self, server_major: u32) -> DecodingFingerprint {
        let mut oids = self
            .list
            .iter()
            .map(|publication| publication.observed.as_ref().map(|observed| observed.oid));
        DecodingOptions {
            options: BTreeMap::from([("proto_version".to_owned(), "1".to_owned())]),
            publication: oids.next().flatten(),
            inserts: oids.next().flatten(),
            server_major,
        }
        .fingerprint()
    }

    /// Names of the publications.
    pub(crate) fn names(&self) -> Vec<&str> {
        self.list.iter().map(|publication| publication.name.as_str()).collect()
    }

    /// Returns the names of the currently published tables, by OID.
    pub(crate) fn published(&self) -> HashMap<TableOid, TableName> {
        let tables = self.observed().flat_map(|observed| &observed.tables);
        tables.map(|table| (table.oid, table.name.clone())).collect()
    }
}

pub(super) fn by_oid(tables: Vec<ListedTable>) -> HashMap<TableOid, ListedTable> {
    tables.into_iter().map(|table| (table.oid, table)).collect()
}
