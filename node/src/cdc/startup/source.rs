//! The startup steps on a PostgreSQL source: selecting the primary, preparing the publication and
//! slot, and opening the stream.

mod slot_steps;

use std::sync::Arc;

use tidewire_cdc::decode::Charset;
use tidewire_cdc::recovery::ServerUpgrade;
use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_cdc::replication::reconnect::{ExpectedSlot, ResumeCheck, other_server};
use tidewire_cdc::snapshot::loses_changes_of_open_writers;
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_cdc::tables::objects::TopicNames;
use tidewire_cdc::values::facts::ServerFacts;
use tidewire_delivery::startup::{StartupFact, StreamStart};
use tidewire_postgres::{
    Feedback, ReplicationClient, SlotServer, SourceConnector, Sql, StreamReader, WritableHost,
    catalog, heartbeat, publication, server, slot,
};
use tidewire_shared::documents::spec::{
    Managed, PostgresSource, PostgresTask, SnapshotMode, StartAt, TableName,
};
use tidewire_shared::{ClusterId, Fault, FaultKind, Lsn, PgPosition};

use super::primary::Primary;
use crate::cdc::catch_up;
use crate::cdc::publication::SourceObjects;
use crate::cdc::state::CdcState;
use crate::cdc::tables::{ResolvedTopics, with_assignment};
use crate::runtime::assignment::ShardAssignment;
use crate::target::startup::step_out_of_order;

/// The source state of one shard during startup.
pub(super) struct SourceSide {
    spec: PostgresSource,
    start: StartAt,
    wants_messages: bool,
    wants_catch_up: bool,
    snapshot_mode: SnapshotMode,
    owner: SessionOwner,
    objects: SourceObjects,
    slot: String,
    publication: String,
    heartbeat: Option<TableName>,
    /// Restricted to the primary after the first connection.
    source: SourceConnector,
    connecting: Option<tokio::task::JoinHandle<Result<Vec<WritableHost>, Fault>>>,
    sql: Option<Sql>,
    /// The shard's stored position, or `None` at its first start.
    position: Option<PgPosition>,
    /// Pending task log lines about the selection of the primary.
    log_lines: Vec<String>,
    /// The slot's confirmed_flush_lsn when this owner acquired it.
    confirmed: Lsn,
    client: Option<ReplicationClient>,
    /// The state of the primary.
    server: Option<ServerFacts>,
    slot_server: Option<SlotServer>,
    state: CdcState,
}

/// An open replication stream and the source metadata that the pipeline needs.
pub(super) struct OpenStream {
    /// The primary.
    pub(super) source: SourceConnector,
    /// The server with the slot, unless that is the primary.
    pub(super) standby: Option<SourceConnector>,
    pub(super) reader: StreamReader,
    pub(super) feedback: Feedback,
    pub(super) confirmed: Lsn,
    /// The tables and publications, with the set that the stream starts with.
    pub(super) objects: SourceObjects,
    pub(super) slot: String,
    pub(super) owner: SessionOwner,
    /// The heartbeat table, if one is configured.
    pub(super) heartbeat: Option<TableName>,
    /// `server_version`, like `15.18`.
    pub(super) server_version: String,
    /// The encoding of the stream's text; `None` for UTF-8.
    pub(super) charset: Option<Charset>,
    /// Whether the stream must reconnect after a table has joined.
    pub(super) must_reconnect: bool,
    /// Whether a backlog may be read by SQL.
    pub(super) may_catch_up: bool,
}

impl SourceSide {
    pub(super) fn new(
        task: &PostgresTask,
        assignment: &ShardAssignment,
        cluster: &ClusterId,
        state: CdcState,
    ) -> Result<Self, Fault> {
        let spec = task.source.clone();
        let owner = SessionOwner {
            cluster: cluster.clone(),
            shard: assignment.shard.clone(),
            epoch: assignment.epoch,
        };
        let own = assignment.shard.slot_name();
        let source = SourceConnector::new(&spec, &owner.application_name())?
            .for_records_of(task.limits.record_bytes);

        Ok(Self {
            objects: SourceObjects::for_assignment(task, assignment),
            slot: spec.slot.name(&own),
            publication: spec.publication.name(&own),
            heartbeat: spec.heartbeat.target_table(),
            spec,
            start: task.start,
            wants_messages: task.format.debezium.messages.is_some(),
            wants_catch_up: catch_up::is_wanted(task),
            snapshot_mode: task.snapshot.mode,
            owner,
            source,
            connecting: None,
            sql: None,
            position: None,
            log_lines: Vec::new(),
            confirmed: Lsn::ZERO,
            client: None,
            server: None,
            slot_server: None,
            state,
        })
    }

    /// Starts connecting in the background, concurrently with the target steps.
    pub(super) fn connect_ahead(&mut self) {
        let source = self.source.clone();
        self.connecting = Some(actix_rt::spawn(async move { source.writable().await }));
    }

