//! Compares the task's catalog with the source, and sends the differences to the decode stage.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use tidewire_cdc::catalog::{CatalogObservation, ObservedTable, ReviewedRestrictions};
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_cdc::stream::tracker::{TrackerMessage, TrackerView};
use tidewire_cdc::tables::table_rules::TableMatch;
use tidewire_cdc::values::visibility::Visibility;
use tidewire_delivery::target_logs::{LogSignal, PendingSignals};
use tidewire_postgres::snapshot::{exclusive_lock_faults, fence, visibility};
use tidewire_postgres::{Sql, catalog};
use tidewire_shared::status::job::JobName;
use tidewire_shared::{Catalog, CatalogEntry, Fault, Lsn, TableOid};
use tokio_util::task::AbortOnDropHandle;

use crate::cdc::monitor::SourceMonitor;
use crate::cdc::snapshot::{TrackerLink, flush_wal};
use crate::runtime::jobs::{JobReporter, PeriodicJob};

/// The number of tables that one statement describes.
const DESCRIBED_TABLES: usize = 500;

static JOB: PeriodicJob = PeriodicJob::new(
    JobName::SourceCatalog,
    "changes that the WAL does not carry would go unnoticed",
);

pub(super) struct CatalogMonitor {
    monitor: Arc<SourceMonitor>,
    reporter: Arc<JobReporter>,
    link: TrackerLink,
    /// Each table with the version at which it was read.
    descriptions: HashMap<TableOid, (String, Description)>,
    /// The version of the table set whose rules `descriptions` follow.
    set_version: u64,
    /// The tables for which `descriptions` was last updated, including those that are gone.
    described: Vec<TableOid>,
    /// Whether the last poll has left `descriptions` as the source had them then.
    is_current: bool,
    /// The exclusive locks at the previous poll.
    locks: BTreeMap<TableOid, Fault>,
    /// Passes the last observation to the decode stage, which may be busy for a long time.
    sending: Option<AbortOnDropHandle<()>>,
    /// The fence of the last observation: the WAL position that the stream must pass before the
    /// decode stage applies that observation.
    fence: Lsn,
    /// The signals of the target's logs that this pipeline has passed to the decode stage, and the
    /// tables that they concern.
    signals: PendingSignals,
    signaled_tables: BTreeSet<TableOid>,
    /// The tables that have another signal, which the next observation passes on.
    suspected: Vec<TableOid>,
}

enum Description {
    /// The table differs from its catalog entry.
    Changed(Box<ObservedTable>),
    /// The table matches this catalog entry, which is kept instead of a second copy.
    Unchanged(Arc<CatalogEntry>),
    /// The table has a topic that the task does not write to.
    Unresolved,
    /// The task does not select the table.
    Excluded,
}

impl Description {
    /// Compares the description with the table's current catalog entry. Returns `false` if the
    /// table must be read again for that.
    fn update(&mut self, entry: &Arc<CatalogEntry>) -> bool {
        let is_unchanged = match self {
            Self::Changed(table) => table.matches(entry),
            Self::Unchanged(matched)
                if Arc::ptr_eq(matched, entry) || ObservedTable::treats_alike(matched, entry) =>
            {
                true
            }
            Self::Unchanged(_) => return false,
            Self::Unresolved | Self::Excluded => false,
        };
        if is_unchanged {
            *self = Self::Unchanged(Arc::clone(entry));
        }
        true
    }
}

impl CatalogMonitor {
    pub(super) fn new(monitor: &Arc<SourceMonitor>, link: TrackerLink) -> Self {
        let descriptions = HashMap::new();
        let locks = BTreeMap::new();
        Self {
            monitor: Arc::clone(monitor),
            reporter: Arc::new(monitor.context.telemetry.jobs.register(&JOB)),
            link,
            descriptions,
            set_version: 0,
            described: Vec::new(),
            is_current: false,
            locks,
            sending: None,
            fence: Lsn::ZERO,
            signals: PendingSignals::new(),
            signaled_tables: BTreeSet::new(),
            suspected: Vec::new(),
        }
    }

    /// Compares the catalog with the source once. An error never stops the pipeline.
    /// `restrictions` come from a listing that has just been read, unless that has failed.
    pub(super) async fn poll(
        &mut self,
        sql: &mut Sql,
        restrictions: Option<&ReviewedRestrictions>,
    ) {
        self.is_current = false;
        let reporter = Arc::clone(&self.reporter);
        reporter.run(self.compare(sql, restrictions, None)).await;
    }

