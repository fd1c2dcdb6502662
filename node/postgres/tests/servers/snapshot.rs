//! Reads tables in chunks from real servers, and compares the rows with a plain `SELECT`.

mod methods;

use std::time::Duration;

use tidewire_cdc::decode::{ChangeDecoder, DecoderOptions};
use tidewire_cdc::snapshot::{Chunk, ChunkKind, ChunkLimits};
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::values::change::ColumnValue;
use tidewire_postgres::SourceConnector;
use tidewire_postgres::snapshot::{TableReader, end_predecessor_reads, open_writers, visibility};
use tidewire_shared::documents::spec::{ObjectRule, PostgresSource};
use tidewire_shared::{Fault, FaultKind, Lsn, RowKey, SecretRef, TableOid};
use tidewire_testbed::servers::postgres::{Postgres, imitation, major};
use tokio::task::block_in_place;

use crate::support::{VERSIONS, owner, server, source, spec, sql, table, text};

const SMALL: ChunkLimits = ChunkLimits { rows: 7, bytes: 1 << 20 };

/// A reader of the table `t`.
struct Scanner {
    reader: TableReader,
    oid: TableOid,
}

impl Scanner {
    /// Runs `setup` in an empty schema.
    async fn new(server: &Postgres, setup: &str) -> Self {
        Self::with(server, &source(server, 1), setup).await
    }

    async fn with(server: &Postgres, source: &SourceConnector, setup: &str) -> Self {
        let reset = "DROP PUBLICATION IF EXISTS p; DROP SCHEMA public CASCADE; \
             CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO public";
        sql(server, &format!("{reset}; {setup}")).await;
        let oid = text(server, "SELECT 't'::regclass::oid::text")
            .await
            .parse()
            .map(TableOid)
            .expect("OID");
        let mut reader = TableReader::open(source, &["p"]).await.expect("connection");
        reader.start(oid, None);
        Self { reader, oid }
    }

    async fn next(&mut self) -> Result<Chunk, Fault> {
        Ok(self.reader.next(SMALL).await?.expect("the table exists"))
    }

    /// Each row's values, separated by spaces.
    fn rows(&self, chunk: &Chunk) -> Vec<String> {
        let rule = ObjectRule { tables: vec![table("t")], topic: "t".into(), ..Default::default() };
        let options = DecoderOptions::new(TaskTables::new(&[rule]).expect("rules"), Lsn::ZERO);
        let mut decoder = ChangeDecoder::new(DecoderOptions {
            charset: self.reader.charset().cloned(),
            ..options
        });
        let mut batch = ChangeBatch::new();
        decoder.decode_chunk(chunk, &mut batch).expect("decodes");
        let value = |value| match value {
            ColumnValue::Text(text) => String::from_utf8_lossy(text).into_owned(),
            other => format!("{other:?}"),
        };
        let row = |it| batch.new_image(it).values().map(value).collect::<Vec<_>>().join(" ");
        batch.changes().iter().map(row).collect()
    }

    /// Reads the rest of the table. Returns its rows in ascending order.
    async fn rest(&mut self) -> Vec<String> {
        let mut rows = Vec::new();
        while !self.reader.is_scanned() {
            let chunks = self.reader.read(&[], SMALL).await.expect("chunks");
            assert!(!chunks.is_empty() && chunks.iter().all(|chunk| chunk.len() <= SMALL.rows));
            rows.extend(chunks.iter().flat_map(|chunk| self.rows(chunk)));
        }
        rows.sort();
        rows
    }

    /// Reads the bounds and the first rows.
    async fn begin(&mut self) -> Chunk {
        assert_eq!(self.next().await.expect("bounds").kind, ChunkKind::Bounds);
        self.next().await.expect("rows")
    }
}

fn numbers(range: std::ops::RangeInclusive<u32>) -> Vec<String> {
    let mut numbers: Vec<_> = range.map(|number| number.to_string()).collect();
    numbers.sort();
    numbers
}

