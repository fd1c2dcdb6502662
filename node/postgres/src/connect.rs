//! SQL connections using `tokio-postgres` over this crate's transport.
//!
//! TLS and the login are complete before `tokio-postgres` receives the socket, so that SQL and
//! replication connections follow the same policy. `tokio-postgres` never has the password.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tidewire_shared::Fault;
use tidewire_shared::documents::spec::TableName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, Config, NoTls, Row, Transaction};

use crate::fault::{connection_error, query_error};
use crate::hypertables::Timescale;
use crate::parameter::{Parameter, typed};
use crate::prepared::{GENERIC_PLANS, PreparedStatements};
use crate::session::{PostgresHost, ServerSession, SessionLogin, SessionName};
use crate::transport::Transport;
use crate::wire::{SessionPurpose, WireConnection};

/// Client-side statement timeout. Longer than the session's `statement_timeout`.
const QUERY_TIMEOUT: Duration = Duration::from_secs(35);

/// An SQL connection to a host that accepted writes when it was opened. Closed when dropped.
///
/// Statements that are awaited together share a round trip, and run in the order in which they were
/// first polled.
#[derive(Debug)]
pub struct Sql {
    client: Client,
    /// The session's prepared statements, once [`Self::keep_plans`] has been called.
    prepared: Option<PreparedStatements>,
    host: String,
    session: SessionName,
    version_num: u32,
    in_recovery: bool,
    /// Whether the server's snapshots are known not to list the running transactions.
    pub(crate) has_opaque_snapshots: bool,
    pub(crate) timescale: Timescale,
}

impl ServerSession for Sql {
    fn in_recovery(&self) -> bool {
        self.in_recovery
    }
}

