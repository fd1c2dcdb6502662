//! A session that decodes a temporary copy of a slot.
//!
//! The session must not be used after an error. The server has then dropped the copy, and some
//! releases crash on another call.

use std::error::Error;
use std::str::FromStr;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use futures::FutureExt as _;
use postgres_protocol::IsNull;
use postgres_protocol::message::backend::{DataRowBody, Message};
use postgres_protocol::message::frontend;
use tidewire_cdc::replication::catch_up::{RangeOutcome, SourceState, WalRange};
use tidewire_cdc::values::oversized::RowMessage;
use tidewire_shared::{Fault, FaultKind, Lsn};
use tokio::time::Instant;

use super::queue::BacklogSender;
use crate::fault::{ServerError, protocol_error};
use crate::hosts::HAS_PATRONI;
use crate::replication::client::Subscription;
use crate::replication::feedback::StreamProgress;
use crate::replication::frames::{put_keepalive, put_message};
use crate::transport::check_isolation;
use crate::wire::{BackendMessage, WireConnection, within};
use crate::{SourceConnector, quote, slot};

/// The client waits this much longer than the server, so that the server's error comes first.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(5);
/// An SQL expression for the LSN up to which extensions allow reading. Before PostgreSQL 17,
/// extensions can make walsenders wait for standbys. The value is `0/0` if an extension is
/// configured to do so, and otherwise NULL.
const EXTENSIONS_END: &str = "CASE WHEN concat(\
    current_setting('pg_failover_slots.standby_slot_names', true), \
    current_setting('spock.pg_standby_slot_names', true)) <> '' THEN '0/0'::pg_lsn END";
/// The name of the portal that holds the decoded changes of a range.
const PORTAL: &str = "changes";
const BINARY: i16 = 1;
const BATCH_BYTES: usize = 512 << 10;

/// The positions of a slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotPosition {
    pub(super) restart: Lsn,
    pub(super) confirmed: Lsn,
}

/// The state of the task's real slot and of its temporary copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotAndCopy {
    pub(super) real: SlotPosition,
    /// The backend that uses the real slot.
    pub(super) active_pid: Option<i32>,
    pub(super) copy: Option<SlotPosition>,
    /// The planner's input, with the `restart_lsn` of the real slot.
    pub(super) source: SourceState,
}

#[derive(Debug)]
pub(super) struct SlotCopy {
    wire: WireConnection,
    /// The name of the slot's copy in errors.
    object: String,
    /// The names of the slots, as literals.
    real: String,
    copy: String,
    /// The statement that decodes one range. Its parameters are the limits of the range and
    /// `publications`.
    call: String,
    publications: Vec<u8>,
    deadline: Deadline,
}

impl SlotCopy {
    /// Opens a session that formats and encodes values as the subscription's walsender does.
    pub(super) async fn connect(
        source: &SourceConnector,
        subscription: &Subscription,
        step_timeout: Duration,
    ) -> Result<Self, Fault> {
        let name = slot::copy_name(&subscription.slot);
        let real = quote::literal(&subscription.slot)?;
        let copy = quote::literal(&name)?;
        let mut wire = source.open_wire().await?;
        wire.row_kind = RowMessage::DecodedChange;
        let object = format!("slot {name}");
        if subscription.charset.is_some() {
            wire.disable_conversion(subscription.charset.clone()).await?;
        }
        wire.command(&object, &limits_statement(step_timeout)).await?;
        let publications = wire.encode(&quote::identifiers(&subscription.publications)?)?;
        let messages = if subscription.wants_messages { ", 'messages', 'true'" } else { "" };
        // Use protocol version 1. With the `streaming` option of later versions, each call would
        // repeat the open transactions.
        let call = format!(
            "SELECT lsn, data FROM pg_logical_slot_get_binary_changes({copy}, $1, $2, \
             'proto_version', '1', 'publication_names', $3{messages})"
        );
        let deadline = Deadline { host: wire.host.clone(), limit: step_timeout + TIMEOUT_MARGIN };
        Ok(Self { wire, object, real, copy, call, publications, deadline })
    }

