//! Inspects every host of a source, including its standbys.

use std::time::Duration;

use futures::future::join_all;
use tidewire_cdc::values::facts::{HostFacts, Topology};
use tidewire_shared::Fault;
use tidewire_shared::documents::spec::ReadFrom;

use crate::fault::connection_error;
use crate::row::RowAccess;
use crate::server::DECODABLE_END;
use crate::slot::STANDBY_SLOTS;
use crate::wire::within;
use crate::{SourceConnector, Sql, slot};

/// The time limit for inspecting one host. It is longer than the connection timeout, whose error is
/// more specific.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(7);

/// Whether Patroni manages the server. Every role sees the application names of other sessions.
pub(crate) const HAS_PATRONI: &str =
    "EXISTS (SELECT FROM pg_stat_activity WHERE application_name LIKE 'Patroni%')";

/// The slot of each physical walsender, except those of backup tools.
const CONNECTED_STANDBYS: &str = "ARRAY(SELECT s.slot_name::text FROM pg_stat_replication r \
    JOIN pg_stat_activity a USING (pid) LEFT JOIN pg_replication_slots s ON s.active_pid = r.pid \
    WHERE a.datid IS NULL AND (r.application_name ~ '^(pg_basebackup|pg_receivewal|barman_)') IS NOT TRUE ORDER BY 1)";

/// Reads the state of one server, and of its slot with this name.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn facts(sql: &Sql, slot: &str) -> Result<HostFacts, Fault> {
    let query = format!(
        "SELECT system_identifier, pg_postmaster_start_time()::text, pg_is_in_recovery(), \
         greatest({DECODABLE_END}, CASE WHEN pg_is_in_recovery() THEN pg_last_wal_receive_lsn() END)::text, \
         {DECODABLE_END}::text, {HAS_PATRONI}, \
         coalesce(current_setting('effective_wal_level', true), current_setting('wal_level')) = 'logical', \
         current_setting('hot_standby_feedback')::bool, \
         current_setting('sync_replication_slots', true)::bool IS TRUE, \
         current_setting('primary_slot_name', true), ARRAY(SELECT name FROM {STANDBY_SLOTS}), \
         ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'physical' ORDER BY 1), \
         {CONNECTED_STANDBYS} FROM pg_control_system()"
    );

    let slot = slot::fetch(sql, slot).await?;
    let row = sql.one(&query, &[]).await?;
    Ok(HostFacts {
        address: sql.host().to_owned(),
        system_id: row.value::<i64>(0)?.cast_unsigned(),
        started_at: row.value(1)?,
        version_num: sql.version_num(),
        in_recovery: row.value(2)?,
        wal_end: row.lsn(3)?,
        replayed: row.lsn(4)?,
        has_diverged: false,
        slot,
        has_patroni: row.value(5)?,
        is_logical: row.value(6)?,
        sends_feedback: row.value(7)?,
        syncs_slots: row.value(8)?,
        upstream_slot: row.text(9)?,
        awaited_slots: row.value(10)?,
        physical_slots: row.value(11)?,
        connected_standbys: row.value(12)?,
    })
}

/// Connections to the hosts of a source, which stay open from one inspection to the next.
#[derive(Debug)]
pub struct HostConnections {
    slot: String,
    read_from: ReadFrom,
    links: Vec<Link>,
}

#[derive(Debug)]
struct Link {
    address: String,
    source: SourceConnector,
    sql: Option<Sql>,
}

impl HostConnections {
    /// Creates an inspector for every host in `source.hosts`, without connecting. `slot` is the
    /// name of the slot to look for on each host.
    #[must_use]
    pub fn new(source: &SourceConnector, slot: &str) -> Self {
        let links = source.each_host().map(|(address, source)| Link { address, source, sql: None });
        Self { slot: slot.to_owned(), read_from: source.login.read_from, links: links.collect() }
    }

    /// Inspects the primary, and then the other hosts.
    ///
    /// # Errors
    /// Only if the primary cannot be inspected.
    pub async fn inspect(&mut self, primary: &Sql) -> Result<Topology, Fault> {
        let primary = facts(primary, &self.slot).await?;
        Ok(self.inspect_others(primary).await)
    }

    /// Inspects all hosts but the primary, at the same time.
    pub async fn inspect_others(&mut self, primary: HostFacts) -> Topology {
        let mut inspections = Vec::new();
        for link in self.links.iter_mut().filter(|link| link.address != primary.address) {
            inspections.push(link.inspect(&self.slot));
        }
        let mut topology = Topology::new(primary, join_all(inspections).await);
        if self.read_from == ReadFrom::Standby {
            Box::pin(self.mark_diverged(&mut topology)).await;
        }
        topology
    }

    /// Marks the standbys whose timeline has diverged from the primary's. Only standbys that do not
    /// stream are compared, because the comparison takes replication connections.
    async fn mark_diverged(&mut self, topology: &mut Topology) {
        let mut others = Vec::new();
        for mut host in topology.others.clone() {
            if host.in_recovery && !topology.is_attached(&host) {
                match self.has_diverged(&host, &topology.primary).await {
                    Ok(has_diverged) => host.has_diverged = has_diverged,
                    Err(fault) => {
                        topology.unreachable.push(fault);
                        continue;
                    }
                }
            }
            others.push(host);
        }
        topology.others = others;
    }

    /// Whether the primary left the standby's timeline before the LSN that the standby has
    /// replayed.
    async fn has_diverged(
        &mut self,
        standby: &HostFacts,
        primary: &HostFacts,
    ) -> Result<bool, Fault> {
        let (_, history) = self.link(primary)?.source.history().await?;
        let (server, _) = self.link(standby)?.source.history().await?;
        Ok(history
            .iter()
            .any(|end| end.timeline == server.timeline && end.switch_lsn < standby.replayed))
    }

    fn link(&mut self, host: &HostFacts) -> Result<&mut Link, Fault> {
        let link = self.links.iter_mut().find(|link| link.address == host.address);
        link.ok_or_else(|| connection_error(&host.address, "is not in source.hosts"))
    }

    /// Takes the connection to a host, or opens one.
    ///
    /// # Errors
    /// As [`SourceConnector::connect`].
    pub async fn take(&mut self, host: &HostFacts) -> Result<(SourceConnector, Sql), Fault> {
        let link = self.link(host)?;
        let sql = match link.sql.take() {
            Some(sql) => sql,
            None => Box::pin(link.source.connect()).await?,
        };
        Ok((link.source.clone(), sql))
    }
}

impl Link {
    async fn inspect(&mut self, slot: &str) -> Result<HostFacts, Fault> {
        let Self { address, source, sql } = self;
        let inspection = Box::pin(async { facts(source.reconnect(sql).await?, slot).await });
        let answer = within(INSPECTION_TIMEOUT, address, "no response within", inspection).await;
        if answer.is_err() {
            *sql = None;
        }
        answer.map_err(|fault| Fault { object: format!("host {address}"), ..fault })
    }
}
