//! Monitors the publication and the source's WAL. Stops the pipeline when it detects a change that
//! invalidates what startup verified.

mod catalog;
mod compaction;
mod hosts;
mod problems;
mod stream;
mod wal_holder;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_cdc::replication::holder::Owner;
use tidewire_cdc::stream::snapshot::UnpublishedTable;
use tidewire_kafka::Settings;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_postgres::{Feedback, Source, Sql, server};
use tidewire_shared::documents::spec::{PostgresTask, TableName};
use tidewire_shared::{Fault, Lsn, RetryClass, TableOid};
use tokio::sync::{Notify, watch};

use self::catalog::CatalogMonitor;
pub(crate) use self::compaction::cleanup_policies;
use self::hosts::HostMonitor;
use self::problems::Reported;
use self::stream::WalTracker;
use super::backfill::{MergerLink, TableStatus};
use super::publication::SourceObjects;
use super::state::{OtherTasks, ShardContext};
use super::wal;
use crate::runtime::target::blocking;
use crate::timing::TIMING;

/// The timeout of a search for missing topics.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a rebuild, for example for new tables, is postponed while the stream has not reached
/// its start LSN.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(60);
/// The most tables for which query plans are kept. With more tables, planning for their actual
/// number saves more than it costs.
const MAX_TABLES_FOR_KEPT_PLANS: usize = 100;

/// One reading of the end of the source's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WalEnd {
    pub(crate) lsn: Lsn,
    /// When the query was sent, in milliseconds since the Unix epoch.
    pub(crate) at_ms: i64,
    /// The slot's restart_lsn that the server is known to have saved to disk, or zero if unknown.
    pub(crate) slot_restart: Lsn,
}

/// Monitors the WAL, slot and publication of a PostgreSQL source.
pub(crate) struct SourceMonitor {
    /// The primary.
    pub(crate) source: Source,
    /// The server with the slot, unless that is the primary.
    pub(crate) standby: Option<Source>,
    pub(crate) slot: String,
    /// Identifies this shard's sessions on the server.
    pub(crate) owner: Owner,
    pub(crate) task: PostgresTask,
    /// The tables that had a changelog at startup.
    pub(crate) changelogs: BTreeSet<TableOid>,
    pub(crate) feedback: Feedback,
    pub(crate) objects: SourceObjects,
    pub(crate) target: Settings,
    /// All topics that the task writes to.
    pub(crate) topics: BTreeSet<String>,
    pub(crate) tables: TableStatus,
    pub(crate) end: watch::Sender<WalEnd>,
    /// Requests an immediate heartbeat, if heartbeats are enabled.
    pub(crate) heartbeat_request: Option<Arc<Notify>>,
    pub(crate) context: ShardContext,
    pub(crate) other_tasks: OtherTasks,
}

impl SourceMonitor {
    /// Polls until the pipeline stops. Reconnects after connection errors, because the
    /// replication stream detects a source outage itself.
    pub(crate) async fn run(self, link: MergerLink) {
        let kill = self.context.kill.clone();
        let _guard = kill.guard("watch-source");
        let (hosts, hosts_link) = HostMonitor::new(&self);
        let mut tracker = WalTracker::new(hosts_link);
        tokio::select! {
            () = self.monitor_wal(&mut tracker) => {}
            () = self.monitor_objects(link.clone()) => {}
            () = compaction::watch(&self, &link) => {}
            () = Box::pin(hosts.run()) => {}
            () = kill.tripped() => {}
        }
        if tracker.must_drop_slot {
            actix_rt::spawn(wal::drop_slot(self.slot_source().clone(), self.slot, self.owner));
        }
    }

    fn slot_source(&self) -> &Source {
        self.standby.as_ref().unwrap_or(&self.source)
    }

    /// Polls the publication and tables on a separate connection, so that table locks cannot delay
    /// polling of the WAL end.
    async fn monitor_objects(&self, link: MergerLink) {
        let mut tracker = ObjectTracker {
            published: self.objects.publications.start_lsn(),
            ..ObjectTracker::default()
        };
        let mut sql = None;
        let mut catalog = CatalogMonitor::new(self, link);
        let started = Instant::now();
        loop {
            let result = self.poll_objects(&mut sql, &mut tracker, &mut catalog).await;
            if self.trip_if_permanent(result, &mut sql) {
                return;
            }
            tokio::time::sleep(TIMING.objects_poll).await;
            // Allow a rebuild only once the stream has reached its start LSN, or after a timeout.
            // Otherwise a job that keeps replacing tables would leave the stream no time to
            // advance.
            let start = self.objects.publications.start_lsn();
            tracker.may_rebuild |= self.feedback.flushed() > start
                || self.feedback.waits_at().is_some_and(|at| at >= start)
                || started.elapsed() >= REBUILD_TIMEOUT;
        }
    }

    /// Trips the kill switch and returns `true` on a permanent error. Other errors close the
    /// connections for a retry.
    fn trip_if_permanent(&self, result: Result<(), Fault>, connections: &mut impl Default) -> bool {
        let Err(fault) = result else { return false };
        let permanent = fault.retry_class() == RetryClass::Permanent;
        if permanent {
            self.context.kill.trip(fault);
        } else {
            tracing::debug!(%fault, "could not poll the source");
            *connections = Default::default();
        }
        permanent
    }

