//! Parallel ranges, page order, and small tables that share a transaction.

use tidewire_cdc::snapshot::PageOrder;
use tidewire_postgres::snapshot::ScanOrder;
use tidewire_shared::TableScan;

use super::*;

const FORCED: PageOrder = PageOrder { allows_toast: true, is_forced: true };

/// Reads the table again in each way.
pub(super) async fn assert_all_read(scanner: &mut Scanner, expected: &[String]) {
    scanner.reader.set_parallelism(3);
    scanner.reader.start(scanner.oid, None);
    assert_eq!(scanner.rest().await, expected, "parallel");

    scanner.reader.allow_page_order(FORCED);
    scanner.reader.start(scanner.oid, None);
    let is_partitioned = scanner.next().await.expect("bounds").shape.facts.kind.has_partitions();
    assert_eq!(scanner.rest().await, expected, "page order");

    if !is_partitioned {
        let limits = ChunkLimits::default();
        let mut tables = scanner.reader.find_small(&[scanner.oid], limits).await.expect("tables");
        let chunks = scanner.reader.read_small(&mut tables, limits).await.expect("chunks");
        let mut rows = scanner.rows(&chunks[0]);
        rows.sort();
        assert_eq!(rows, expected, "whole");
    }
}

pub(super) async fn check(server: &Postgres) {
    range_that_has_grown_is_read_to_its_end(server).await;
    refused_connections_leave_one_reader(server).await;
    page_order_is_chosen_where_it_is_cheaper_and_correct(server).await;
    only_plain_small_tables_share_a_transaction(server).await;
}

async fn range_that_has_grown_is_read_to_its_end(server: &Postgres) {
    let setup =
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t SELECT generate_series(10, 600, 10)";
    let mut scanner = Scanner::new(server, setup).await;
    scanner.reader.set_parallelism(3);
    scanner.begin().await;
    let chunks = scanner.reader.read(&[], SMALL).await.expect("chunks");
    assert_eq!(chunks.iter().map(Chunk::len).collect::<Vec<_>>(), [4; 3]);
    sql(server, "INSERT INTO t SELECT generate_series(1, 600) ON CONFLICT DO NOTHING").await;
    assert_eq!(scanner.rest().await, numbers(191..=600));
}

async fn refused_connections_leave_one_reader(server: &Postgres) {
    sql(server, "CREATE ROLE limited LOGIN PASSWORD 'secret' CONNECTION LIMIT 2").await;
    let password = Some(SecretRef::Value("secret".into()));
    let role = PostgresSource { user: "limited".into(), password, ..spec(server) };
    let source = SourceConnector::new(&role, "test").expect("source");
    let mut scanner =
        Scanner::with(server, &source, &format!("{FORTY}; GRANT SELECT ON t TO limited")).await;
    scanner.begin().await;
    scanner.reader.set_parallelism(3);
    assert_eq!(scanner.rest().await, numbers(8..=40));
    assert!(scanner.reader.take_refusal().is_some());
}

async fn page_order_is_chosen_where_it_is_cheaper_and_correct(server: &Postgres) {
    let uses_pages = async |scanner: &mut Scanner, allows_toast, resume: Option<&TableScan>| {
        scanner.reader.configure(ScanOrder::Key, None);
        scanner.reader.allow_page_order(PageOrder { allows_toast, is_forced: false });
        scanner.reader.start(scanner.oid, resume);
        scanner.next().await.expect("bounds").range.key.is_empty()
    };
    // Each page has about 8 rows, so 20,000 take more than 16 MiB.
    let table = |id: &str, rows: u32| {
        format!(
            "CREATE TABLE t WITH (fillfactor = 10) AS SELECT {id} AS id, repeat('x', 64) AS doc \
             FROM generate_series(1, {rows}) g; ALTER TABLE t ADD PRIMARY KEY (id), ALTER doc SET STORAGE EXTERNAL"
        )
    };
    let uuid = "md5(g::text)::uuid";
    for (id, rows, expected) in [
        ("g", 20_000, false),
        ("-g", 20_000, false),
        (uuid, 2_000, false),
        ("g::text", 20_000, true),
    ] {
        let mut scanner = Scanner::new(server, &table(id, rows)).await;
        assert_eq!(uses_pages(&mut scanner, false, None).await, expected, "{id}");
    }

    let mut scanner = Scanner::new(server, &table(uuid, 20_000)).await;
    let by_key = TableScan { range: scanner.begin().await.range, ..TableScan::default() };
    assert!(!uses_pages(&mut scanner, false, Some(&by_key)).await);
    assert!(uses_pages(&mut scanner, false, None).await);
    let by_pages =
        TableScan { range: scanner.next().await.expect("rows").range, ..TableScan::default() };
    sql(server, "INSERT INTO t VALUES (md5('')::uuid, repeat('x', 9000))").await;
    assert!(uses_pages(&mut scanner, true, Some(&by_pages)).await);
    assert!(!uses_pages(&mut scanner, false, Some(&by_pages)).await);
}

async fn only_plain_small_tables_share_a_transaction(server: &Postgres) {
    let setup = format!(
        "{FORTY}; CREATE TABLE empty (); CREATE TABLE locked (); CREATE TABLE growing (id int); \
         CREATE TABLE large AS SELECT generate_series(1, 20000); CREATE TABLE parent (id int) PARTITION BY LIST (id)"
    );
    let Scanner { mut reader, .. } = Scanner::new(server, &setup).await;
    let all = "SELECT string_agg(oid::text, ' ' ORDER BY oid) FROM pg_class \
         WHERE relnamespace = 'public'::regnamespace AND relkind <> 'i'";
    let oids: Vec<_> =
        text(server, all).await.split(' ').map(|it| TableOid(it.parse().expect("OID"))).collect();
    let _lock = session(server, "BEGIN; LOCK TABLE locked");

    let limits = ChunkLimits::default();
    for (meanwhile, expected) in [
        ("SELECT", &["t", "empty", "growing"][..]),
        ("INSERT INTO growing SELECT generate_series(1, 20000)", &["t", "empty"]),
        ("ALTER TABLE t ADD n int", &[]),
        ("BEGIN; LOCK TABLE empty", &[]),
    ] {
        let mut tables = reader.find_small(&oids, limits).await.expect("tables");
        let _session = session(server, meanwhile);
        let chunks = reader.read_small(&mut tables, limits).await.expect("chunks");
        assert_eq!(
            chunks.iter().map(|it| &*it.shape.facts.name.table).collect::<Vec<_>>(),
            expected
        );
        assert!(tables.is_empty() && chunks.iter().all(|it| it.read_at_us == chunks[0].read_at_us));
    }
}