    /// Reads the state of the real slot and its copy. Fails if the real slot is gone or
    /// invalidated.
    pub(super) async fn slots(&mut self) -> Result<SlotAndCopy, Fault> {
        let Self { wire, object, real, copy, .. } = self;
        // A failover slot may deliver only WAL that its standbys have received. The server does not
        // enforce that for the copy.
        let standbys_end = format!(
            "(SELECT min(coalesce(p.restart_lsn, '0/0')) FROM {} \
             LEFT JOIN pg_replication_slots p ON p.slot_name = name \
             WHERE (to_jsonb(s) ->> 'failover')::bool)",
            slot::STANDBY_SLOTS
        );
        let query = format!(
            "SELECT s.restart_lsn, s.confirmed_flush_lsn, s.active_pid, \
             c.restart_lsn, c.confirmed_flush_lsn, \
             least(pg_current_wal_flush_lsn(), {standbys_end}, {EXTENSIONS_END}), \
             current_setting('max_replication_slots')::int8 - (SELECT count(*) FROM pg_replication_slots), \
             (current_setting('temp_file_limit') <> '-1')::text, \
             ({HAS_PATRONI} AND (to_jsonb(s) ->> 'failover')::bool IS NOT TRUE)::text \
             FROM pg_replication_slots s LEFT JOIN pg_replication_slots c \
             ON c.slot_name = {copy} AND c.active_pid = pg_backend_pid() WHERE s.slot_name = {real}"
        );

        let row = wire.command(object, &query).await?.pop().unwrap_or_default();
        let Some(real) = position(&row, 0)? else {
            let slot = format!("slot {real}");
            return Err(Fault::new(FaultKind::SourceState, slot, "was dropped or invalidated"));
        };
        let active_pid = column(&row, 2)?;
        let copy = position(&row, 3)?;
        let source = SourceState {
            restart: real.restart,
            end: required(&row, 5)?,
            free_slots: required(&row, 6)?,
            has_temp_file_limit: required(&row, 7)?,
            may_lose_inactive_slot: required(&row, 8)?,
        };
        Ok(SlotAndCopy { real, active_pid, copy, source })
    }

    /// Whether the server has a walsender with this PID and with this session's `application_name`.
    pub(super) async fn has_walsender(&mut self, pid: i32) -> Result<bool, Fault> {
        let query = format!(
            "SELECT 1 FROM pg_stat_replication \
             WHERE pid = {pid} AND application_name = current_setting('application_name')"
        );
        Ok(!self.wire.command(&self.object, &query).await?.is_empty())
    }

    /// Creates the copy at `position`.
    pub(super) async fn create(&mut self, position: Lsn) -> Result<(), Fault> {
        let Self { real, copy, .. } = self;
        let statements = format!(
            "SELECT pg_copy_logical_replication_slot({real}, {copy}, true); \
             SELECT pg_replication_slot_advance({copy}, '{position}')"
        );
        self.run(&statements).await
    }

    /// Confirms `durable` to the real slot.
    pub(super) async fn advance_real_slot(&mut self, durable: Lsn) -> Result<(), Fault> {
        self.run(&slot::advance_statement(&self.real, durable)).await
    }

    /// Queues the messages of a range, followed by a keepalive at its end. Queues nothing and
    /// returns `None` if the range's last WAL record is not on the standbys yet.
    pub(super) async fn read(
        &mut self,
        range: WalRange,
        queue: &mut BacklogSender,
        progress: &StreamProgress,
    ) -> Result<Option<RangeOutcome>, Fault> {
        let deadline = self.deadline.clone();
        let first = deadline.limit(self.decode(range)).await?;
        // The server stores the whole result before it returns a row, so the copy is already at its
        // end.
        let slots = self.slots().await?;
        let copy = slots.copy.ok_or_else(|| protocol_error(&self.object, "has disappeared"))?;
        let outcome = if copy.confirmed <= slots.source.end {
            Some(deadline.limit(self.fetch(first, copy.confirmed, queue, progress)).await?)
        } else {
            None
        };
        self.wire.command(&self.object, "COMMIT").await?;
        Ok(outcome)
    }