    /// Checks the task's tables and publication. Requests a rebuild if they need updating, because
    /// only startup alters them.
    async fn poll_objects(
        &self,
        open: &mut Option<Sql>,
        tracker: &mut ObjectTracker,
        catalog: &mut CatalogMonitor<'_>,
    ) -> Result<(), Fault> {
        let sql = self.source.reconnect(open).await?;
        if self.objects.tables().names().count() <= MAX_TABLES_FOR_KEPT_PLANS {
            sql.keep_plans().await?;
        }

        // Publish chunks before polling the catalog, so that one repair covers the first rows of a
        // new chunk.
        let chunk_faults = self.objects.publish_chunks(sql, &self.tables.durable().catalog).await?;
        // A listing that fails must not keep the catalog from being compared.
        let listing = self.objects.list_again(sql, &self.tables.durable()).await;
        catalog.poll(sql, listing.as_ref().ok().map(|listing| &listing.restrictions)).await;
        let forgotten = catalog.forgotten();

        let end = server::flush_lsn(sql).await?;
        let published: Vec<TableOid> = self.objects.publications.published().into_keys().collect();
        if let Some(fault) =
            self.objects.publications.detect_external_filter(sql, &published).await?
        {
            self.context.kill.trip(fault);
            return Ok(());
        }
        let departed = self
            .objects
            .publications
            .compare(sql, self.objects.tables(), tracker.published, end)
            .await?;
        tracker.published = end;
        let listing = listing?;
        let leaving = self.objects.leaving_tables(&listing);
        let mut appeared = self.objects.new_tables(&listing)?;
        self.tables.set_restricted(listing.restricted_tables());
        self.context.meter.set_problems("unrestricted_partition", listing.exposed_partitions());
        self.tables.set_left_out(listing.left_out);
        let returned = forgotten.iter().filter(|table| !departed.dropped.contains(table));
        appeared.extend(returned.map(ToString::to_string));
        // Startup knows a table only by its new name, so deliver its pending changes first.
        let flushed = self.feedback.flushed();
        let is_delivered =
            |table: &String| flushed >= *tracker.renamed.entry(table.clone()).or_insert(end);
        let renamed: Vec<String> = departed.renamed.into_iter().filter(is_delivered).collect();
        let reshaped = self.objects.tables_with_stale_filters(sql).await?;
        let publishable = self.recheck_deferred(sql, tracker, &departed.dropped).await?;
        self.tables.remove(|table| departed.dropped.contains(&table.name));
        self.report_problems(sql, &mut tracker.reported, departed.dropped, chunk_faults).await?;
        if !tracker.may_rebuild {
            return Ok(());
        }

        let urgent = [
            (departed.attached, "tables were attached as partitions of another table"),
            (leaving, "tables have to leave the publication"),
            (reshaped, "the publication entries of some tables need updating"),
        ];
        let optional = [
            (self.created_topics().await, "the topics of waiting tables exist"),
            (appeared, "new tables match the task"),
            (publishable, "waiting tables can be published"),
            (renamed, "replicated tables were renamed"),
        ];
        let applies = |(tables, _): &(Vec<String>, &str)| !tables.is_empty();
        let is_urgent = urgent.iter().any(applies);
        let Some((tables, reason)) = urgent.into_iter().chain(optional).find(applies) else {
            return Ok(());
        };

        // Postpone an optional rebuild while there is no leader. A startup needs the leader,
        // whereas the running pipeline does not.
        if is_urgent || self.other_tasks.topics().await.is_ok() {
            tracing::info!(?tables, "{reason}");
            self.context.kill.rebuild();
        } else {
            tracing::info!(?tables, "{reason}; the restart waits for a leader");
        }
        Ok(())
    }

    /// Returns the topics that were missing at startup and exist now.
    async fn created_topics(&self) -> Vec<String> {
        let missing = self.objects.missing_topics.iter().filter(|(_, it)| !it.exists);
        let missing: Vec<_> = missing.map(|(name, _)| name.clone()).collect();
        if missing.is_empty() {
            return missing;
        }
        let settings = self.target.clone();
        let described = blocking(move || {
            KafkaAdmin::new(&settings)?
                .describe(&missing.iter().map(String::as_str).collect::<Vec<_>>(), DESCRIBE_TIMEOUT)
        });
        let described = described.await.unwrap_or_default().into_iter();
        described.filter(|(_, topic)| matches!(topic, Ok(Some(_)))).map(|(name, _)| name).collect()
    }

    /// Reports why tables still have to wait, and returns those that can be published.
    async fn recheck_deferred(
        &self,
        sql: &mut Sql,
        tracker: &mut ObjectTracker,
        dropped: &[TableName],
    ) -> Result<Vec<String>, Fault> {
        let mut waiting = self.objects.still_deferred(sql).await?;
        let mut publishable = self.objects.deferred();
        publishable.retain(|table| waiting.iter().all(|it| it.oid != table.oid));
        waiting.extend(
            self.objects.without_topic().into_iter().filter(|it| !dropped.contains(&it.name)),
        );
        for UnpublishedTable { fault, .. } in
            waiting.iter().filter(|it| !tracker.waiting.contains(it))
        {
            self.context.meter.log().notice(format!(
                "{fault}; the table waits until this is fixed, and its changes in the meantime are \
                 not replicated: {}",
                fault.remedy
            ));
        }
        // A publishable table stays in the report until the next startup has published it.
        self.tables.set_unpublished([waiting.as_slice(), &publishable].concat());
        tracker.waiting = waiting;
        Ok(publishable.iter().map(|table| table.name.to_string()).collect())
    }
}

/// State kept between checks of the publication and its tables.
#[derive(Default)]
struct ObjectTracker {
    /// The WAL end when the publication was last verified to be complete.
    published: Lsn,
    /// The tables that could not be published at the last check.
    waiting: Vec<UnpublishedTable>,
    /// Renamed tables, each with the WAL end at which it was first detected.
    renamed: BTreeMap<String, Lsn>,
    /// Whether the pipeline has run long enough to be rebuilt.
    may_rebuild: bool,
    reported: Reported,
}