    /// Like [`Self::poll`], but reuses the descriptions of the last poll where possible. The caller
    /// must know that [`Self::is_current`] is true, and that no transaction in `visibility` has run
    /// DDL since that poll.
    pub(super) async fn poll_without_ddl(&mut self, sql: &mut Sql, visibility: Visibility) {
        let reporter = Arc::clone(&self.reporter);
        reporter.run(self.compare(sql, None, Some(visibility))).await;
    }

    /// Makes the comparisons of `tables` due before their turn.
    pub(super) fn suspect(&mut self, tables: Vec<TableOid>) {
        self.suspected.extend(tables);
    }

    /// Whether the last call of [`Self::poll`] has described every table of the catalog.
    pub(super) fn is_current(&self) -> bool {
        self.is_current
    }

    /// Sends an observation of the source to the decode stage, unless an earlier one has not been
    /// applied yet. `without_ddl` is the argument of [`Self::poll_without_ddl`].
    async fn compare(
        &mut self,
        sql: &mut Sql,
        restrictions: Option<&ReviewedRestrictions>,
        without_ddl: Option<Visibility>,
    ) -> Result<(), Fault> {
        self.report_locks(sql).await?;
        let is_sending = self.sending.as_ref().is_some_and(|task| !task.is_finished());
        let view = self.link.view();
        let has_earlier_observation = is_sending || view.has_observation;
        let mut waits_for_fence = has_earlier_observation;
        if !has_earlier_observation {
            let mut observation = self.observe(sql, &view, without_ddl).await?;
            if let Some(reviewed) = restrictions {
                observation.dropped_restricted.clone_from(&reviewed.dropped);
                observation.dropped_schemas.clone_from(&reviewed.dropped_schemas);
            }
            self.add_signals(&mut observation, &view);
            self.fence = observation.fence;
            waits_for_fence = !observation.is_empty();
            let event = TrackerMessage::Observed(Box::new(observation));
            self.sending = Some(self.link.send_in_background(vec![event]));
        }
        if waits_for_fence {
            flush_wal(
                &self.monitor.feedback,
                self.monitor.heartbeat_request.as_deref(),
                self.fence,
            );
        }
        Ok(())
    }

    /// Adds the tables whose topics have new signals. A signal is confirmed only once its effect
    /// is durable, so that the next pipeline repeats one that this one could not commit. `view`
    /// must reflect all earlier observations.
    fn add_signals(&mut self, observation: &mut CatalogObservation, view: &TrackerView) {
        let SourceMonitor { context, tables, .. } = &*self.monitor;
        let durable = tables.durable();
        self.signaled_tables.retain(|oid| durable.catalog.get(oid) != view.tables.catalog.get(oid));
        let mut logs = context.telemetry.target_logs.lock();
        if self.signaled_tables.is_empty() {
            logs.confirm_signals(std::mem::take(&mut self.signals));
        }
        let mut new = logs.pending_signals().clone();
        drop(logs);
        new.retain(|key, number| self.signals.insert(key.clone(), *number) != Some(*number));

        observation.suspected.extend(self.suspected.drain(..).map(|table| (table, false)));
        let mut by_topic = BTreeMap::<_, Vec<_>>::new();
        for (topic, signal) in new.into_keys() {
            tracing::info!(topic, ?signal, "a target topic has a signal");
            if signal == LogSignal::Truncated {
                context.telemetry.log.notice(format!(
                    "topic {topic} has lost records: a partition's log was truncated, as after an \
                     unclean leader election"
                ));
            }
            by_topic.entry(topic).or_default().push(signal);
        }

        let tables = view.in_force.set.tables.iter();
        for table in tables.filter(|table| view.tables.catalog.contains_key(&table.oid)) {
            let Some(signals) = by_topic.get(&table.topic) else { continue };
            self.signaled_tables.insert(table.oid);
            observation.suspected.insert(table.oid, signals.contains(&LogSignal::DeletedRecords));
            if signals.contains(&LogSignal::Truncated) {
                observation.lost_records.push(table.oid);
            }
        }
    }