    /// Waits for `event` while the session is idle. Fails after the time limit of a step.
    pub(super) async fn wait_for(&self, event: impl Future<Output = ()>) -> Result<(), Fault> {
        self.deadline.limit(event.map(Ok)).await
    }

    /// Makes the server decode a range, and returns the first row.
    async fn decode(&mut self, range: WalRange) -> Result<Option<DataRowBody>, Fault> {
        self.wire.command(&self.object, "BEGIN ISOLATION LEVEL READ COMMITTED").await?;
        let mut request = BytesMut::new();
        let upto = range.upto.to_string();
        let messages = range.messages.to_string();
        let arguments = [upto.as_bytes(), messages.as_bytes(), &self.publications];
        let invalid = || protocol_error(&self.object, "cannot encode the call for a range");
        frontend::parse("", &self.call, [], &mut request).map_err(|_| invalid())?;
        // The statement is unnamed. Its arguments are text, and its result is binary.
        frontend::bind(PORTAL, "", [], arguments, put_argument, [BINARY], &mut request)
            .map_err(|_| invalid())?;
        self.execute(request, 1).await?;
        let first = self.next_row().await?;
        if first.is_some() {
            // Only one row was requested, so this reads the rest of the response.
            self.next_row().await?;
        }
        Ok(first)
    }

    /// Queues the `first` row and the remaining rows of the portal as frames of the stream,
    /// followed by a keepalive at `end`.
    async fn fetch(
        &mut self,
        first: Option<DataRowBody>,
        end: Lsn,
        queue: &mut BacklogSender,
        progress: &StreamProgress,
    ) -> Result<RangeOutcome, Fault> {
        let started = Instant::now();
        let mut messages = 0;
        let mut bytes = 0;
        let mut row = first;
        let mut frames = Vec::with_capacity(BATCH_BYTES);

        if row.is_some() {
            self.execute(BytesMut::new(), 0).await?;
        }
        while let Some(body) = &row {
            let (lsn, message) = split_row(body.buffer())
                .ok_or_else(|| protocol_error(&self.object, "returned a malformed row"))?;
            put_message(&mut frames, lsn, message);
            progress.record_lsn(lsn, false);
            messages += 1;
            bytes += message.len() as u64;
            // Queue the batch when it is nearly full, so that a small message still fits its
            // buffer.
            if frames.len() >= BATCH_BYTES - BATCH_BYTES / 16 {
                check_isolation(&self.wire.host)?;
                queue.push(std::mem::replace(&mut frames, Vec::with_capacity(BATCH_BYTES))).await;
            }
            row = self.next_row().await?;
        }

        put_keepalive(&mut frames, end);
        progress.record_lsn(end, false);
        queue.push(frames).await;
        Ok(RangeOutcome { end, messages, bytes, delivery: started.elapsed() })
    }

    /// Sends `request`, and asks for `rows` rows of the portal, or for all if that is 0.
    async fn execute(&mut self, mut request: BytesMut, rows: i32) -> Result<(), Fault> {
        frontend::execute(PORTAL, rows, &mut request)
            .map_err(|error| protocol_error(&self.object, error))?;
        frontend::sync(&mut request);
        self.wire.send(&request).await
    }