    /// Sets the shard's stored position.
    pub(super) fn set_position(&mut self, position: &PgPosition) {
        self.objects.set_position(position);
        self.position = Some(position.clone());
    }

    async fn sql(&mut self) -> Result<&mut Sql, Fault> {
        let sql = match self.sql.take().filter(|sql| !sql.is_closed()) {
            Some(sql) => sql,
            None => self.primary().await?,
        };
        Ok(self.sql.insert(sql))
    }

    /// Connects to the primary and restricts later connections to it.
    async fn primary(&mut self) -> Result<Sql, Fault> {
        let connecting = match self.connecting.take() {
            Some(connecting) => connecting.await.ok(),
            None => None,
        };
        let writable = match connecting {
            Some(connected) => connected?,
            None => self.source.writable().await?,
        };
        let Primary { source, sql, log_lines } =
            Primary::select(writable, self.position.as_ref()).await?;
        self.source = source;
        self.log_lines.extend(log_lines);
        Ok(sql)
    }

    /// Resolves the task's current tables. After the first start, also adds new tables to the
    /// managed publications before any later step can fail, so that their changes are retained in
    /// the WAL.
    ///
    /// Returns the shard's new position if the server has been upgraded.
    pub(super) async fn resolve(
        &mut self,
        topic_names: TopicNames,
    ) -> Result<Option<PgPosition>, Fault> {
        self.objects.topic_names = topic_names;
        let server = server::facts(self.sql().await?).await?;
        let upgraded =
            match self.position.clone().filter(|position| position.system_id != server.system_id) {
                Some(position) => Some(self.follow_upgrade(&position, &server).await?),
                None => None,
            };
        let sql = self.sql.as_mut().ok_or_else(step_out_of_order)?;
        self.objects.resolve(sql).await?;
        self.objects.align(sql).await?;
        Ok(upgraded)
    }

    /// Moves the position to a server that `pg_upgrade` has made. Fails on any other server, before
    /// anything is altered there.
    async fn follow_upgrade(
        &mut self,
        position: &PgPosition,
        server: &ServerFacts,
    ) -> Result<PgPosition, Fault> {
        let sql = self.sql.as_mut().ok_or_else(step_out_of_order)?;
        let refusal = || other_server(position, server);
        // Follow an upgrade only with a managed slot. Someone may have dropped an unmanaged slot
        // for the upgrade, and created it again too late.
        if self.spec.slot != Managed::Managed {
            return Err(refusal());
        }
        let slot = slot::untouched(sql, &self.slot).await?.ok_or_else(refusal)?;

        self.objects.resolve(sql).await?;
        let upgrade = ServerUpgrade {
            position,
            server,
            untouched_slot: &slot,
            published: self.objects.publications.published().into_keys().collect(),
            marks: self.objects.publications.marks(),
        };
        let upgraded = upgrade
            .position(|major| self.objects.publications.fingerprint_on(major))
            .ok_or_else(refusal)?;

        self.log_lines.push(format!(
            "the server was upgraded to {} with slot {}; continuing at {}",
            version(server.version_num),
            self.slot,
            upgraded.lsn
        ));
        self.set_position(&upgraded);
        Ok(upgraded)
    }

    pub(super) fn objects(&self) -> &SourceObjects {
        &self.objects
    }

    /// Returns and clears the pending task log lines about the source.
    pub(super) fn take_log_lines(&mut self) -> Vec<String> {
        let mut log_lines = std::mem::take(&mut self.log_lines);
        log_lines.extend(self.objects.publications.take_log_lines());
        log_lines
    }

    /// Creates the managed publications if they do not exist. Called only at the first start.
    pub(super) async fn ensure_publication(&mut self) -> Result<StartupFact<PgPosition>, Fault> {
        self.sql().await?;
        let sql = self.sql.as_mut().ok_or_else(step_out_of_order)?;
        self.objects.create(sql).await?;
        Ok(StartupFact::SourcePrepared)
    }

    /// Creates and publishes the heartbeat table, so that its changes advance the confirmed LSN.
    async fn ensure_heartbeat(&mut self) -> Result<(), Fault> {
        let Some(table) = self.heartbeat.clone() else { return Ok(()) };
        let name = self.publication.clone();
        let managed = self.spec.publication == Managed::Managed;
        let sql = self.sql().await?;
        heartbeat::ensure_table(sql, &table).await?;
        let Some(observed) = publication::fetch(sql, &name).await? else { return Ok(()) };
        if observed.covers(&table) {
            return Ok(());
        }
        if managed {
            return publication::add_table(sql, &name, &table).await;
        }
        let message = format!("does not publish the heartbeat table {table}");
        let remedy = observed.publish_remedy(&table).or("set source.heartbeat.mode to auto");
        Err(Fault::new(FaultKind::SourceState, format!("publication {name}"), message)
            .remedy(remedy))
    }

