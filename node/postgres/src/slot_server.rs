//! Finds the server that has a task's slot, and creates a slot on a standby.

use std::convert::Infallible;
use std::time::Duration;

use tidewire_cdc::values::facts::{HostFacts, SlotFacts, Topology};
use tidewire_shared::documents::spec::{ReadFrom, SlotFailover};
use tidewire_shared::{Fault, FaultKind, Lsn};
use tokio::time::{Instant, sleep};

use crate::hosts::HostConnections;
use crate::row::RowAccess;
use crate::{SourceConnector, Sql, heartbeat, server, slot};

const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the primary writes WAL for a standby that creates a slot.
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(1);

/// The server that has a task's slot: the primary, or a standby under `readFrom: standby`.
#[derive(Debug)]
pub struct SlotServer {
    /// The source from which to open connections to this server.
    pub source: SourceConnector,
    /// An open connection, if the server is a standby.
    standby: Option<Sql>,
    /// The hosts that were searched. Empty under `readFrom: primary`.
    pub searched: Topology,
}

impl SlotServer {
    /// Returns the server with the slot, or the primary if no host that answers has it.
    ///
    /// # Errors
    /// `SourceUnreachable` if the connection to the primary fails.
    pub async fn find(source: &SourceConnector, primary: &Sql, slot: &str) -> Result<Self, Fault> {
        Self::select(source, primary, slot, |hosts| Ok(hosts.slot_host(ReadFrom::Standby))).await
    }

    /// Returns the server on which to create a new slot.
    ///
    /// # Errors
    /// If the task reads from a standby, and none is suitable.
    pub async fn for_new_slot(
        source: &SourceConnector,
        primary: &Sql,
        slot: &str,
    ) -> Result<Self, Fault> {
        Self::select(source, primary, slot, |hosts| hosts.standby_for_new_slot().map(Some)).await
    }

    /// Returns the slot, wherever it is.
    ///
    /// # Errors
    /// `SourceUnreachable`, also if the slot may be on a host that does not answer.
    pub async fn fetch_slot(
        source: &SourceConnector,
        primary: &Sql,
        slot: &str,
    ) -> Result<Option<SlotFacts>, Fault> {
        let server = Self::find(source, primary, slot).await?;
        server.searched.check_slot_is_known(source.login.read_from)?;
        slot::fetch(server.sql(primary), slot).await
    }

    async fn select(
        source: &SourceConnector,
        primary: &Sql,
        slot: &str,
        choose: fn(&Topology) -> Result<Option<&HostFacts>, Fault>,
    ) -> Result<Self, Fault> {
        let mut server =
            Self { source: source.clone(), standby: None, searched: Topology::default() };
        if source.login.read_from == ReadFrom::Primary {
            return Ok(server);
        }
        let mut hosts = HostConnections::new(source, slot);
        server.searched = Box::pin(hosts.inspect(primary)).await?;
        if let Some(host) = choose(&server.searched)?.filter(|host| host.in_recovery) {
            let (source, sql) = hosts.take(host).await?;
            server.source = source;
            server.standby = Some(sql);
        }
        Ok(server)
    }

    /// Whether the server is a standby.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.standby.is_some()
    }

    /// Returns a connection to this server.
    #[must_use]
    pub fn sql<'a>(&'a self, primary: &'a Sql) -> &'a Sql {
        self.standby.as_ref().unwrap_or(primary)
    }

    /// Returns the error for a standby that a task has to wait for.
    #[must_use]
    pub fn replay_fault(standby: &Sql) -> Fault {
        let object = format!("standby {}", standby.host());
        Fault::new(FaultKind::SourceBusy, object, "has not replayed the WAL of the primary").remedy(
            "check its connection to the primary, recovery_min_apply_delay and pg_is_wal_replay_paused()",
        )
    }

    /// Creates a slot as [`slot::create`] does. A standby first replays what the primary has
    /// committed, because a slot cannot decode WAL from before its publication.
    ///
    /// # Errors
    /// As [`slot::create`].
    pub async fn create_slot(
        &self,
        primary: &Sql,
        name: &str,
        failover: SlotFailover,
        wait: Duration,
        mut keep_waiting: impl FnMut(&Fault) -> bool,
    ) -> Result<Lsn, Fault> {
        let Some(standby) = &self.standby else {
            let failover = failover.enabled_for(primary.version_num())?;
            return Box::pin(slot::create(&self.source, name, failover, wait, keep_waiting)).await;
        };
        let end = server::flushed_end(primary).await?;
        let create = Box::pin(async {
            wait_for_replay(standby, end, wait, &mut keep_waiting).await?;
            slot::create(&self.source, name, false, wait, keep_waiting).await
        });
        tokio::select! {
            created = create => created,
            Err(fault) = log_running_transactions(primary) => Err(fault),
        }
    }
}

async fn wait_for_replay(
    standby: &Sql,
    end: Lsn,
    wait: Duration,
    mut keep_waiting: impl FnMut(&Fault) -> bool,
) -> Result<(), Fault> {
    let mut deadline = Instant::now() + wait;
    while server::decodable_end(standby).await? < end {
        if Instant::now() >= deadline {
            let fault = SlotServer::replay_fault(standby);
            if !keep_waiting(&fault) {
                return Err(fault);
            }
            deadline += wait;
        }
        sleep(REPLAY_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Makes the primary log its running transactions, which a new slot on a standby waits for. If the
/// role may not do that, commits empty transactions instead: the background writer logs the running
/// transactions within 15 s of any commit.
async fn log_running_transactions(primary: &Sql) -> Result<Infallible, Fault> {
    let privilege = "SELECT has_function_privilege('pg_log_standby_snapshot()', 'EXECUTE')";
    let may_log: bool = primary.one(privilege, &[]).await?.value(0)?;
    loop {
        if may_log {
            primary.run(primary.host(), "SELECT pg_log_standby_snapshot()").await?
        } else {
            heartbeat::commit_nothing(primary).await?
        }
        sleep(ACTIVITY_INTERVAL).await;
    }
}