    /// Returns the next row, or `None` once the server awaits the next request.
    async fn next_row(&mut self) -> Result<Option<DataRowBody>, Fault> {
        loop {
            match self.wire.receive().await? {
                BackendMessage::Message(Message::DataRow(body)) => return Ok(Some(body)),
                BackendMessage::Message(Message::ReadyForQuery(_)) => return Ok(None),
                BackendMessage::Message(Message::ErrorResponse(body)) => {
                    let error = ServerError::from_response(&body);
                    let fault = error.fault(&self.object, &self.wire.session);
                    // Only the stream tells which transaction has the row, so the task continues
                    // there.
                    let kind = if error.is_unsendable_change() {
                        FaultKind::SourceBusy
                    } else {
                        fault.kind
                    };
                    return Err(Fault { kind, ..fault });
                }
                _ => {}
            }
        }
    }

    /// Runs statements that decode WAL.
    async fn run(&mut self, statements: &str) -> Result<(), Fault> {
        let deadline = self.deadline.clone();
        deadline.limit(self.wire.query(&self.object, statements)).await.map(drop)
    }
}

/// The client's time limit for a step that can take long.
#[derive(Clone, Debug)]
struct Deadline {
    host: String,
    limit: Duration,
}

impl Deadline {
    fn limit<T>(
        &self,
        step: impl Future<Output = Result<T, Fault>>,
    ) -> impl Future<Output = Result<T, Fault>> {
        within(self.limit, &self.host, "a range took more than", step)
    }
}

/// Returns the statement that sets the session's memory limit, temporary file limit and timeouts,
/// which also apply after this node has frozen or vanished. It skips settings that the release
/// lacks or that the role may not change, and keeps a lower `temp_file_limit`.
fn limits_statement(step_timeout: Duration) -> String {
    let ms = step_timeout.as_millis();
    format!(
        "SELECT set_config(name, l.value, false) FROM pg_settings JOIN (VALUES \
         ('work_mem', '32MB'), ('temp_file_limit', '2GB'), ('statement_timeout', '{ms}'), \
         ('idle_in_transaction_session_timeout', '{ms}'), ('idle_session_timeout', '{ms}'), \
         ('tcp_user_timeout', '{ms}'), ('tcp_keepalives_idle', '30s'), \
         ('client_connection_check_interval', '1s')) AS l (name, value) USING (name) \
         WHERE CASE WHEN name = 'temp_file_limit' \
         THEN current_setting('is_superuser')::bool AND setting::int8 NOT BETWEEN 0 AND 2097152 \
         ELSE true END"
    )
}

/// Writes the text of one argument into a Bind message.
fn put_argument(text: &[u8], out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Send + Sync>> {
    out.put_slice(text);
    Ok(IsNull::No)
}

/// Parses a slot's `restart_lsn` at `index`, and its `confirmed_flush_lsn` in the next column.
/// Returns `None` if either is NULL.
fn position(row: &[Option<String>], index: usize) -> Result<Option<SlotPosition>, Fault> {
    let lsns = column(row, index)?.zip(column(row, index + 1)?);
    Ok(lsns.map(|(restart, confirmed)| SlotPosition { restart, confirmed }))
}

/// Parses a column that may be NULL.
fn column<T: FromStr>(row: &[Option<String>], index: usize) -> Result<Option<T>, Fault> {
    row.get(index).is_some_and(Option::is_some).then(|| required(row, index)).transpose()
}

fn required<T: FromStr>(row: &[Option<String>], index: usize) -> Result<T, Fault> {
    let text = row.get(index).and_then(Option::as_deref).unwrap_or_default();
    text.parse()
        .map_err(|_| protocol_error("pg_replication_slots", format!("cannot parse column {index}")))
}

/// Splits the two binary columns of a row, each of which follows its length.
fn split_row(columns: &[u8]) -> Option<(Lsn, &[u8])> {
    let (lsn, rest) = columns.strip_prefix(&8_u32.to_be_bytes())?.split_first_chunk()?;
    let (length, message) = rest.split_first_chunk()?;
    let is_complete = u32::from_be_bytes(*length) as usize == message.len();
    is_complete.then_some((Lsn(u64::from_be_bytes(*lsn)), message))
}