    /// Reads the server, slot and publication state and evaluates whether streaming can resume at
    /// `position`.
    pub(super) async fn verify(
        &mut self,
        position: &PgPosition,
    ) -> Result<StartupFact<PgPosition>, Fault> {
        self.ensure_heartbeat().await?;
        self.sql().await?;
        let sql = self.sql.as_mut().ok_or_else(step_out_of_order)?;
        let slot_server = self.slot_server.as_ref().ok_or_else(step_out_of_order)?;
        let mut client = slot_server.source.replicate().await?;
        let decoder = client.server().await?;
        // Use the version of the server that decodes the WAL, which may be a standby, because its
        // minor release determines which bugs apply.
        let facts = ServerFacts { version_num: decoder.version_num, ..server::facts(sql).await? };
        check_same_history(&facts, &decoder, client.host())?;
        let history = match facts.timeline {
            same if same == position.timeline => Vec::new(),
            other => client.timeline_history(other).await?,
        };

        let slot = slot::fetch(slot_server.sql(sql), &self.slot).await?;
        self.objects.refresh_and_check(sql).await?;
        let verdict = ResumeCheck {
            position,
            server: &facts,
            history: &history,
            expected_slot: ExpectedSlot::new(&self.slot, &self.spec),
            slot: slot.as_ref(),
            publications: &self.objects.publications.expected(),
            fingerprint: self.objects.publications.fingerprint(&facts),
        }
        .verify();
        self.confirmed = slot.and_then(|slot| slot.confirmed_flush).unwrap_or(Lsn::ZERO);
        self.client = Some(client);
        self.server = Some(facts);
        Ok(StartupFact::SourceVerified(verdict))
    }

    /// Starts replication.
    pub(super) async fn stream(
        mut self,
        start: &StreamStart<PgPosition>,
        topics: &ResolvedTopics,
        assignment: &ShardAssignment,
    ) -> Result<OpenStream, Fault> {
        let mut client = self.client.ok_or_else(step_out_of_order)?;
        let mut sql = self.sql.ok_or_else(step_out_of_order)?;

        let server = self.server.ok_or_else(step_out_of_order)?;
        let published = self.objects.publications.published();
        let set = self.objects.streamed_set(&mut sql, topics, published).await?;
        self.objects.earlier = Arc::new(TableSet {
            listed_at: server.flush_lsn,
            has_accepted_gap: self.objects.publications.has_accepted_gap,
            ..with_assignment(set, assignment)
        });
        self.objects.publications.note_aligned();
        let charset = catalog::charset(&sql).await?;

        if let Some(charset) = &charset {
            client.disable_conversion(charset.clone());
        }
        if self.wants_messages {
            client.request_messages();
        }

        let standby = self.slot_server.filter(SlotServer::is_standby).map(|server| server.source);
        let may_catch_up = self.wants_catch_up
            && standby.is_none()
            && catch_up::is_suitable(&self.source, &sql, &server, &client).await?;
        let (reader, feedback) =
            client.start(&self.slot, start.params.from, &self.objects.publications.names()).await?;
        feedback.set_source_end(server.flush_lsn);

        Ok(OpenStream {
            source: self.source,
            standby,
            reader,
            feedback,
            confirmed: self.confirmed,
            objects: self.objects,
            slot: self.slot,
            owner: self.owner,
            heartbeat: self.heartbeat,
            server_version: version(server.version_num),
            charset,
            must_reconnect: loses_changes_of_open_writers(&server),
            may_catch_up,
        })
    }
}

/// Checks that the SQL and replication connections reached the same system and timeline. One
/// address may resolve to several servers, or a promotion may occur between the connections.
fn check_same_history(sql: &ServerFacts, stream: &ServerFacts, host: &str) -> Result<(), Fault> {
    if (sql.system_id, sql.timeline) == (stream.system_id, stream.timeline) {
        return Ok(());
    }
    if stream.in_recovery {
        let message = format!(
            "is on timeline {}, but the primary is on timeline {}",
            stream.timeline, sql.timeline
        );
        return Err(Fault::new(FaultKind::SourceBusy, format!("standby {host}"), message)
            .remedy("if this persists, make it follow the current primary"));
    }
    let message = format!(
        "two connections reached different servers: timeline {} of system {} and timeline {} of \
         system {}",
        sql.timeline, sql.system_id, stream.timeline, stream.system_id
    );
    Err(Fault::new(FaultKind::SourceBusy, host, message)
        .remedy("use an address that resolves only to the primary"))
}

/// `server_version` from `server_version_num` (10 and later: major and minor).
fn version(number: u32) -> String {
    format!("{}.{}", number / 10_000, number % 10_000)
}
