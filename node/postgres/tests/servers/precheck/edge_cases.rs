//! Precheck edge cases: old versions, clock skew, standbys, and unusual slots and tables.

use tidewire_postgres::{SourceConnector, slot};
use tidewire_shared::Lsn;
use tidewire_shared::documents::spec::{
    Flavor, Managed, Operations, PostgresTask, SlotFailover, StartAt, TableName,
};
use tidewire_shared::status::precheck::{CheckItem, CheckResult};
use tidewire_testbed::servers::free_port;
use tidewire_testbed::servers::postgres::{Postgres, PostgresAddress};

use super::{ROLE, SLOT, assert_and_repair, commands, only, problems, repair, run_checks, task};
use crate::support::{VERSIONS, server, sql, table, text};

const OWNED: &str = "CREATE TABLE t (id int PRIMARY KEY); ALTER TABLE t OWNER TO tide";

/// Starts a server with role `tide` and table `t`, and returns a task that passes the precheck.
async fn prepared(version: &str, settings: &[(&str, &str)]) -> (Postgres, PostgresTask) {
    let server = server(version, settings);
    sql(&server, ROLE).await;
    sql(&server, OWNED).await;
    let spec = task(&server, &["t"]);
    let mut problems = problems(&spec).await;
    // Every release of the oldest major version produces a version warning.
    problems.retain(|item| version != VERSIONS[0] || item.name != "source_version");
    assert_eq!(problems, []);
    (server, spec)
}

fn item<'a>(items: &'a [CheckItem], name: &str) -> &'a CheckItem {
    let found = items.iter().find(|item| item.name == name);
    found.unwrap_or_else(|| panic!("no {name} among {items:#?}"))
}

/// Strips the expected prefix and suffix.
fn between<'a>(text: &'a str, before: &str, after: &str) -> &'a str {
    let rest = text.strip_prefix(before).unwrap_or_else(|| panic!("{text}"));
    rest.strip_suffix(after).unwrap_or_else(|| panic!("{text}"))
}

/// Keeps a session open until dropped.
struct OpenSession {
    _end: std::sync::mpsc::SyncSender<()>,
}

