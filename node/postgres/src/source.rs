//! Holds a source's hosts and credentials, and opens connections to them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::values::facts::{ServerFacts, TimelineEnd};
use tidewire_cdc::values::oversized;
use tidewire_shared::documents::spec::{PostgresSource, TlsMode};
use tidewire_shared::{ByteSize, Fault, FaultKind};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::fault::{connection_error, no_response, standby};
use crate::password::PasswordSource;
use crate::session::{PostgresHost, ServerSession, SessionLogin};
use crate::tls::TlsPolicy;
use crate::transport::Transport;
use crate::wire::WireConnection;
use crate::{ReplicationClient, Sql};

/// Per-host timeout for connecting, TLS, authentication and the first response.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the remaining hosts once a writable one is found.
const REMAINING_HOSTS_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection factory for a source, with secrets resolved. Cheap to clone.
#[derive(Clone)]
pub struct SourceConnector {
    pub(crate) login: Arc<SessionLogin>,
    /// The hosts that a connection tries.
    pub(crate) hosts: Arc<[PostgresHost]>,
    /// All hosts of the document.
    listed: Arc<[PostgresHost]>,
    accepts_standby: bool,
    /// The row size above which oversized values are left out.
    pub(crate) row_limit: usize,
}

/// A host of a source that accepts writes.
#[derive(Debug)]
pub struct WritableHost {
    /// The source, restricted to this host.
    pub source: SourceConnector,
    /// An open connection to the host.
    pub sql: Sql,
}

impl SourceConnector {
    /// Resolves the secrets in `spec`. All sessions use `application_name`.
    ///
    /// # Errors
    /// `NodeState` if a secret or certificate is missing on this node; `Configuration` if one is
    /// invalid or a host is not `host:port`.
    pub fn new(spec: &PostgresSource, application_name: &str) -> Result<Self, Fault> {
        let hosts = spec.hosts.iter().map(|text| {
            PostgresHost::parse(text).ok_or_else(|| {
                Fault::new(FaultKind::Configuration, format!("host {text}"), "is not host:port")
                    .remedy("use the form db1:5432 or [::1]:5432")
            })
        });
        let hosts = hosts.collect::<Result<Arc<[PostgresHost]>, _>>()?;
        if hosts.is_empty() {
            let message = "has no hosts";
            return Err(Fault::new(FaultKind::Configuration, "the source", message)
                .remedy("specify at least one host:port"));
        }

        let login = SessionLogin {
            database: spec.database.clone(),
            user: spec.user.clone(),
            password: PasswordSource::new(spec)?,
            tls: TlsPolicy::new(&spec.tls)?,
            flavor: spec.flavor,
            hypertables: spec.hypertables,
            read_from: spec.read_from,
            application_name: application_name.to_owned(),
        };

        Ok(Self {
            login: Arc::new(login),
            listed: Arc::clone(&hosts),
            hosts,
            accepts_standby: false,
            row_limit: usize::MAX,
        })
    }

    /// Makes this source's sessions leave out values that are far [too large](oversized) for a
    /// record of `record_bytes`.
    #[must_use]
    pub fn for_records_of(self, record_bytes: ByteSize) -> Self {
        Self { row_limit: oversized::row_limit(record_bytes), ..self }
    }

    /// The same source, restricted to the host with this `host:port`.
    pub(crate) fn only_at(&self, address: &str) -> Self {
        let host = self.hosts.iter().find(|host| host.to_string() == address);
        Self { hosts: host.into_iter().cloned().collect(), ..self.clone() }
    }

    /// Returns each host of the document, with a source that connects to it even if it is a
    /// standby.
    pub(crate) fn each_host(&self) -> impl Iterator<Item = (String, Self)> {
        self.listed.iter().map(|host| {
            let source =
                Self { hosts: Arc::new([host.clone()]), accepts_standby: true, ..self.clone() };
            (host.to_string(), source)
        })
    }

