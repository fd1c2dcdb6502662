//! Tests for reading server, table and publication facts across PostgreSQL versions.

use tidewire_cdc::catalog::UnseenName;
use tidewire_cdc::replication::publication_mark::{MarkComparison, PublicationSnapshot};
use tidewire_cdc::replication::publish;
use tidewire_cdc::values::facts::{ColumnFacts, RelationKind, TableFacts};
use tidewire_postgres::precheck::TaskObjects;
use tidewire_postgres::publication::PublicationStep;
use tidewire_postgres::{
    Sql, catalog, heartbeat, precheck, publication, publication_mark, server as server_facts,
};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{FaultKind, TableOid};
use tidewire_testbed::servers::postgres::StopMode;

use crate::support::{VERSIONS, create_publication, plan, server, source, sql, table};

const SCHEMA: &str = "
    CREATE TYPE mood AS ENUM ('sad', 'glad');
    CREATE TYPE pair AS (a int, b text);
    CREATE DOMAIN price AS numeric(12, 3) CHECK (VALUE >= 0);
    CREATE DOMAIN net AS price NOT NULL;
    CREATE DOMAIN moods AS mood[];
    CREATE TYPE span AS RANGE (subtype = float8);
    CREATE TABLE kinds (
        id int PRIMARY KEY, m mood, p pair, n net, own numeric(5, 2), ms mood[], d moods, s span,
        ints int[], vec int2vector, pt point, gone text, code varchar(7) NOT NULL);
    ALTER TABLE kinds DROP COLUMN gone;
    CREATE UNIQUE INDEX by_code ON kinds (code, id) INCLUDE (m);
    CREATE UNIQUE INDEX by_partial ON kinds (code) WHERE id > 3;
    CREATE UNIQUE INDEX by_expression ON kinds (lower(code));
    CREATE UNIQUE INDEX by_nullable ON kinds (own);
    ALTER TABLE kinds ADD CONSTRAINT late UNIQUE (s) DEFERRABLE;
    ALTER TABLE kinds REPLICA IDENTITY USING INDEX by_code;
    CREATE UNLOGGED TABLE other (id int);
    CREATE TABLE parted (id int PRIMARY KEY) PARTITION BY RANGE (id);
    CREATE TABLE parted_1 PARTITION OF parted FOR VALUES FROM (0) TO (10);
    CREATE TABLE whole (v text); ALTER TABLE whole REPLICA IDENTITY FULL;
    CREATE VIEW seen AS SELECT 1";

fn column<'a>(table: &'a TableFacts, name: &str) -> &'a ColumnFacts {
    table.columns.iter().find(|column| column.name == name).expect(name)
}

fn base(table: &TableFacts, name: &str) -> (String, char, bool) {
    let base = &column(table, name).base;
    (base.name.clone(), base.kind, base.element != 0)
}

