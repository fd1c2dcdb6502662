//! Reading a backlog by SQL: it must equal the stream, and leave the real slot and the server
//! unharmed.

use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidewire_cdc::replication::catch_up::{CatchUpLimits, StreamReason};
use tidewire_postgres::replication::catch_up::{CatchUpEvent, CatchUpSettings};
use tidewire_postgres::{ChangeReader, Feedback, SourceConnector, slot};
use tidewire_shared::{Fault, FaultKind, Lsn};
use tidewire_testbed::servers::postgres::{POSTGRES_VERSION, Postgres};
use tokio::time::{Instant, timeout};

use crate::streaming::until;
use crate::support::{contents, owner, server, source, spec, sql, text};

const SLOT: &str = "tidewire_k3v9";
const TIMEOUT: Duration = Duration::from_secs(30);
/// About 150 kB of WAL in 50 transactions.
const BACKLOG: &str = "DO $$ BEGIN FOR i IN 1..50 LOOP \
    INSERT INTO t (v) SELECT repeat('x', 200) FROM generate_series(1, 10); COMMIT; END LOOP; END $$";

/// The LSN and the bytes of a pgoutput message.
type Message = (Lsn, Vec<u8>);

/// A reader of [`SLOT`], with what it has reported and returned.
struct Reader {
    changes: ChangeReader,
    feedback: Feedback,
    events: Arc<Mutex<Vec<CatchUpEvent>>>,
    /// Without those that describe a table or a type.
    messages: Vec<Message>,
    descriptions: usize,
    position: Lsn,
}

impl Reader {
    /// Streams until it is told the end of the WAL.
    async fn open(source: SourceConnector, slot: &str, start: Lsn, limits: CatchUpLimits) -> Self {
        let mut client = source.replicate().await.expect("replication");
        if client.version_num() >= 140_000 {
            client.request_messages();
        }
        let (stream, feedback) = client.start(slot, start, &["p'1"]).await.expect("stream");
        let events = Arc::<Mutex<Vec<CatchUpEvent>>>::default();
        let recorded = Arc::clone(&events);
        let observer = Arc::new(move |event| recorded.lock().expect("events").push(event));
        let catch_up = CatchUpSettings { source, limits, not_before: Instant::now(), observer };
        let changes = ChangeReader::new(stream, Some(catch_up));
        Self { changes, feedback, events, messages: Vec::new(), descriptions: 0, position: start }
    }

    /// Opens a reader that knows of its backlog.
    async fn behind(server: &Postgres, start: Lsn, limits: CatchUpLimits) -> Self {
        let reader = Self::open(source(server, 2), SLOT, start, limits).await;
        reader.feedback.set_source_end(wal_end(server).await);
        reader
    }

    async fn next(&mut self) -> Result<(), Fault> {
        let batch = timeout(TIMEOUT, self.changes.next()).await.expect("a batch in time")?;
        for content in contents(&batch) {
            let lsn = Lsn(u64::from_be_bytes(content[1..9].try_into().expect("an LSN")));
            match (content[0], content.get(25)) {
                (b'w', Some(b'R' | b'Y')) => self.descriptions += 1,
                (b'w', _) => self.messages.push((lsn, content[25..].to_vec())),
                _ => {}
            }
            if content[0] == b'k' || content[25] == b'C' {
                self.position = self.position.max(lsn);
            }
        }
        Ok(())
    }

    async fn read_to(&mut self, end: Lsn) -> Result<(), Fault> {
        while self.position < end {
            self.next().await?;
        }
        Ok(())
    }