    /// Shows the tables that one session has kept locked since the previous poll as waiting.
    async fn report_locks(&mut self, sql: &Sql) -> Result<(), Fault> {
        let set = self.link.view().in_force.set;
        let tables: Vec<_> = set.names.iter().map(|(oid, name)| (*oid, name)).collect();
        let mut faults: BTreeMap<_, _> =
            exclusive_lock_faults(sql, &tables).await?.into_iter().collect();
        let locks = tables.iter().filter_map(|(oid, name)| Some((*oid, faults.remove(name)?)));
        let mut lasting = std::mem::replace(&mut self.locks, locks.collect());
        lasting.retain(|oid, fault| self.locks.get(oid) == Some(fault));
        self.monitor.tables.set_locks(lasting);
        Ok(())
    }

    /// Returns how the source's tables differ from their entries in the task's catalog. With
    /// `without_ddl`, reads no table if the cached descriptions still cover the catalog.
    async fn observe(
        &mut self,
        sql: &mut Sql,
        view: &TrackerView,
        without_ddl: Option<Visibility>,
    ) -> Result<CatalogObservation, Fault> {
        let entries = &view.tables.catalog;
        let oids: Vec<_> = entries.keys().copied().collect();
        let rejected = self.monitor.tables.rejected();
        let cached_count = self.descriptions.len();
        let set = &view.in_force.set;
        if set.version != self.set_version {
            self.descriptions.retain(|oid, _| {
                set.table(*oid).is_some() && view.in_force.changed_in(*oid) <= self.set_version
            });
            self.set_version = set.version;
        }
        self.descriptions.retain(|oid, (_, description)| {
            entries.get(oid).is_some_and(|entry| description.update(entry))
        });
        let is_cache_complete = oids == self.described && cached_count == self.descriptions.len();
        let visibility = match without_ddl {
            Some(visibility) if is_cache_complete => visibility,
            _ => {
                self.is_current = false;
                let visibility = visibility(sql).await?;
                let versions = catalog::versions(sql, &oids, &set.publication_names()).await?;
                self.describe(sql, set, &versions, entries).await?;
                self.described = oids;
                self.is_current = true;
                visibility
            }
        };

        let mut observation = CatalogObservation {
            visibility,
            rejected,
            set_version: set.version,
            ..CatalogObservation::default()
        };
        for (oid, entry) in entries.iter() {
            match self.descriptions.get(oid).map(|(_, description)| description) {
                None | Some(Description::Excluded) => {
                    // An entry that has only what remains of a departed table was reported as gone
                    // before.
                    let is_forgotten = entry.remainder().as_ref() == Some(&**entry);
                    if !is_forgotten {
                        observation.gone.push(*oid);
                    }
                }
                Some(Description::Changed(table)) => {
                    observation.changed.insert(*oid, ObservedTable::clone(table));
                }
                Some(Description::Unchanged(_) | Description::Unresolved) => {}
            }
        }
        Ok(CatalogObservation { fence: fence(sql).await?, ..observation })
    }

    /// Reads the tables whose versions have changed, and forgets the tables that are not in
    /// `versions`.
    async fn describe(
        &mut self,
        sql: &mut Sql,
        set: &TableSet,
        versions: &HashMap<TableOid, String>,
        entries: &Catalog,
    ) -> Result<(), Fault> {
        self.descriptions.retain(|oid, (version, _)| versions.get(oid) == Some(version));
        let outdated: Vec<TableOid> =
            versions.keys().filter(|oid| !self.descriptions.contains_key(oid)).copied().collect();

        for oids in outdated.chunks(DESCRIBED_TABLES) {
            let money_scale = catalog::money_scale(sql).await?;
            let tables = catalog::tables_by_oid(sql, oids).await?;
            let mut storage = catalog::storage(sql, oids, &set.publication_names()).await?;
            for table in tables {
                let oid = table.oid;
                let name = set.names.get(&table.oid).unwrap_or(&table.name);
                let Some(storage) = storage.remove(&oid) else { continue };
                let mut description = match set.rules.match_table(name)? {
                    TableMatch::Included(rule) => Description::Changed(Box::new(
                        ObservedTable::new(table, storage, rule, money_scale),
                    )),
                    TableMatch::NewTopic(_) | TableMatch::MissingTopic(_) => {
                        Description::Unresolved
                    }
                    TableMatch::Excluded => Description::Excluded,
                };
                description.update(&entries[&oid]);
                self.descriptions.insert(oid, (versions[&oid].clone(), description));
            }
        }
        Ok(())
    }
}