impl Sql {
    pub(crate) async fn open(
        login: &SessionLogin,
        host: &PostgresHost,
        transport: Transport,
    ) -> Result<Self, Fault> {
        let WireConnection { transport, inbox, host: object, session, server, .. } =
            WireConnection::log_in(login, host, transport, SessionPurpose::Sql).await?;

        let greeting = [LOGIN_ACCEPTED, &inbox[..]].concat().into();
        let (client, connection) = Config::new()
            .user(&login.user)
            .ssl_mode(SslMode::Disable)
            .connect_raw(LoggedIn { transport, greeting, is_greeted: false }, NoTls)
            .await
            .map_err(|error| query_error(&error, &object, &session))?;
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "SQL connection ended");
            }
        });

        let mut sql = Self {
            client,
            prepared: None,
            host: object,
            session,
            version_num: server.version_num,
            in_recovery: server.in_recovery,
            has_opaque_snapshots: server.has_opaque_snapshots,
            timescale: Timescale::default(),
        };
        if login.hypertables {
            sql.timescale = Timescale::detect(&sql).await?;
        }
        Ok(sql)
    }

    /// Makes the session prepare each query once from now on, and reuse its generic plan. The plans
    /// suit arrays of up to about a hundred elements.
    ///
    /// # Errors
    /// `SourceUnreachable` if the connection fails.
    pub async fn keep_plans(&mut self) -> Result<(), Fault> {
        if self.prepared.is_none() {
            self.run(&self.host, GENERIC_PLANS).await?;
            self.prepared = Some(PreparedStatements::default());
        }
        Ok(())
    }

    /// Returns the server's `host:port`.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// `server_version_num`, like 150018.
    #[must_use]
    pub fn version_num(&self) -> u32 {
        self.version_num
    }

    /// Whether the connection has closed and must be replaced.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Returns the rows of a query. Errors name the host.
    pub(crate) async fn all(
        &self,
        statement: &str,
        parameters: &[&dyn Parameter],
    ) -> Result<Vec<Row>, Fault> {
        self.query_for(&self.host, statement, parameters).await
    }

    /// Returns the rows of a query. Errors name `object`.
    pub(crate) async fn query_for(
        &self,
        object: &str,
        statement: &str,
        parameters: &[&dyn Parameter],
    ) -> Result<Vec<Row>, Fault> {
        let response = self.try_query(statement, parameters).await?;
        response.map_err(|error| query_error(&error, object, &self.session))
    }

    /// Returns the rows of a query, or an error whose SQLSTATE the caller can inspect. Fails only
    /// on a timeout.
    pub(crate) async fn try_query(
        &self,
        statement: &str,
        parameters: &[&dyn Parameter],
    ) -> Result<Result<Vec<Row>, tokio_postgres::Error>, Fault> {
        let query = async {
            match &self.prepared {
                Some(prepared) => {
                    Box::pin(prepared.query(&self.client, statement, parameters)).await
                }
                None => self.client.query_typed(statement, &typed(parameters)).await,
            }
        };
        timeout(QUERY_TIMEOUT, query).await.map_err(|_| timeout_error(&self.host))
    }

    /// The rows of a statement that takes the schemas of `tables` as `$1` and their names as `$2`.
    pub(crate) async fn for_tables(
        &self,
        statement: &str,
        tables: &[TableName],
    ) -> Result<Vec<Row>, Fault> {
        let (schemas, names): (Vec<_>, Vec<_>) =
            tables.iter().map(|name| (&name.schema, &name.table)).unzip();
        self.all(statement, &[&schemas, &names]).await
    }

    /// Runs a query that must return one row.
    pub(crate) async fn one(
        &self,
        statement: &str,
        parameters: &[&dyn Parameter],
    ) -> Result<Row, Fault> {
        let mut rows = self.all(statement, parameters).await?;
        rows.pop()
            .ok_or_else(|| connection_error(&self.host, "a query unexpectedly returned no rows"))
    }

    /// Runs a statement without parameters and discards its rows.
    pub(crate) async fn run(&self, object: &str, statement: &str) -> Result<(), Fault> {
        match timeout(QUERY_TIMEOUT, self.client.batch_execute(statement)).await {
            Ok(result) => result.map_err(|error| query_error(&error, object, &self.session)),
            Err(_) => Err(timeout_error(&self.host)),
        }
    }

    /// Starts a read-only transaction with a consistent view of the catalog. It ends when dropped.
    /// Callers must limit its duration with [`Sql::with_timeout`].
    pub(crate) async fn snapshot(&mut self) -> Result<Transaction<'_>, Fault> {
        let host = self.host.clone();
        let session = self.session.clone();
        self.client
            .build_transaction()
            .isolation_level(tokio_postgres::IsolationLevel::RepeatableRead)
            .read_only(true)
            .start()
            .await
            .map_err(|error| query_error(&error, &host, &session))
    }

    /// Applies the query timeout to an operation of several statements.
    pub(crate) async fn with_timeout<T>(
        host: &str,
        operation: impl Future<Output = Result<T, Fault>>,
    ) -> Result<T, Fault> {
        timeout(QUERY_TIMEOUT, operation).await.unwrap_or_else(|_| Err(timeout_error(host)))
    }

    /// Returns the session's name in error messages.
    pub(crate) fn session(&self) -> &SessionName {
        &self.session
    }
}

fn timeout_error(host: &str) -> Fault {
    connection_error(host, format!("a query timed out after {QUERY_TIMEOUT:?}"))
}

/// The messages AuthenticationOk and ReadyForQuery.
const LOGIN_ACCEPTED: &[u8] = b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I";

/// A session that has already logged in. `tokio-postgres` cannot skip its own login, so this
/// wrapper discards the library's startup message and replies in place of the server.
struct LoggedIn {
    transport: Transport,
    /// The unread part of `LOGIN_ACCEPTED`, followed by what the server has sent since the real
    /// login.
    greeting: Bytes,
    /// Whether `tokio-postgres` has begun to read, which it does after its startup message.
    is_greeted: bool,
}

impl AsyncRead for LoggedIn {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.greeting.is_empty() {
            return Pin::new(&mut self.transport).poll_read(cx, buf);
        }
        self.is_greeted = true;
        let length = self.greeting.len().min(buf.remaining());
        buf.put_slice(&self.greeting.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LoggedIn {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !self.is_greeted {
            return Poll::Ready(Ok(buf.len()));
        }
        Pin::new(&mut self.transport).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_shutdown(cx)
    }
}