    /// Reads what arrives until the reader streams again.
    async fn read_backlog(&mut self) -> Result<(), Fault> {
        let deadline = Instant::now() + TIMEOUT;
        while !self.has(|event| matches!(event, CatchUpEvent::Ended(..))) {
            assert!(Instant::now() < deadline, "{:?}", self.events);
            timeout(Duration::from_millis(50), self.next()).await.unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    fn has(&self, is_wanted: impl Fn(&CatchUpEvent) -> bool) -> bool {
        self.events.lock().expect("events").iter().any(is_wanted)
    }
}

/// Creates [`SLOT`], and returns its position. The slot `reference` has the same changes.
async fn prepare(server: &Postgres) -> Lsn {
    let objects = "CREATE TYPE mood AS ENUM ('ok'); CREATE TABLE unpublished (v text);
        CREATE TABLE t (id serial PRIMARY KEY, v text, at timestamptz DEFAULT now(), m mood);
        ALTER TABLE t ALTER v SET STORAGE EXTERNAL; CREATE PUBLICATION \"p'1\" FOR TABLE t";
    sql(server, objects).await;
    let source = source(server, 1);
    slot::create(&source, "reference", false, TIMEOUT, |_| false).await.expect("slot");
    let failover = source.connect().await.expect("connection").version_num() >= 170_000;
    slot::create(&source, SLOT, failover, TIMEOUT, |_| false).await.expect("slot")
}

async fn lsn(server: &Postgres, expression: &str) -> Lsn {
    text(server, &format!("SELECT ({expression})::text")).await.parse().expect("an LSN")
}

async fn wal_end(server: &Postgres) -> Lsn {
    sql(server, "INSERT INTO t DEFAULT VALUES").await;
    lsn(server, "pg_current_wal_insert_lsn()").await.min(lsn(server, "pg_current_wal_lsn()").await)
}

async fn confirmed(server: &Postgres) -> Lsn {
    let query =
        format!("SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = '{SLOT}'");
    lsn(server, &query).await
}

async fn copies(server: &Postgres) -> String {
    text(server, "SELECT count(*)::text FROM pg_replication_slots WHERE temporary").await
}

/// Reads both slots to the end of the WAL, and compares their messages.
async fn assert_equals_stream(server: &Postgres, start: Lsn, reader: &mut Reader) -> Reader {
    let end = wal_end(server).await;
    let mut streamed =
        Reader::open(source(server, 1), "reference", start, CatchUpLimits::SMALL).await;
    streamed.read_to(end).await.expect("the stream");
    reader.read_to(end).await.expect("the backlog");
    assert!(streamed.events.lock().expect("events").is_empty());
    let counts = (reader.messages.len(), streamed.messages.len());
    assert!(reader.messages == streamed.messages, "{counts:?} messages; {:?}", reader.events);
    streamed
}

/// Writes overlapping transactions, savepoints, TOASTed values, DDL, messages and unpublished rows.
fn write_variety(server: &Postgres) -> Result<(), Box<dyn Error>> {
    let (mut long, mut short) = (server.connect()?, server.connect()?);
    for round in 0..12 {
        long.batch_execute(
            "BEGIN; INSERT INTO t (v) SELECT repeat('l', 500) FROM generate_series(1, 200);
             SAVEPOINT s; INSERT INTO t (v) VALUES ('rolled back'); ROLLBACK TO s",
        )?;
        short.batch_execute(BACKLOG)?;
        short
            .batch_execute(
                "INSERT INTO t (v, m) VALUES (repeat('toast', 2000), 'ok');
                 UPDATE t SET at = now() WHERE m = 'ok'; DELETE FROM t WHERE id % 97 = 0;
                 SELECT pg_logical_emit_message(flag, 'test', 'x') FROM unnest('{t,f}'::bool[]) flag;
                 INSERT INTO unpublished SELECT 'u' FROM generate_series(1, 300)",
            )
            ?;
        long.batch_execute(if round % 5 == 4 { "ROLLBACK" } else { "COMMIT" })?;
        short.batch_execute(&format!("ALTER TABLE t ADD c{round} int DEFAULT 7"))?;
        short.batch_execute("CHECKPOINT")?;
    }
    Ok(short.batch_execute("TRUNCATE t")?)
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_equal_the_stream_and_confirm_only_what_is_durable() {
    for version in ["13.22.0", "18.0.0"] {
        let settings = [
            ("logical_decoding_work_mem", "64kB"),
            ("DateStyle", "German"),
            ("TimeZone", "Asia/Tokyo"),
        ];
        let server = server(version, &settings);
        let start = prepare(&server).await;
        tokio::task::block_in_place(|| write_variety(&server)).expect("the workload");
        let mut reader = Reader::open(source(&server, 1), SLOT, start, CatchUpLimits::SMALL).await;
        while reader.messages.is_empty() {
            reader.next().await.expect("the stream");
        }
        reader.feedback.set_source_end(wal_end(&server).await);
        while !reader.feedback.reads_by_sql() {
            reader.next().await.expect("the first range");
        }
        let durable = reader.position;
        reader.feedback.report(durable);
        reader.read_backlog().await.expect("the backlog");
        assert!(reader.position > durable);
        assert_eq!(confirmed(&server).await, durable, "{version}");
        assert!(until(TIMEOUT, async || copies(&server).await == "0").await);
        let streamed = assert_equals_stream(&server, start, &mut reader).await;
        assert!(reader.descriptions > streamed.descriptions + 2, "there were several ranges");
    }
}

/// The server decodes such a commit although it starts at the limit of the range.
#[tokio::test(flavor = "multi_thread")]
async fn commit_that_starts_a_page_at_the_end_of_a_range_is_read_once() {
    let server = server(POSTGRES_VERSION, &[]);
    let start = prepare(&server).await;
    let fill_page = "DO $$ DECLARE used int; BEGIN
        INSERT INTO t (v) SELECT repeat('x', 200) FROM generate_series(1, 50);
        INSERT INTO t (v) VALUES ('last');
        LOOP
          used := (pg_current_wal_insert_lsn() - '0/0') % 8192;
          EXIT WHEN used = 24;
          PERFORM pg_logical_emit_message(true, 'p', repeat('m', floor(random() * 40)::int));
        END LOOP; END $$";
    sql(&server, fill_page).await;
    let first_commit = "SELECT '0/0'::pg_lsn + ('x' || encode(substr(data, 2, 8), 'hex'))::bit(64)::int8 \
        FROM pg_logical_slot_peek_binary_changes('reference', NULL, 1, 'proto_version', '1', \
        'publication_names', '\"p''1\"') LIMIT 1";
    let commit = lsn(&server, first_commit).await;
    assert_eq!(commit.0 % 8192, 24);
    let range = commit.0 - start.0;
    sql(&server, &format!("SELECT pg_logical_emit_message(true, 'p', repeat('m', {range}))")).await;
    let mut reader =
        Reader::behind(&server, start, CatchUpLimits { range, ..CatchUpLimits::SMALL }).await;
    reader.read_backlog().await.expect("the backlog");
    assert_equals_stream(&server, start, &mut reader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn position_advances_through_wal_without_published_changes() {
    let server = server(POSTGRES_VERSION, &[]);
    let start = prepare(&server).await;
    sql(&server, "INSERT INTO unpublished SELECT 'u' FROM generate_series(1, 5000)").await;
    let mut reader = Reader::behind(&server, start, CatchUpLimits::SMALL).await;
    reader.next().await.expect("the first range");
    assert!(reader.feedback.reads_by_sql() && reader.messages.is_empty());
    assert!(reader.position.0 >= start.0 + CatchUpLimits::SMALL.range);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_read_before_the_synchronized_standbys_have_it() {
    let server = server(POSTGRES_VERSION, &[]);
    let start = prepare(&server).await;
    sql(&server, "SELECT pg_create_physical_replication_slot('standby', true)").await;
    sql(&server, BACKLOG).await;
    sql(&server, "INSERT INTO t (v) VALUES ('partly replicated')").await;
    let last_commit = "SELECT max(lsn) FROM pg_logical_slot_peek_binary_changes('reference', NULL, NULL, \
        'proto_version', '1', 'publication_names', '\"p''1\"')";
    // The standby has only the beginning of that commit record.
    let received = Lsn(lsn(&server, last_commit).await.0 - 8);
    sql(&server, &format!("SELECT pg_replication_slot_advance('standby', '{received}')")).await;
    sql(&server, BACKLOG).await;
    tokio::task::block_in_place(|| server.wait_for_standby()).expect("the setting");
    let has_setting = "SELECT current_setting('synchronized_standby_slots')";
    assert!(until(TIMEOUT, async || text(&server, has_setting).await == "standby").await);
    let mut reader = Reader::behind(&server, start, CatchUpLimits::SMALL).await;
    reader.read_backlog().await.expect("the backlog");
    assert!(!reader.messages.is_empty() && reader.position < received, "{}", reader.position);
    sql(&server, "ALTER SYSTEM RESET synchronized_standby_slots").await;
    sql(&server, "SELECT pg_reload_conf()").await;
    assert_equals_stream(&server, start, &mut reader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backlog_is_streamed_if_an_extension_waits_for_standbys() {
    let server = server(POSTGRES_VERSION, &[("pg_failover_slots.standby_slot_names", "standby")]);
    let start = prepare(&server).await;
    sql(&server, BACKLOG).await;
    let mut reader = Reader::behind(&server, start, CatchUpLimits::SMALL).await;
    assert_equals_stream(&server, start, &mut reader).await;
    assert!(matches!(reader.events.lock().expect("events")[0], CatchUpEvent::Declined(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn last_free_slot_is_left_to_others() {
    let server = server(POSTGRES_VERSION, &[("max_replication_slots", "3")]);
    let start = prepare(&server).await;
    sql(&server, BACKLOG).await;
    let mut reader = Reader::behind(&server, start, CatchUpLimits::SMALL).await;
    assert_equals_stream(&server, start, &mut reader).await;
    assert_eq!(
        reader.events.lock().expect("events")[0],
        CatchUpEvent::Declined(StreamReason::NoSpareSlot)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn slot_stays_active_under_patroni() {
    let server = server("15.14.0", &[]);
    let start = prepare(&server).await;
    sql(&server, BACKLOG).await;
    let patroni = SourceConnector::new(&spec(&server), "Patroni heartbeat").expect("source");
    let _session = patroni.connect().await.expect("connection");
    let mut reader = Reader::behind(&server, start, CatchUpLimits::SMALL).await;
    assert_equals_stream(&server, start, &mut reader).await;
    assert_eq!(
        reader.events.lock().expect("events")[0],
        CatchUpEvent::Declined(StreamReason::Patroni)
    );
}

/// Returns a reader that has queued its backlog, and waits for it to be taken.
async fn stalled(server: &Postgres, limits: CatchUpLimits) -> Reader {
    sql(server, BACKLOG).await;
    let mut reader = Reader::behind(server, confirmed(server).await, limits).await;
    reader.next().await.expect("the first range");
    let is_idle = "SELECT count(*)::text FROM pg_replication_slots JOIN pg_stat_activity ON pid = active_pid \
        WHERE temporary AND state = 'idle' AND state_change < now() - interval '0.3 s'";
    assert!(until(TIMEOUT, async || text(server, is_idle).await == "1").await);
    reader
}

#[tokio::test(flavor = "multi_thread")]
async fn session_of_the_copy_holds_the_slot_until_a_later_owner_or_a_shutdown_ends_it() {
    let mut server = server(POSTGRES_VERSION, &[]);
    prepare(&server).await;
    let mut reader = stalled(&server, CatchUpLimits::SMALL).await;
    let connection = source(&server, 3).connect().await.expect("connection");
    let held = slot::fetch(&connection, SLOT).await.expect("query").expect("the slot");
    assert_eq!(held.active_application, Some(owner(2).application_name()));
    let earlier = slot::free(&connection, SLOT, &owner(1)).await.expect_err("fenced");
    assert_eq!(earlier.kind, FaultKind::Fenced);
    slot::free(&connection, SLOT, &owner(3)).await.expect("acquired");
    assert_eq!(copies(&server).await, "0");
    reader.read_backlog().await.expect_err("it must not stream again by itself");
    assert!(reader.has(|event| matches!(event, CatchUpEvent::Failed(_))));

    let _reader = stalled(&server, CatchUpLimits::SMALL).await;
    server.shut_down().expect("a shutdown");
    tokio::task::block_in_place(|| server.resume()).expect("a start");
    assert_eq!(copies(&server).await, "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn slot_that_was_moved_meanwhile_is_not_streamed_from() {
    let server = server(POSTGRES_VERSION, &[]);
    prepare(&server).await;
    let mut reader = stalled(&server, CatchUpLimits::SMALL).await;
    let end = wal_end(&server).await;
    sql(&server, &format!("SELECT pg_replication_slot_advance('{SLOT}', '{end}')")).await;
    let fault = reader.read_backlog().await.expect_err("a change would be skipped");
    assert!(fault.message.contains("ahead of the task"), "{fault}");
}

#[test]
fn server_ends_the_session_of_a_frozen_reader() {
    let observer = tokio::runtime::Runtime::new().unwrap();
    let server = observer.block_on(async { server(POSTGRES_VERSION, &[]) });
    observer.block_on(prepare(&server));
    let frozen = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let limits = CatchUpLimits { step_timeout: Duration::from_secs(10), ..CatchUpLimits::SMALL };
    let _reader = frozen.block_on(stalled(&server, limits));
    assert!(observer.block_on(until(TIMEOUT, async || copies(&server).await == "0")));
}