/// Runs `statement` in a session that stays open, and returns the result of `query` in that
/// session.
async fn hold(
    address: &PostgresAddress,
    statement: String,
    query: &'static str,
) -> (OpenSession, String) {
    let (end, ended) = std::sync::mpsc::sync_channel(1);
    let (sender, reported) = tokio::sync::oneshot::channel();
    let address = address.clone();
    // The testbed's blocking client starts its own runtime.
    std::thread::spawn(move || {
        let mut client = address.connect().expect("connect");
        client.batch_execute(&statement).expect("statement");
        let text = client.query_one(query, &[]).expect("query").get::<_, String>(0);
        sender.send(text).expect("receiver is open");
        ended.recv().expect_err("nothing is ever sent");
    });
    (OpenSession { _end: end }, reported.await.expect("query result"))
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_server_fails_version_check() {
    let server = server("10.23.0", &[]);
    sql(&server, ROLE).await;
    sql(&server, OWNED).await;
    let items = run_checks(&task(&server, &["t"])).await;
    let reported: Vec<_> = items.iter().map(|item| (&*item.name, item.result)).collect();
    let expected = [("source_connect", CheckResult::Pass), ("source_version", CheckResult::Fail)];
    assert_eq!(reported, expected, "{items:#?}");
    let version = item(&items, "source_version");
    assert!(version.found.starts_with("PostgreSQL 10.") && !version.overridable, "{version:?}");
    assert_eq!(version.remedy.text(), "upgrade the server to a supported version, 11 to 19");
}

/// Dropped and reordered columns both change a partition's attribute numbers.
#[tokio::test(flavor = "multi_thread")]
async fn shifted_partitions_warn_on_13() {
    let (server, _) = prepared("13.22.0", &[]).await;
    sql(
        &server,
        "CREATE TABLE root (id int, note text, PRIMARY KEY (id)) PARTITION BY RANGE (id);
        CREATE TABLE alike PARTITION OF root FOR VALUES FROM (0) TO (9);
        CREATE TABLE shifted (gone int, note text, id int PRIMARY KEY);
        ALTER TABLE shifted DROP COLUMN gone;
        ALTER TABLE root ATTACH PARTITION shifted FOR VALUES FROM (10) TO (19);
        ALTER TABLE root OWNER TO tide; ALTER TABLE alike OWNER TO tide;
        ALTER TABLE shifted OWNER TO tide",
    )
    .await;
    let items = run_checks(&task(&server, &["root"])).await;
    let roots = item(&items, "partition_roots");
    let found = "column positions differ from the root table: \"public\".\"shifted\"";
    assert_eq!((roots.result, &*roots.found), (CheckResult::Warn, found));
    let items = run_checks(&task(&server, &["alike", "shifted"])).await;
    assert_eq!(item(&items, "partition_roots").result, CheckResult::Pass, "what the remedy says");
    sql(&server, "ALTER TABLE root DETACH PARTITION shifted; ALTER TABLE root DROP COLUMN note")
        .await;
    let items = run_checks(&task(&server, &["root"])).await;
    assert!(
        item(&items, "partition_roots").found.starts_with("partitioned: "),
        "dropped from both"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_11_cannot_publish_partitioned_table() {
    let (server, spec) = prepared(VERSIONS[0], &[]).await;
    let items = run_checks(&spec).await;
    let version = item(&items, "source_version");
    assert_eq!((version.result, &*version.found), (CheckResult::Warn, "PostgreSQL 11.22"));
    let mut declared = spec.clone();
    declared.source.flavor = Flavor::Polardb;
    let items = run_checks(&declared).await;
    assert_eq!(item(&items, "source_version").found, "PostgreSQL 11.22 (PolarDB)");

    sql(
        &server,
        "CREATE TABLE root (id int PRIMARY KEY) PARTITION BY RANGE (id);
        CREATE TABLE leaf PARTITION OF root FOR VALUES FROM (0) TO (9);
        ALTER TABLE root OWNER TO tide; ALTER TABLE leaf OWNER TO tide",
    )
    .await;
    let items = run_checks(&task(&server, &["root"])).await;
    let roots = item(&items, "partition_roots");
    let found = "partitioned: \"public\".\"root\"";
    assert_eq!((roots.result, &*roots.found), (CheckResult::Fail, found));
    assert_eq!(
        roots.remedy.text(),
        "list the partitions in objects instead, or upgrade the server"
    );
    let items = run_checks(&task(&server, &["leaf"])).await;
    assert_eq!(item(&items, "partition_roots").result, CheckResult::Pass, "what the remedy says");

    let standby = attached(&server).await;
    let items = run_checks(&spec).await;
    let followed = item(&items, "slot_failover");
    let found = "source.hosts lists 0 of the 1 connected standbys";
    assert_eq!((followed.result, &*followed.found), (CheckResult::Warn, found));
    assert!(followed.remedy.text().contains("task recover"), "{followed:?}");
    drop(standby);
}

/// Starts a standby and waits until it is streaming.
async fn attached(server: &Postgres) -> Postgres {
    let standby = tokio::task::block_in_place(|| server.standby(free_port()?)).expect("standby");
    let active =
        "SELECT bool_or(active)::text FROM pg_replication_slots WHERE slot_name = 'standby'";
    while text(server, active).await != "true" {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    standby
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_is_checked_with_attached_standby() {
    use CheckResult::{Fail, Warn};
    let (server, mut spec) = prepared(VERSIONS[2], &[]).await;
    let standby = attached(&server).await;
    spec.source.hosts.push(format!("127.0.0.1:{}", standby.address().port));
    let found = "synchronized_standby_slots is empty".to_owned();
    let remedy =
        "ALTER SYSTEM SET synchronized_standby_slots = 'standby'; SELECT pg_reload_conf();";
    let item = only(&spec, "slot_failover").await;
    assert_eq!((item.result, &item.found, &*commands(&item).join(" ")), (Warn, &found, remedy));
    repair(&server, &item).await;
    let set = "SELECT current_setting('synchronized_standby_slots')";
    while text(&server, set).await != "standby" {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    let items = run_checks(&spec).await;
    let passed = self::item(&items, "slot_failover");
    assert_eq!((passed.result, &*passed.found), (CheckResult::Pass, "1 standby inspected"));

    spec.source.slot_failover = SlotFailover::Off;
    let item = only(&spec, "slot_failover").await;
    assert_eq!(item.result, Warn);
    assert!(item.remedy.text().contains("set source.slot.failover: auto"), "{item:?}");

    let source = SourceConnector::new(&spec.source, "test").expect("source");
    let wait = std::time::Duration::from_secs(10);
    slot::create(&source, SLOT, false, wait, |_| false).await.expect("slot");
    spec.source.slot_failover = SlotFailover::On;
    assert_eq!(problems(&spec).await, [], "startup enables failover on a managed slot");
    spec.source.slot = Managed::Existing(SLOT.to_owned());
    for (failover, result) in [(SlotFailover::Auto, Warn), (SlotFailover::On, Fail)] {
        spec.source.slot_failover = failover;
        let items = run_checks(&spec).await;
        let kept = self::item(&items, "slot_failover");
        assert_eq!(kept.result, result);
        let statement = format!("ALTER_REPLICATION_SLOT \"{SLOT}\" (FAILOVER true)");
        assert!(kept.remedy.text().contains(&statement), "{kept:?}");
    }
    spec.source.slot = Managed::Managed;
    sql(&server, &format!("SELECT pg_drop_replication_slot('{SLOT}')")).await;
    slot::create(&source, SLOT, true, wait, |_| false).await.expect("slot");
    assert_eq!(problems(&spec).await, [], "a failover slot");
    drop(standby);
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_skew_is_measured() {
    let (server, spec) = prepared(VERSIONS[1], &[]).await;
    sql(&server, "ALTER FUNCTION pg_catalog.clock_timestamp() RENAME TO true_clock_timestamp")
        .await;
    for (off, before, after, seconds) in [
        ("7 s", "the server's clock is ", " ms ahead of the node's", 7),
        ("-1 h", "the server's clock is ", " ms behind the node's", 3_600),
    ] {
        let clock = format!(
            "CREATE OR REPLACE FUNCTION pg_catalog.clock_timestamp() RETURNS timestamptz \
             LANGUAGE sql AS 'SELECT pg_catalog.true_clock_timestamp() + interval ''{off}'''"
        );
        sql(&server, &clock).await;
        let started = std::time::Instant::now();
        let item = only(&spec, "clock_skew").await;
        // The measurement is exact to half a round trip.
        let error_ms = i64::try_from(started.elapsed().as_millis() / 2).expect("a short time");
        assert_eq!((item.result, item.overridable), (CheckResult::Warn, false));
        let reported: i64 = between(&item.found, before, after).parse().expect("a number");
        assert!((reported - seconds * 1_000).abs() <= error_ms + 5, "{item:?}");
        assert!(item.remedy.text().contains("chrony"), "{item:?}");
    }
    sql(
        &server,
        "DROP FUNCTION pg_catalog.clock_timestamp();
        ALTER FUNCTION pg_catalog.true_clock_timestamp() RENAME TO clock_timestamp",
    )
    .await;
    assert_eq!(problems(&spec).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_slot_reports_reason() {
    let (server, spec) = prepared(VERSIONS[2], &[]).await;
    let drop_it = format!("SELECT pg_drop_replication_slot('{SLOT}');");
    let create = |call: &str| format!("SELECT pg_create_{call}");
    for (call, found, message) in [
        (
            format!("logical_replication_slot('{SLOT}', 'test_decoding')"),
            format!("test_decoding slot {SLOT}, wal_status reserved"),
            "the slot's plugin is not pgoutput",
        ),
        (
            format!("physical_replication_slot('{SLOT}', true)"),
            format!("physical slot {SLOT}, wal_status reserved"),
            "the slot's plugin is not pgoutput",
        ),
        (
            format!("logical_replication_slot('{SLOT}', 'pgoutput', twophase => true)"),
            format!("pgoutput slot {SLOT}, wal_status reserved"),
            "the slot uses two_phase, which decodes prepared transactions before they commit",
        ),
    ] {
        sql(&server, &create(&call)).await;
        let item = only(&spec, "slot_state").await;
        assert_eq!(
            (item.result, &item.found, &*item.message),
            (CheckResult::Fail, &found, message)
        );
        assert_eq!(commands(&item), [drop_it.as_str()]);
        repair(&server, &item).await;
        assert_eq!(problems(&spec).await, [], "after {drop_it}");
    }

    let temporary = create(&format!("logical_replication_slot('{SLOT}', 'pgoutput', true)"));
    let (held, _) = hold(server.address(), temporary, "SELECT 'held'").await;
    let item = only(&spec, "slot_state").await;
    assert_eq!(item.message, "the slot is temporary and is dropped when its session ends");
    repair(&server, &item).await;
    until_true(&server, "SELECT count(*) = 0 FROM pg_replication_slots").await;
    assert_eq!(problems(&spec).await, [], "after {}", item.remedy);
    drop(held);

    sql(&server, &create(&format!("logical_replication_slot('{SLOT}', 'pgoutput')"))).await;
    assert_eq!(problems(&spec).await, []);
    for statement in [
        "ALTER SYSTEM SET max_slot_wal_keep_size = '16MB'",
        "SELECT pg_reload_conf(), pg_sleep(0.3)",
    ] {
        sql(&server, statement).await;
    }
    for _ in 0..4 {
        sql(&server, "SELECT pg_logical_emit_message(false, 'x', 'x'), pg_switch_wal()").await;
    }
    for statement in [
        "CHECKPOINT",
        "ALTER SYSTEM RESET max_slot_wal_keep_size",
        "SELECT pg_reload_conf(), pg_sleep(0.3)",
    ] {
        sql(&server, statement).await;
    }
    let item = only(&spec, "slot_state").await;
    assert_eq!(item.found, format!("pgoutput slot {SLOT}, wal_status lost"));
    assert_eq!(item.message, "the server invalidated the slot: wal_removed");
    repair(&server, &item).await;
    assert_eq!(problems(&spec).await, [], "after {}", item.remedy);
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_slot_must_exist_and_cover_start() {
    let (server, mut spec) = prepared(VERSIONS[2], &[]).await;
    let publish = "CREATE PUBLICATION theirs FOR TABLE t WITH (publish_via_partition_root = true)";
    sql(&server, publish).await;
    spec.source.publication = Managed::Existing("theirs".into());
    spec.source.slot = Managed::Existing("others".into());
    let missing = only(&spec, "slot_state").await;
    assert_eq!(
        (missing.result, &*missing.found),
        (CheckResult::Fail, "slot others does not exist")
    );
    repair(&server, &missing).await;
    assert_eq!(problems(&spec).await, [], "after {}", missing.remedy);

    let confirmed = "SELECT confirmed_flush_lsn::text FROM pg_replication_slots";
    let from: Lsn = text(&server, confirmed).await.parse().expect("a position");
    for outside in [Lsn(1), Lsn(from.0 + (1 << 40))] {
        spec.start = StartAt::Lsn(outside);
        let item = only(&spec, "slot_state").await;
        let found = format!("start {outside}; slot others covers WAL from {from} to ");
        assert!(item.result == CheckResult::Fail && item.found.starts_with(&found), "{item:?}");
        assert!(item.remedy.text().contains(&format!("between {from} and ")), "{item:?}");
    }
    spec.start = StartAt::Lsn(from);
    assert_eq!(problems(&spec).await, []);
    spec.start = StartAt::Now;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_missing_privilege_or_object_fails_one_item() {
    use CheckResult::Fail;
    let (server, spec) = prepared(VERSIONS[2], &[]).await;
    let database = &spec.source.database;
    sql(&server, &format!("REVOKE CREATE ON DATABASE {database} FROM tide")).await;
    let found = format!("role \"tide\" has no CREATE on database \"{database}\"");
    let remedy = format!("GRANT CREATE ON DATABASE \"{database}\" TO \"tide\";");
    assert_and_repair(&server, &spec, ("source_account", Fail, &found, &remedy)).await;

    sql(
        &server,
        "CREATE FOREIGN DATA WRAPPER nothing; CREATE SERVER far FOREIGN DATA WRAPPER nothing;
        CREATE FOREIGN TABLE f (id int NOT NULL) SERVER far; ALTER FOREIGN TABLE f OWNER TO tide",
    )
    .await;
    let item = only(&task(&server, &["f"]), "tables_logged").await;
    assert_eq!((item.result, &*item.found), (Fail, "\"public\".\"f\" is foreign"));
    assert_eq!(item.remedy.text(), "remove \"public\".\"f\" from objects");

    let mut role = server.address().clone();
    (role.user, role.password) = ("tide".into(), "t".into());
    let temporary = "CREATE TEMPORARY TABLE brief (id int PRIMARY KEY)".to_owned();
    let schema = "SELECT relnamespace::regnamespace::text FROM pg_class WHERE relname = 'brief'";
    let (held, schema) = hold(&role, temporary, schema).await;
    let mut of_temporary = task(&server, &[]);
    of_temporary.objects[0].tables = vec![TableName { schema, table: "brief".into() }];
    let item = only(&of_temporary, "tables_logged").await;
    assert!(item.result == Fail && item.found.ends_with(".\"brief\" is temporary"), "{item:?}");
    drop(held);

    let mut columns = spec.clone();
    columns.objects[0].partition_by = vec!["customer".into()];
    let item = only(&columns, "column_types").await;
    let found = "\"public\".\"t\" has no column \"customer\"";
    assert_eq!((item.result, &*item.found), (Fail, found));
    assert_eq!(item.message, "partitionBy refers to missing or unpublished columns");
    let mut columns = spec.clone();
    columns.objects[0].columns.include = vec!["id".into(), "customer".into()];
    assert_eq!(only(&columns, "column_types").await.found, found);
    let mut columns = spec;
    columns.objects[0].filter = "customer > 3".into();
    columns.objects[0].operations =
        Operations { update: false, delete: false, ..Operations::default() };
    columns.objects[0].tables = vec![table("t")];
    let item = only(&columns, "column_types").await;
    assert!(item.result == Fail && item.found.contains("customer"), "{item:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unpublished_generated_columns_warn() {
    let (server, _) = prepared(VERSIONS[2], &[]).await;
    sql(
        &server,
        "CREATE TABLE g (id int PRIMARY KEY, a int, twice int GENERATED ALWAYS AS (a * 2) STORED);
        ALTER TABLE g OWNER TO tide",
    )
    .await;
    let mut spec = task(&server, &["g"]);
    spec.source.publication = Managed::Existing("theirs".into());
    let via_root = "publish_via_partition_root = true";
    for (publishes, of) in [
        (true, format!("g WITH ({via_root}, publish_generated_columns = stored)")),
        (true, format!("g (id, a, twice) WITH ({via_root})")),
        (false, format!("g WITH ({via_root})")),
        (false, format!("g (id, a) WITH ({via_root})")),
    ] {
        sql(&server, &format!("CREATE PUBLICATION theirs FOR TABLE {of}")).await;
        let reported: Vec<_> = problems(&spec).await.into_iter().map(|item| item.found).collect();
        let warned = "generated columns: \"public\".\"g\".\"twice\"";
        let expected: &[&str] = if publishes { &[] } else { &[warned] };
        assert_eq!(reported, expected, "{of}");
        sql(&server, "DROP PUBLICATION theirs").await;
    }
    sql(&server, "ALTER TABLE g ADD later int GENERATED ALWAYS AS (a + 1) VIRTUAL").await;
    let of = "CREATE PUBLICATION theirs FOR TABLE g \
              WITH (publish_via_partition_root = true, publish_generated_columns = stored)";
    sql(&server, of).await;
    let item = only(&spec, "column_types").await;
    assert_eq!(
        item.found, "generated columns: \"public\".\"g\".\"later\"",
        "virtual ones never are"
    );
}

/// Polls a boolean query until it returns true, for up to 30 s.
async fn until_true(server: &Postgres, query: &str) {
    let end = std::time::Instant::now() + std::time::Duration::from_secs(30);
    while text(server, &format!("SELECT ({query})::text")).await != "true" {
        assert!(std::time::Instant::now() < end, "{query}");
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalidated_standby_slots_report_reason_after_promotion() {
    let (mut server, mut spec) = prepared(VERSIONS[2], &[("autovacuum", "off")]).await;
    sql(&server, "CREATE PUBLICATION theirs FOR TABLE t WITH (publish_via_partition_root = true)")
        .await;
    let standby = attached(&server).await;
    for statement in
        ["ALTER SYSTEM SET hot_standby_feedback = off", "SELECT pg_reload_conf(), pg_sleep(0.5)"]
    {
        sql(&standby, statement).await;
    }
    let lost = async |server: &Postgres, slot: &str, reason: &str| {
        let reason = format!(
            "SELECT coalesce(invalidation_reason = '{reason}', false) FROM pg_replication_slots \
             WHERE slot_name = '{slot}'"
        );
        until_true(server, &reason).await;
    };
    create_standby_slot(&server, &standby, "rows").await;
    // Vacuum away catalog rows that the slot needs for decoding.
    for statement in [
        "CREATE TABLE brief (id int)",
        "DROP TABLE brief",
        "VACUUM pg_class",
        "VACUUM pg_attribute",
        "SELECT pg_current_xact_id()",
    ] {
        sql(&server, statement).await;
    }
    lost(&standby, "rows", "rows_removed").await;
    create_standby_slot(&server, &standby, "level").await;
    tokio::task::block_in_place(|| server.restart_with(&[("wal_level", "replica")]))
        .expect("restart");
    sql(&server, "SELECT pg_current_xact_id()").await;
    lost(&standby, "level", "wal_level_insufficient").await;
    drop(server);
    tokio::task::block_in_place(|| standby.promote()).expect("promoted");

    let address = standby.address();
    spec.source.hosts = vec![format!("{}:{}", address.host, address.port)];
    spec.source.publication = Managed::Existing("theirs".into());
    for (slot, reason) in [("rows", "rows_removed"), ("level", "wal_level_insufficient")] {
        spec.source.slot = Managed::Existing(slot.into());
        let item = only(&spec, "slot_state").await;
        assert_eq!(item.result, CheckResult::Fail, "{item:?}");
        assert_eq!(item.message, format!("the server invalidated the slot: {reason}"));
        assert_eq!(commands(&item), [format!("SELECT pg_drop_replication_slot('{slot}');")]);
    }
}

/// Creates a logical slot on a standby, which must wait for a running-transactions record from the
/// primary.
async fn create_standby_slot(primary: &Postgres, standby: &Postgres, name: &str) {
    let create = format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')");
    let created = sql(standby, &create);
    let reported = async {
        loop {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            sql(primary, "SELECT pg_log_standby_snapshot()").await;
        }
    };
    tokio::select! {
        () = created => {}
        () = reported => {}
    }
}
