//! Selects the primary among a source's hosts. The shard then uses that server for all source
//! operations, except those on a slot that a standby has.

use tidewire_cdc::replication::reconnect::select_primary;
use tidewire_postgres::{SlotServer, SourceConnector, Sql, WritableHost};
use tidewire_shared::{Fault, FaultKind, PgPosition};

/// The primary of a source.
pub(crate) struct Primary {
    /// The source settings, restricted to this server.
    pub(crate) source: SourceConnector,
    pub(crate) sql: Sql,
    /// Task log lines that explain why other hosts were skipped.
    pub(crate) log_lines: Vec<String>,
}

impl Primary {
    /// Returns the primary whose WAL a running task reads. A former primary may accept writes too,
    /// and its positions are not comparable with those of the task.
    pub(crate) async fn of_stream(source: &SourceConnector, slot: &str) -> Result<Self, Fault> {
        let mut streaming = Vec::new();
        for host in source.writable().await? {
            let slot = SlotServer::fetch_slot(&host.source, &host.sql, slot).await?;
            if slot.is_some_and(|slot| slot.active_pid.is_some()) {
                streaming.push(host);
            }
        }
        if streaming.is_empty() {
            return Err(Fault::new(
                FaultKind::SourceBusy,
                format!("slot {slot}"),
                "is not active on any host",
            )
            .remedy("try again when the task is Synchronizing"));
        }
        Self::select(streaming, None).await
    }

    /// Selects the primary, comparing timelines if several servers accept writes. That happens when
    /// a former primary restarts after its standby was promoted.
    pub(crate) async fn select(
        mut writable: Vec<WritableHost>,
        position: Option<&PgPosition>,
    ) -> Result<Self, Fault> {
        if writable.len() == 1
            && let Some(WritableHost { source, sql }) = writable.pop()
        {
            return Ok(Self { source, sql, log_lines: Vec::new() });
        }

        let mut servers = Vec::new();
        let mut candidates = Vec::new();
        let mut log_lines = Vec::new();
        let mut last_error = None;
        for candidate in writable {
            match candidate.source.history().await {
                Ok(server) => {
                    servers.push(server);
                    candidates.push(candidate);
                }
                Err(fault) => {
                    let host = candidate.sql.host();
                    log_lines.push(format!("skipping {host}: {}", fault.text_after(host)));
                    last_error = Some(fault);
                }
            }
        }

        let Some(chosen) = select_primary(position, &servers) else {
            return Err(last_error.unwrap_or_else(|| {
                Fault::new(FaultKind::SourceUnreachable, "source", "none of its hosts responded")
            }));
        };
        let WritableHost { source, sql } = candidates.remove(chosen);
        let (primary, _) = servers.remove(chosen);

        for (other, (server, _)) in candidates.iter().zip(&servers) {
            let difference = if server.system_id == primary.system_id {
                format!("is on timeline {}", server.timeline)
            } else {
                format!("is a different server, with system identifier {}", server.system_id)
            };
            log_lines.push(format!(
                "skipping {}, which also accepts writes but {difference}; using {}, on timeline {}",
                other.sql.host(),
                sql.host(),
                primary.timeline
            ));
        }

        Ok(Self { source, sql, log_lines })
    }
}