const FORTY: &str =
    "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 40)";

/// A session for statements that leave a transaction open.
fn session(server: &Postgres, statements: &str) -> Session {
    let mut session = Session(Some(block_in_place(|| server.connect()).expect("connection")));
    session.run(statements);
    session
}

struct Session(Option<postgres::Client>);

impl Session {
    fn run(&mut self, statements: &str) {
        block_in_place(|| self.0.as_mut().expect("open").batch_execute(statements)).expect("SQL");
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        block_in_place(|| drop(self.0.take()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_are_correct_on_every_version() {
    for version in VERSIONS {
        let server = server(version, &[("max_prepared_transactions", "2")]);
        every_kind_of_table_is_read_exactly_once(&server).await;
        scan_ends_although_inserts_outrun_it(&server).await;
        new_order_or_file_starts_the_scan_over(&server).await;
        rewrite_does_not_hide_rows(&server).await;
        reread_skips_the_unread_range(&server).await;
        wide_rows_end_a_chunk_early(&server).await;
        open_and_prepared_writers_are_found(&server).await;
        fence_covers_asynchronous_commits(&server).await;
        unreadable_table_names_the_cause(&server).await;
        earlier_owner_loses_its_lock(&server).await;
        methods::check(&server).await;
        if major(version) >= 15 {
            only_published_rows_and_columns_are_read(&server).await;
        }
    }
}

async fn every_kind_of_table_is_read_exactly_once(server: &Postgres) {
    let label = "CASE WHEN g % 2 = 0 THEN 'a' ELSE 'B' END || g";
    let partitions = "PARTITION BY HASH (a); \
         CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 0); \
         CREATE TABLE t1 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 1)";
    for (definition, a, b) in [
        ("CREATE TABLE t (a uuid PRIMARY KEY, b bool)", "md5(g::text)::uuid", "g % 2 = 0"),
        ("CREATE TABLE t (a text PRIMARY KEY, b inet)", r"g || E'''\\é;'", "'10.0.0.1'"),
        ("CREATE EXTENSION citext; CREATE TABLE t (a citext PRIMARY KEY, b char(3))", label, "'x'"),
        (
            "CREATE EXTENSION citext; CREATE TABLE t (a int, b citext, PRIMARY KEY (a, b))",
            "g % 3",
            label,
        ),
        (
            "CREATE TABLE t (a int NOT NULL, b varchar(9) NOT NULL); \
             CREATE UNIQUE INDEX ON t (a DESC NULLS LAST, b COLLATE \"C\" text_pattern_ops)",
            "g % 3",
            label,
        ),
        (
            "CREATE TYPE e AS ENUM ('z', 'a'); CREATE DOMAIN d AS e; CREATE TYPE pair AS (x int, y text); \
             CREATE TABLE t (a d, b pair, PRIMARY KEY (a, b))",
            "(ARRAY['z', 'a'])[g % 2 + 1]::e",
            "ROW(g, 'a b')::pair",
        ),
        ("CREATE TABLE t (a int[], b char(4), PRIMARY KEY (b, a))", "ARRAY[g]", "g % 4"),
        (&format!("CREATE TABLE t (a int PRIMARY KEY, b text) {partitions}"), "g", "'x'"),
        (&format!("CREATE TABLE t (a int, b text) {partitions}"), "g / 2", "repeat('x', 900)"),
        ("CREATE TABLE t (a int, b text)", "g / 2", "repeat('x', 900)"),
        (
            "CREATE TABLE t (a int PRIMARY KEY, b text); CREATE TABLE child () INHERITS (t); \
             INSERT INTO child VALUES (0, 'inherited')",
            "g",
            "'x'",
        ),
    ] {
        let fill = format!("INSERT INTO t SELECT {a}, {b} FROM generate_series(1, 40) g");
        let mut scanner = Scanner::new(server, &format!("{definition}; {fill}")).await;
        let all =
            "SELECT string_agg(format('%s %s', a, b), E'\\n') FROM t WHERE b::text <> 'inherited'";
        let mut expected: Vec<_> = text(server, all).await.lines().map(str::to_owned).collect();
        expected.sort();
        assert_eq!((expected.len(), scanner.rest().await), (40, expected.clone()), "{definition}");
        methods::assert_all_read(&mut scanner, &expected).await;
    }
    for empty in
        ["CREATE TABLE t (a int PRIMARY KEY)", "CREATE TABLE t (a int) PARTITION BY LIST (a)"]
    {
        assert_eq!(Scanner::new(server, empty).await.rest().await, [""; 0]);
    }
}

async fn scan_ends_although_inserts_outrun_it(server: &Postgres) {
    let mut scanner = Scanner::new(server, FORTY).await;
    scanner.begin().await;
    sql(server, "INSERT INTO t SELECT generate_series(41, 100)").await;
    assert_eq!(scanner.rest().await, numbers(8..=40));
}

async fn new_order_or_file_starts_the_scan_over(server: &Postgres) {
    let keyless = FORTY.replace(" PRIMARY KEY", "");
    for (setup, change, first) in [
        (FORTY, "ALTER TABLE t ALTER id TYPE text", 1),
        (&keyless, "VACUUM FULL t", 1),
        (FORTY, "VACUUM FULL t", 1),
        (FORTY, "ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME TO t", 8),
    ] {
        let mut scanner = Scanner::new(server, setup).await;
        scanner.begin().await;
        sql(server, change).await;
        assert_eq!(scanner.rest().await, numbers(first..=40), "{change}");
    }
    let mut scanner = Scanner::new(server, FORTY).await;
    scanner.begin().await;
    sql(server, "ALTER TABLE t ADD n int DEFAULT 5").await;
    let chunk = scanner.next().await.expect("chunk");
    assert_eq!(scanner.rows(&chunk)[0], "8 5");
    sql(server, "DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, n int)").await;
    assert!(scanner.reader.next(SMALL).await.expect("no error").is_none());
}

/// The read waits behind a rewrite. A snapshot from before its commit would see an empty table.
async fn rewrite_does_not_hide_rows(server: &Postgres) {
    let mut scanner = Scanner::new(server, &format!("{FORTY}; ALTER TABLE t ADD n int")).await;
    scanner.begin().await;
    let mut rewrite = session(server, "BEGIN; ALTER TABLE t ALTER n TYPE bigint");
    let read = tokio::spawn(async move { scanner.rest().await });
    // The server does the waiting, because the reader gives up on the lock after 2 s.
    rewrite.run(
        "DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted) LOOP \
         PERFORM pg_sleep(0.01); END LOOP; END $$; COMMIT",
    );
    assert_eq!(read.await.expect("rows").len(), 40);
}

async fn reread_skips_the_unread_range(server: &Postgres) {
    let mut scanner = Scanner::new(server, FORTY).await;
    scanner.begin().await;
    sql(server, "INSERT INTO t VALUES (50)").await;
    let keys = ["7", "8", "40", "50", "60"].map(|id| RowKey(vec![id.into()]));
    let chunk = scanner.reader.read(&keys, SMALL).await.expect("chunk").remove(0);
    assert_eq!(chunk.kind, ChunkKind::Reread(keys.to_vec()));
    assert_eq!(scanner.rows(&chunk), ["7", "50"]);
    assert_eq!(scanner.rest().await, numbers(8..=40));
}

async fn wide_rows_end_a_chunk_early(server: &Postgres) {
    let setup = "CREATE TABLE t (id int PRIMARY KEY, doc text); \
         INSERT INTO t SELECT g, repeat('x', 900000) FROM generate_series(1, 9) g";
    let mut scanner = Scanner::new(server, setup).await;
    assert_eq!(scanner.begin().await.len(), 3, "twice the byte limit");
    assert_eq!(scanner.rest().await.len(), 6);
}

async fn open_and_prepared_writers_are_found(server: &Postgres) {
    let setup = "CREATE TABLE t (id int) PARTITION BY LIST (id); \
         CREATE TABLE t1 PARTITION OF t DEFAULT; CREATE TABLE other (id int)";
    let scanner = Scanner::new(server, setup).await;
    let connection = scanner.reader.sql();
    let _unrelated = session(server, "BEGIN; SELECT FROM t; INSERT INTO other VALUES (1)");
    let mut prepared = session(server, "BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'p'");
    // The newest transaction is not in a snapshot's list of running ones.
    let mut open = session(server, "BEGIN; INSERT INTO t1 VALUES (2)");
    let writers = open_writers(connection, &[scanner.oid]).await.expect("writers");
    let holders: Vec<_> = writers.iter().map(|it| it.holder.split(' ').next()).collect();
    assert_eq!(holders, [Some("a"), Some("backend")], "{writers:?}");
    let before = visibility(connection).await.expect("snapshot");
    prepared.run("COMMIT PREPARED 'p'");
    open.run("COMMIT");
    let after = visibility(connection).await.expect("snapshot");
    assert!(writers.iter().all(|it| !before.sees(it.xid) && after.sees(it.xid)));
}

#[tokio::test(flavor = "multi_thread")]
async fn open_transactions_are_not_taken_for_ended_if_snapshots_do_not_list_them() {
    let printing = |text: &str| {
        format!(
            "ALTER FUNCTION txid_current_snapshot RENAME TO listed_snapshot;
             CREATE FUNCTION pg_catalog.txid_current_snapshot() RETURNS text LANGUAGE sql AS $$ SELECT '{text}' $$"
        )
    };
    let with_setting = imitation::settings(&[("polar_csn_enable", "on")]);
    for (version, setup) in [
        (VERSIONS[0], imitation::POLARDB_SNAPSHOTS.to_owned()),
        ("18.0.0", printing("3:999999:")),
        ("18.0.0", format!("{}; {with_setting}", printing("999999:999999:"))),
    ] {
        let server = server(version, &[("max_prepared_transactions", "2")]);
        sql(&server, &setup).await;
        open_and_prepared_writers_are_found(&server).await;

        let mut scanner = Scanner::new(&server, FORTY).await;
        let mut open = session(&server, "BEGIN; DELETE FROM t WHERE id = 1");
        sql(&server, "DELETE FROM t WHERE id = 2").await;
        let writers = open_writers(scanner.reader.sql(), &[scanner.oid]).await.expect("writers");
        assert!(writers[0].is_missed_by(&scanner.next().await.expect("chunk")), "{setup}");

        open.run("ROLLBACK");
        assert!(!writers[0].is_missed_by(&scanner.next().await.expect("chunk")), "{setup}");
    }
}

async fn fence_covers_asynchronous_commits(server: &Postgres) {
    let mut scanner = Scanner::new(server, FORTY).await;
    scanner.begin().await;
    let update = "SET synchronous_commit = off; DELETE FROM t WHERE id = 8; \
         CREATE TABLE mark AS SELECT pg_current_wal_insert_lsn() AS before_commit";
    sql(server, update).await;
    let chunk = scanner.next().await.expect("chunk");
    let before_commit: Lsn =
        text(server, "SELECT before_commit::text FROM mark").await.parse().expect("LSN");
    assert_eq!(scanner.rows(&chunk)[0], "9");
    assert!(chunk.fence > before_commit);
}

async fn unreadable_table_names_the_cause(server: &Postgres) {
    sql(server, "CREATE ROLE reader LOGIN PASSWORD 'secret'").await;
    let password = Some(SecretRef::Value("secret".into()));
    let role = PostgresSource { user: "reader".into(), password, ..spec(server) };
    let mut scanner =
        Scanner::with(server, &SourceConnector::new(&role, "test").expect("source"), FORTY).await;
    let fault = scanner.next().await.expect_err("no privilege");
    let commands = |fault: Fault| fault.remedy.steps()[0].choices[0].commands.clone();
    assert_eq!(fault.kind, FaultKind::SourceDenied);
    assert_eq!(commands(fault), [r#"GRANT SELECT ON "public"."t" TO "reader";"#]);
    let policy = "GRANT SELECT ON t TO reader; ALTER TABLE t ENABLE ROW LEVEL SECURITY; \
         CREATE POLICY half ON t USING (id <= 20)";
    sql(server, policy).await;
    assert_eq!(
        commands(scanner.next().await.expect_err("hidden rows")),
        [r#"ALTER ROLE "reader" BYPASSRLS;"#]
    );
    sql(server, "ALTER ROLE reader BYPASSRLS").await;
    let mut lock = session(server, "SET application_name = migration; BEGIN; LOCK TABLE t");
    let fault = scanner.next().await.expect_err("locked");
    assert!(
        fault.message.contains("AccessExclusiveLock") && fault.message.contains("(migration)"),
        "{fault}"
    );
    lock.run("COMMIT");
    assert_eq!(scanner.rest().await, numbers(1..=40));
}

async fn earlier_owner_loses_its_lock(server: &Postgres) {
    let scanner = Scanner::with(server, &source(server, 2), FORTY).await;
    let _readers = [0, 1, 2].map(|epoch| {
        let name = owner(epoch).application_name();
        session(server, &format!("SET application_name = '{name}'; BEGIN; SELECT FROM t"))
    });
    end_predecessor_reads(scanner.reader.sql(), &owner(2)).await.expect("terminates");
    let epochs = "SELECT string_agg(right(application_name, 1), ' ' ORDER BY application_name) \
         FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE relation = 't'::regclass";
    while text(server, epochs).await == "0 1 2" {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(text(server, epochs).await, "0 2");
}

async fn only_published_rows_and_columns_are_read(server: &Postgres) {
    let table = "CREATE TABLE t (id int PRIMARY KEY, secret text, twice int GENERATED ALWAYS AS (id * 2) STORED); \
         INSERT INTO t SELECT g, 'x' FROM generate_series(1, 40) g; CREATE PUBLICATION p FOR TABLE t";
    let mut scanner = Scanner::new(server, &format!("{table} (id) WHERE (id > 30)")).await;
    let first = scanner.begin().await;
    assert_eq!((first.len(), first.rows.examined()), (0, SMALL.rows));
    assert_eq!(scanner.rest().await, numbers(31..=40));
    methods::assert_all_read(&mut scanner, &numbers(31..=40)).await;
    assert_eq!(Scanner::new(server, table).await.rest().await[0], "1 x");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_in_other_encodings_work_as_cursors() {
    let server = server(VERSIONS[1], &[]);
    // 81 is not valid UTF-8, and has no Unicode equivalent in WIN1252.
    for (encoding, byte) in [("LATIN1", "e9"), ("WIN1252", "81"), ("SQL_ASCII", "81")] {
        let database = encoding.to_lowercase();
        let create = format!(
            "CREATE DATABASE {database} ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0"
        );
        sql(&server, &create).await;
        let oid = block_in_place(|| {
            let mut client = server.address().connect_to(&database).expect("connection");
            let fill = format!(
                "CREATE TABLE t (id text PRIMARY KEY); INSERT INTO t \
                 SELECT convert_from('\\x{byte}', '{encoding}') || g FROM generate_series(1, 40) g"
            );
            client.batch_execute(&fill).expect("rows");
            TableOid(client.query_one("SELECT 't'::regclass::oid", &[]).expect("OID").get(0))
        });
        let source = SourceConnector::new(&PostgresSource { database, ..spec(&server) }, "test");
        let mut reader = TableReader::open(&source.expect("source"), &[]).await.expect("reader");
        reader.start(oid, None);
        let mut rows = Scanner { reader, oid }.rest().await;
        rows.dedup();
        assert_eq!(rows.len(), 40, "{encoding}");
    }
}