    /// Connects to all writable hosts and returns them in configured order. After the first
    /// success, waits only one more second, because a failed host may never respond.
    ///
    /// # Errors
    /// As [`SourceConnector::connect`], if no host is writable.
    pub async fn writable(&self) -> Result<Vec<WritableHost>, Fault> {
        let mut attempts = JoinSet::new();
        for (at, host) in self.hosts.iter().enumerate() {
            let source = self.only_at(&host.to_string());
            attempts.spawn(async move {
                let sql = source.connect().await;
                (at, sql.map(|sql| WritableHost { source, sql }))
            });
        }

        let mut found = BTreeMap::new();
        let mut faults = Vec::new();
        let mut deadline = None;
        loop {
            let next = async {
                match deadline {
                    Some(end) => timeout_at(end, attempts.join_next()).await.ok().flatten(),
                    None => attempts.join_next().await,
                }
            };
            match next.await {
                Some(Ok((at, Ok(writable)))) => {
                    found.insert(at, writable);
                    deadline.get_or_insert_with(|| Instant::now() + REMAINING_HOSTS_TIMEOUT);
                }
                Some(Ok((_, Err(fault)))) => faults.push(fault),
                // The connection task panicked. Treat its host as unresponsive.
                Some(Err(_)) => {}
                None => break,
            }
        }

        if found.is_empty() {
            return Err(combine_errors(faults));
        }
        Ok(found.into_values().collect())
    }

    /// Opens an SQL connection to the first writable host.
    ///
    /// # Errors
    /// `SourceUnreachable`, `SourceBusy`, `SourceDenied` or `Configuration`. If hosts fail
    /// differently, a retryable error is preferred and the others are appended to its message.
    pub async fn connect(&self) -> Result<Sql, Fault> {
        self.first_usable(|host, transport| Sql::open(&self.login, host, transport)).await
    }

    /// Returns the connection in `cached`, opening a new one if there is none or it has closed.
    ///
    /// # Errors
    /// See [`SourceConnector::connect`].
    pub async fn reconnect<'a>(&self, cached: &'a mut Option<Sql>) -> Result<&'a mut Sql, Fault> {
        let sql = match cached.take().filter(|sql| !sql.is_closed()) {
            Some(open) => open,
            None => self.connect().await?,
        };
        Ok(cached.insert(sql))
    }

    /// Opens a replication connection to the first host that accepts writes.
    ///
    /// # Errors
    /// As [`SourceConnector::connect`].
    pub async fn replicate(&self) -> Result<ReplicationClient, Fault> {
        let mut client = self
            .first_usable(|host, transport| ReplicationClient::open(&self.login, host, transport))
            .await?;
        client.wire.row_limit = self.row_limit;
        Ok(client)
    }

    /// Returns the server's state and its timeline history, from a new replication connection.
    ///
    /// # Errors
    /// As [`SourceConnector::connect`].
    pub async fn history(&self) -> Result<(ServerFacts, Vec<TimelineEnd>), Fault> {
        let mut client = Box::pin(self.replicate()).await?;
        let server = client.server().await?;
        let history = client.timeline_history(server.timeline).await?;
        Ok((server, history))
    }

    /// Returns an error if the first host says that it is shutting down. Other failures are
    /// ignored.
    ///
    /// # Errors
    /// `SourceUnreachable`.
    pub async fn check_not_stopping(&self) -> Result<(), Fault> {
        let Some(host) = self.hosts.first() else { return Ok(()) };
        let probe = async {
            WireConnection::is_rejecting(
                &self.login,
                host,
                Transport::open(host, &self.login.tls).await?,
            )
            .await
        };
        match timeout(CONNECT_TIMEOUT, probe).await {
            Ok(Ok(true)) => Err(connection_error(&host.to_string(), "the server is shutting down")),
            _ => Ok(()),
        }
    }

    /// Opens an ordinary session on the first host that accepts writes.
    pub(crate) async fn open_wire(&self) -> Result<WireConnection, Fault> {
        let mut wire = self
            .first_usable(|host, transport| {
                WireConnection::open(&self.login, host, transport, false)
            })
            .await?;
        wire.row_limit = self.row_limit;
        Ok(wire)
    }

    async fn first_usable<'a, S, F>(
        &'a self,
        open: impl Fn(&'a PostgresHost, Transport) -> F,
    ) -> Result<S, Fault>
    where
        S: ServerSession,
        F: Future<Output = Result<S, Fault>>,
    {
        let mut faults = Vec::new();
        for host in self.hosts.iter() {
            // Fills the token cache, so that a slow token endpoint does not use up the host's
            // timeout.
            self.login.password.get(host, &self.login.user).await?;
            let attempt = async {
                let session = self.session(host, &open).await?;
                if session.in_recovery() && !self.accepts_standby {
                    return Err(standby(&host.to_string()));
                }
                Ok(session)
            };

            match timeout(CONNECT_TIMEOUT, attempt).await {
                Ok(Ok(session)) => return Ok(session),
                Ok(Err(fault)) => faults.push(fault),
                Err(_) => faults.push(no_response(&host.to_string(), CONNECT_TIMEOUT)),
            }
        }
        Err(combine_errors(faults))
    }

    /// Opens a session on `host`. With `prefer`, retries a rejected login without TLS, as libpq
    /// does, because pg_hba.conf may allow only that. Returns the first error if both are rejected.
    pub(crate) async fn session<'a, S, F>(
        &'a self,
        host: &'a PostgresHost,
        open: impl Fn(&'a PostgresHost, Transport) -> F,
    ) -> Result<S, Fault>
    where
        F: Future<Output = Result<S, Fault>>,
    {
        let transport = Transport::open(host, &self.login.tls).await?;
        let falls_back = self.login.tls.mode == TlsMode::Prefer && transport.is_encrypted();
        match open(host, transport).await {
            Err(fault) if falls_back && fault.kind == FaultKind::SourceLogin => {
                open(host, Transport::open_plain(host).await?).await.map_err(|_| fault)
            }
            answer => answer,
        }
    }
}