#[tokio::test(flavor = "multi_thread")]
async fn column_types_resolve_to_base_types() {
    for version in VERSIONS {
        let server = server(version, &[]);
        sql(&server, SCHEMA).await;
        let has_generated = !version.starts_with("11.");
        let generated = if has_generated { "GENERATED ALWAYS AS (id * 2) STORED" } else { "" };
        sql(&server, &format!("ALTER TABLE kinds ADD twice int {generated}")).await;
        let mut connection = source(&server, 1).connect().await.expect("connection");
        let names = ["kinds", "other", "parted", "whole", "seen", "nowhere"].map(table);
        let tables = catalog::tables(&mut connection, &names).await.expect("tables");
        let found: Vec<_> = tables.iter().map(|t| (t.name.table.as_str(), t.kind)).collect();
        let expected = [
            ("kinds", RelationKind::Table),
            ("other", RelationKind::Table),
            ("parted", RelationKind::Partitioned),
            ("seen", RelationKind::Other('v')),
            ("whole", RelationKind::Table),
        ];
        assert_eq!(found, expected, "{version}");
        let kinds = &tables[0];
        let of = |name| base(kinds, name);
        assert_eq!(of("m"), ("mood".into(), 'e', false));
        assert_eq!(of("p"), ("pair".into(), 'c', false));
        assert_eq!(of("n"), ("numeric".into(), 'b', false));
        assert_eq!(of("ms"), ("_mood".into(), 'b', true));
        assert_eq!(of("d"), ("_mood".into(), 'b', true));
        assert_eq!(of("s"), ("span".into(), 'r', false));
        assert_eq!(of("ints"), ("_int4".into(), 'b', true));
        assert_eq!(of("vec"), ("int2vector".into(), 'b', false));
        assert_eq!(of("pt"), ("point".into(), 'b', false));
        let modifier = |name| column(kinds, name).type_modifier;
        assert_eq!(modifier("n"), (12 << 16) + 3 + 4);
        assert_eq!((modifier("own"), modifier("code")), ((5 << 16) + 2 + 4, 7 + 4));
        assert_eq!(modifier("id"), -1);
        assert!(column(kinds, "code").not_null && !column(kinds, "m").not_null);
        assert_eq!(column(kinds, "twice").generated, has_generated);
        assert!(!column(kinds, "id").generated);
        assert!(kinds.columns.iter().all(|column| !column.name.contains("dropped")));
        assert!(kinds.owned && kinds.selectable);

        let keys: Vec<_> = kinds
            .unique_keys
            .iter()
            .map(|k| (k.name.as_str(), k.primary, k.replica_identity, k.not_null))
            .collect();
        let expected = [
            ("by_code", false, true, true),
            ("by_nullable", false, false, false),
            ("kinds_pkey", true, false, true),
        ];
        assert_eq!(keys, expected, "{version}");
        assert_eq!(kinds.unique_keys[0].columns, ["code", "id"]);
        let identities: String = tables.iter().map(|t| char::from(t.identity)).collect();
        assert_eq!(identities, "iddnf", "{version}");
        assert_eq!(tables[1].persistence, 'u');

        let oids = [kinds.oid, TableOid(1)];
        let again = catalog::tables_by_oid(&mut connection, &oids).await.expect("tables");
        assert_eq!(again, std::slice::from_ref(kinds));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recreated_publication_is_detected() {
    for version in VERSIONS {
        let server = server(version, &[]);
        sql(&server, "CREATE TABLE \"A b\" (id int PRIMARY KEY); CREATE TABLE t (id int)").await;
        let connection = source(&server, 1).connect().await.expect("connection");
        assert_eq!(publication::fetch(&connection, "it's").await.expect("fetch"), None);
        let tables = [table("A b"), table("t")];
        let created =
            create_publication(&connection, "it's", &plan(&tables, false)).await.expect("created");
        let names: Vec<_> = created.tables.iter().map(|t| t.name.table.as_str()).collect();
        assert_eq!(names, ["A b", "t"]);
        assert!(
            created.insert
                && created.update
                && created.delete
                && !created.truncate
                && !created.all_tables
        );
        let watch = async || {
            let observed = publication::fetch(&connection, "it's").await.expect("fetch");
            publication::compare(&created, observed.as_ref())
        };
        watch().await.expect("as it was");
        let fault = create_publication(&connection, "it's", &plan(&tables, false)).await;
        assert_eq!(fault.expect_err("exists").kind, FaultKind::SourceState);

        sql(&server, "ALTER PUBLICATION \"it's\" DROP TABLE t").await;
        let fault = watch().await.expect_err("narrower");
        assert!(
            fault.message.contains("public.t") && fault.remedy.text().contains("ADD TABLE"),
            "{fault}"
        );
        sql(&server, &fault.remedy.steps()[0].choices[0].commands[0]).await;
        watch().await.expect("the remedy repairs it");

        publication::drop(&connection, "it's").await.expect("drop");
        assert!(watch().await.is_err());
        create_publication(&connection, "it's", &plan(&tables, true)).await.expect("recreated");
        let fault = watch().await.expect_err("another one");
        assert!(fault.message.contains("oid"), "{fault}");
        publication::drop(&connection, "it's").await.expect("drop");
        publication::drop(&connection, "it's").await.expect("drop again");
    }
}

/// Returns the gap detected between two reads of a publication's catalog rows.
fn gap(before: &PublicationSnapshot, now: &PublicationSnapshot) -> Option<String> {
    MarkComparison { publication: "p", before: &before.mark, now }.gap().map(|gap| gap.to_string())
}

async fn read_mark(
    connection: &Sql,
    name: &str,
    tables: &[TableName],
    managed: bool,
) -> PublicationSnapshot {
    let observed = publication::fetch(connection, name).await.expect("fetch").expect("exists");
    let state = publication_mark::fetch(connection, &observed, &plan(tables, false), managed).await;
    state.expect("fetch").expect("exists")
}

#[tokio::test(flavor = "multi_thread")]
async fn reverted_publication_changes_are_detected() {
    for version in VERSIONS {
        let server = server(version, &[]);
        let setup = "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY);
             CREATE TABLE other (id int PRIMARY KEY); CREATE PUBLICATION everything FOR ALL TABLES";
        sql(&server, setup).await;
        let connection = source(&server, 1).connect().await.expect("connection");
        let tables = [table("t"), table("u")];
        let created = create_publication(&connection, "p", &plan(&tables[..1], false)).await;
        let created = created.expect("created");
        let first = read_mark(&connection, "p", &tables, true).await;
        assert_eq!((first.mark.oid, first.mark.tables.len()), (created.oid, 1));
        let of_rows = first.mark.tables.values().map(|row| row.xmin);
        assert!(of_rows.chain([first.mark.xmin]).all(|xmin| first.own_xids.contains(&xmin)));

        // Neither the task's own change nor an external change to an unselected table is a gap.
        let noted = publication::note(&connection, "p").await.expect("note").expect("a note");
        let wanted = plan(&tables, true);
        let alignment =
            publish::align(&wanted, &created, Some(&noted), &[], None).expect("one more");
        let step = PublicationStep { name: "p", plan: &wanted, alignment: Some(&alignment) };
        publication::align(&connection, &[step], &[]).await.expect("aligned");
        sql(&server, "ALTER PUBLICATION p ADD TABLE other").await;
        let second = read_mark(&connection, "p", &tables, true).await;
        assert_ne!(first.mark.xmin, second.mark.xmin, "truncates were switched on");
        assert_eq!(gap(&first, &second), None);
        let foreign = read_mark(&connection, "p", &tables, false).await;
        assert!(gap(&first, &foreign).is_some_and(|gap| gap.starts_with("was altered")));

        for catalog in ["pg_publication", "pg_publication_rel", "pg_description"] {
            sql(&server, &format!("VACUUM FREEZE {catalog}")).await;
            sql(&server, &format!("VACUUM (FREEZE, FULL) {catalog}")).await;
        }
        assert_eq!(read_mark(&connection, "p", &tables, true).await, second, "{version}: frozen");

        sql(&server, "ALTER PUBLICATION p DROP TABLE t").await;
        sql(&server, "ALTER PUBLICATION p ADD TABLE t").await;
        let third = read_mark(&connection, "p", &tables, true).await;
        let reported = gap(&second, &third).expect("a gap");
        assert!(
            reported.starts_with("table public.t was removed and added again by trans"),
            "{reported}"
        );

        let all = read_mark(&connection, "everything", &tables, false).await;
        assert!(all.mark.tables.is_empty() && all.tables.len() == 2);
        sql(&server, "ALTER PUBLICATION everything SET (publish = 'insert')").await;
        let back =
            "ALTER PUBLICATION everything SET (publish = 'insert, update, delete, truncate')";
        sql(&server, back).await;
        let now = read_mark(&connection, "everything", &tables, false).await;
        assert!(gap(&all, &now).is_some_and(|gap| gap.starts_with("was altered")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gaps_are_detected_for_schemas_and_partition_roots() {
    let server = server(VERSIONS[2], &[]);
    let setup = "CREATE TABLE root (id int PRIMARY KEY) PARTITION BY RANGE (id);
         CREATE TABLE leaf PARTITION OF root FOR VALUES FROM (0) TO (10);
         CREATE TABLE t (id int PRIMARY KEY); CREATE SCHEMA s; CREATE TABLE s.t (id int);
         CREATE PUBLICATION p FOR TABLES IN SCHEMA s, TABLE root";
    sql(&server, setup).await;
    let connection = source(&server, 1).connect().await.expect("connection");
    let tables = [table("leaf"), TableName { schema: "s".into(), table: "t".into() }];
    let before = read_mark(&connection, "p", &tables, false).await;
    assert_eq!((before.mark.tables.len(), before.mark.schemas.len()), (1, 1));
    assert_eq!(before.tables.len(), 3, "the leaf, its root, and the table of the schema");
    for (off, on, reported) in [
        ("DROP TABLE root", "ADD TABLE root", "table public.root was removed and added again"),
        (
            "DROP TABLES IN SCHEMA s",
            "ADD TABLES IN SCHEMA s",
            "schema s was removed and added again",
        ),
        ("DROP TABLES IN SCHEMA s", "ADD TABLE s.t", "schema s was removed, possibly before"),
    ] {
        let before = read_mark(&connection, "p", &tables, false).await;
        sql(&server, &format!("ALTER PUBLICATION p {off}")).await;
        sql(&server, &format!("ALTER PUBLICATION p {on}")).await;
        let now = read_mark(&connection, "p", &tables, false).await;
        let gap = gap(&before, &now).expect("a gap");
        assert!(gap.starts_with(reported), "{gap}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn table_moved_out_of_schema_and_back_is_detected() {
    let server = server(VERSIONS[2], &[]);
    let setup =
        "CREATE SCHEMA s; CREATE TABLE s.t (id int); CREATE PUBLICATION p FOR TABLES IN SCHEMA s";
    sql(&server, setup).await;
    let connection = source(&server, 1).connect().await.expect("connection");
    let tables = [TableName { schema: "s".into(), table: "t".into() }];
    let before = read_mark(&connection, "p", &tables, false).await;
    // Other table operations do not count as leaving the schema.
    sql(&server, "ALTER TABLE s.t ADD note text; TRUNCATE s.t; ANALYZE s.t").await;
    let now = read_mark(&connection, "p", &tables, false).await;
    assert_eq!(gap(&before, &now), None);
    sql(&server, "ALTER TABLE s.t SET SCHEMA public").await;
    sql(&server, "ALTER TABLE public.t SET SCHEMA s").await;
    let now = read_mark(&connection, "p", &tables, false).await;
    let gap = gap(&before, &now).expect("a gap");
    assert!(gap.starts_with("table s.t was moved between schemas by transaction"), "{gap}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_row_filters_and_column_lists() {
    let server = server(VERSIONS[2], &[]);
    sql(
        &server,
        "CREATE TABLE t (id int PRIMARY KEY, a int, b int); CREATE TABLE u (id int PRIMARY KEY);
         CREATE PUBLICATION p FOR TABLE t (id, a) WHERE (id > 3), u;
         CREATE PUBLICATION everything FOR ALL TABLES",
    )
    .await;
    let connection = source(&server, 1).connect().await.expect("connection");
    let observed = publication::fetch(&connection, "p").await.expect("fetch").expect("exists");
    assert!(observed.tables[0].row_filter.is_some());
    assert_eq!(observed.tables[0].columns.as_deref(), Some(&["id".to_owned(), "a".to_owned()][..]));
    assert_eq!((&observed.tables[1].row_filter, &observed.tables[1].columns), (&None, &None));
    let all = publication::fetch(&connection, "everything").await.expect("fetch").expect("exists");
    assert!(all.all_tables);
    assert_eq!(all.tables.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_drop_column_is_not_a_column_list() {
    let server = server(VERSIONS[2], &[("max_prepared_transactions", "1")]);
    sql(
        &server,
        "CREATE TABLE t (id int PRIMARY KEY, a int, b int); CREATE PUBLICATION p FOR TABLE t",
    )
    .await;
    let connection = source(&server, 1).connect().await.expect("connection");
    sql(&server, "BEGIN; ALTER TABLE t DROP COLUMN b; PREPARE TRANSACTION 'dropping'").await;
    let observed = publication::fetch(&connection, "p").await;
    let observed = observed.expect("fetch").expect("exists");
    assert_eq!(observed.tables[0].columns, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn precheck_collects_source_facts() {
    for version in VERSIONS {
        let server = server(version, &[]);
        sql(
            &server,
            "CREATE TABLE t (id int PRIMARY KEY);
             CREATE TABLE root (id int PRIMARY KEY) PARTITION BY RANGE (id);
             CREATE TABLE leaf PARTITION OF root FOR VALUES FROM (0) TO (10);
             CREATE TABLE odd PARTITION OF root FOR VALUES FROM (10) TO (20);
             ALTER TABLE odd REPLICA IDENTITY NOTHING",
        )
        .await;
        let source = source(&server, 1);
        let tables = [table("t"), table("absent"), table("root")];
        let wanted = TaskObjects { slot: "s", publication: "p", tables: &tables, heartbeat: None };
        let observed = precheck::precheck(&source, wanted).await.expect("precheck");
        let partitions = observed.tables.iter().flat_map(|table| &table.doubtful_partitions);
        let doubtful: Vec<_> = partitions.map(|partition| partition.name.clone()).collect();
        assert_eq!(
            (doubtful, observed.encoding.as_str()),
            (vec![table("odd")], "UTF8"),
            "{version}"
        );
        assert!(observed.may_replicate == Some(true) && observed.may_create);
        assert_eq!(
            (observed.slots.limit, observed.slots.used, observed.wal_senders.limit),
            (20, 0, 20)
        );
        assert_eq!((observed.slot, observed.publication, observed.tables.len()), (None, None, 2));
        assert_eq!(observed.server.wal_level, "logical");
        let mut client = source.replicate().await.expect("replication");
        let reported = client.server().await.expect("facts");
        let mut shown =
            server_facts::facts(&source.connect().await.expect("sql")).await.expect("facts");
        shown.flush_lsn = reported.flush_lsn;
        assert_eq!(shown, reported, "{version}");
        assert_eq!(client.timeline_history(1).await.expect("history"), []);
        let fault = client.timeline_history(9).await.expect_err("no such history");
        assert!(fault.object.contains("timeline 9"), "{fault}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_replication_privilege_is_reported_as_fact() {
    let server = server(VERSIONS[2], &[]);
    sql(
        &server,
        "CREATE ROLE reader LOGIN PASSWORD 'r'; CREATE TABLE t (id int PRIMARY KEY);
         GRANT SELECT ON t TO reader; CREATE TABLE u (id int)",
    )
    .await;
    let mut spec = crate::support::spec(&server);
    spec.user = "reader".into();
    spec.password = Some(tidewire_shared::SecretRef::Value("r".into()));
    let source = tidewire_postgres::SourceConnector::new(&spec, "t").expect("source");
    let names = [table("t"), table("u")];
    let wanted = TaskObjects { slot: "s", publication: "p", tables: &names, heartbeat: None };
    let observed = precheck::precheck(&source, wanted).await.expect("precheck");
    assert!(observed.may_replicate == Some(false) && !observed.may_create);
    let rights: Vec<_> = observed.tables.iter().map(|t| (t.selectable, t.owned)).collect();
    assert_eq!(rights, [(true, false), (false, false)]);
    let fault = source.replicate().await.expect_err("refused");
    assert_eq!(fault.kind, FaultKind::SourceDenied, "{fault}");
    let connection = source.connect().await.expect("connection");
    let fault =
        create_publication(&connection, "p", &plan(&names, false)).await.expect_err("refused");
    assert_eq!(fault.kind, FaultKind::SourceDenied, "{fault}");
    heartbeat::emit_message(&connection).await.expect("heartbeats need no extra privileges");
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_is_skipped_until_promoted() {
    for version in [VERSIONS[0], VERSIONS[2]] {
        let mut server = server(version, &[]);
        let source = source(&server, 1);
        let data = crate::support::text(&server, "SHOW data_directory").await;
        let file = if version.starts_with("11.") { "recovery.conf" } else { "standby.signal" };
        // The server writes the file so that it owns it; it must rename it at promotion.
        sql(&server, &format!("COPY (SELECT 'standby_mode = on') TO '{data}/{file}'")).await;
        tokio::task::block_in_place(|| server.restart(StopMode::Fast)).expect("restart");
        for fault in [source.connect().await.err(), source.replicate().await.err()] {
            let fault = fault.expect("refused");
            assert_eq!(fault.kind, FaultKind::SourceUnreachable, "{fault}");
            assert!(fault.message.contains("standby"), "{fault}");
        }
        server.promote().expect("promotion");
        let mut client = source.replicate().await.expect("replication");
        let facts = client.server().await.expect("facts");
        let history = client.timeline_history(facts.timeline).await.expect("history");
        assert_eq!((facts.timeline, history.len(), history[0].timeline), (2, 1, 1), "{version}");
        assert!(history[0].switch_lsn <= facts.flush_lsn);
        let connection = source.connect().await.expect("connection");
        assert_eq!(server_facts::facts(&connection).await.expect("facts").timeline, 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn former_name_of_a_new_table_is_found_after_the_oid_counter_has_wrapped() {
    let create_and_rename = |first: &str, second: &str| {
        format!("CREATE TABLE {first} (id int PRIMARY KEY); ALTER TABLE {first} RENAME TO {second}")
    };
    let server = server("15.14.0", &[]);
    sql(&server, &create_and_rename("earlier", "older")).await;
    // The catalog is then as if the publication had been created shortly before the wrap.
    sql(&server, "CREATE PUBLICATION p; UPDATE pg_publication SET oid = 4294967000").await;
    sql(&server, &create_and_rename("secrets", "vault")).await;

    let connection = source(&server, 1).connect().await.expect("connect");
    let names = catalog::unseen_names(&connection, "p").await.expect("query");
    assert!(names.keys().all(|oid| oid.0 < 4_294_967_000));
    assert_eq!(Vec::from_iter(names.into_values()), [UnseenName::Known(table("secrets"))]);
}
