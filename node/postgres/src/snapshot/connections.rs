//! The connections on which a reader receives rows.

use futures::future::join_all;
use tidewire_cdc::decode::Charset;
use tidewire_shared::Fault;

use crate::SourceConnector;
use crate::wire::WireConnection;

/// Makes the planner follow the index or the pages even without statistics, and keeps the order of
/// `UNION ALL`. A transaction waits only briefly for its lock, because the table can be read later.
const SETTINGS: &str = "SET statement_timeout = '30s'; SET lock_timeout = '2s'; \
     SET enable_sort = off; SET enable_seqscan = off; SET max_parallel_workers_per_gather = 0; \
     SET work_mem = '16MB'";
/// Ends the transaction of a node that has stopped receiving (12+).
const SEND_TIMEOUT_SETTING: &str = "SET tcp_user_timeout = '30s'";

/// The pool of a reader's connections. A connection that has failed, or has unread rows, is not put
/// back. Closing it ends its transaction.
#[derive(Debug)]
pub(super) struct ReaderConnections {
    source: SourceConnector,
    pub(super) charset: Option<Charset>,
    idle: Vec<WireConnection>,
    /// How many connections may be used at the same time.
    pub(super) limit: usize,
    was_refused: bool,
    /// The error with which the server has refused a further connection, until it is reported.
    pub(super) refusal: Option<Fault>,
}

impl ReaderConnections {
    pub(super) fn new(source: SourceConnector, charset: Option<Charset>) -> Self {
        Self { source, charset, idle: Vec::new(), limit: 1, was_refused: false, refusal: None }
    }

    pub(super) fn set_limit(&mut self, limit: usize) {
        self.limit = if self.was_refused { 1 } else { limit.max(1) };
        self.idle.truncate(self.limit);
    }

    /// Takes an idle connection. If there is none, opens up to `limit` connections at the same
    /// time.
    pub(super) async fn take(&mut self) -> Result<WireConnection, Fault> {
        loop {
            match self.idle.pop() {
                Some(wire) => return Ok(wire),
                None => self.fill(self.limit).await?,
            }
        }
    }

    /// Returns `count` connections, as far as the limit and the server allow.
    pub(super) async fn take_many(&mut self, count: usize) -> Result<Vec<WireConnection>, Fault> {
        self.fill(count.min(self.limit)).await?;
        Ok(self.idle.drain(..count.min(self.idle.len())).collect())
    }

    /// Opens connections until `count` are idle. Fails only if no connection is idle afterwards.
    async fn fill(&mut self, count: usize) -> Result<(), Fault> {
        let mut refusal = None;
        for opened in join_all((self.idle.len()..count).map(|_| self.open())).await {
            match opened {
                Ok(wire) => self.idle.push(wire),
                Err(fault) => refusal = Some(fault),
            }
        }
        let Some(fault) = refusal else { return Ok(()) };
        // If all logins were refused, try a single login. The server can refuse all simultaneous
        // logins although it has room for one connection.
        if self.idle.is_empty() {
            if count == 1 {
                return Err(fault);
            }
            self.idle.push(Box::pin(self.open()).await?);
        }

        // Use only one connection from now on. The server may have run out of connections, and its
        // other clients take priority.
        self.refusal = Some(fault);
        self.was_refused = true;
        self.set_limit(1);
        Ok(())
    }

    pub(super) fn put(&mut self, wire: WireConnection) {
        self.idle.push(wire);
    }

    async fn open(&self) -> Result<WireConnection, Fault> {
        let mut wire = self.source.open_wire().await?;
        let host = wire.host.clone();
        let send_timeout = (wire.server.version_num >= 120_000).then_some(SEND_TIMEOUT_SETTING);
        let settings = [Some(SETTINGS), send_timeout].into_iter().flatten();
        wire.command(&host, &settings.collect::<Vec<_>>().join("; ")).await?;
        if let Some(charset) = &self.charset {
            wire.disable_conversion(Some(charset.clone())).await?;
        }
        Ok(wire)
    }
}