/// Returns the highest-ranked error with the others appended, since one of them may come from the
/// only running host and describe the actual problem.
fn combine_errors(mut faults: Vec<Fault>) -> Fault {
    let highest = faults.iter().enumerate().max_by_key(|(_, fault)| rank(fault));
    let Some((highest, _)) = highest else { return connection_error("the source", "has no hosts") };
    let mut combined = faults.remove(highest);
    let own = combined.message.clone();
    for other in faults.into_iter().filter(|other| other.message != own) {
        combined.message = format!("{}; {other}", combined.message);
        combined.remedy = combined.remedy.then(other.remedy.concerning(&other.object));
    }
    combined
}

/// Ranks retryable errors first, so that the task keeps retrying while a host may still become
/// writable.
fn rank(fault: &Fault) -> u8 {
    match fault.kind {
        FaultKind::SourceUnreachable => 2,
        FaultKind::SourceBusy => 1,
        _ => 0,
    }
}

impl fmt::Debug for SourceConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SessionLogin { database, user, application_name, .. } = &*self.login;
        f.debug_struct("Source")
            .field("hosts", &self.hosts)
            .field("database", database)
            .field("user", user)
            .field("application_name", application_name)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn combined_error_includes_reachable_host() {
        let unreachable = |host: &str| connection_error(host, "Connection refused");
        let denied = Fault::new(FaultKind::SourceDenied, "db2:5432", "no right (42501)")
            .remedy("ALTER ROLE");
        let combined =
            combine_errors(vec![unreachable("db1:5432"), denied.clone(), unreachable("db3:5432")]);
        assert_eq!((combined.kind, &*combined.object), (FaultKind::SourceUnreachable, "db3:5432"));
        assert_eq!(combined.message, "Connection refused; db2:5432: no right (42501)");
        assert_eq!(
            combined.remedy,
            unreachable("db3:5432").remedy.then("for db2:5432, ALTER ROLE")
        );
        assert_eq!(combine_errors(vec![denied.clone()]), denied);
    }

    #[test]
    fn hosts_are_names_or_addresses_with_a_port() {
        let host = |text| PostgresHost::parse(text).map(|host| host.to_string());
        assert_eq!(host("db1:5432").as_deref(), Some("db1:5432"));
        assert_eq!(host("[::1]:5432").as_deref(), Some("[::1]:5432"));
        for bad in ["db1", ":5432", "db1:", "db1:0", "db1:70000", "::1:5432", "[]:1"] {
            assert_eq!(host(bad), None, "{bad}");
        }
    }
}
