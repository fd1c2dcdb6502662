//! The contents of a publication are what the server says, also while its tables are locked.

use tidewire_cdc::values::facts::PublicationFacts;
use tidewire_postgres::{Sql, publication};

use crate::support::{VERSIONS, server, source, sql, table, text};

const TABLES: &str = "CREATE SCHEMA s; CREATE TABLE s.u (id int PRIMARY KEY);
    CREATE TABLE t (id int PRIMARY KEY, a int, twice int GENERATED ALWAYS AS (a * 2) STORED);
    CREATE TABLE child () INHERITS (t); CREATE UNLOGGED TABLE cache (id int); CREATE SEQUENCE ids;
    CREATE TABLE root (id int PRIMARY KEY) PARTITION BY RANGE (id);
    CREATE TABLE middle PARTITION OF root DEFAULT PARTITION BY RANGE (id);
    CREATE TABLE s.leaf PARTITION OF middle DEFAULT";

/// Definitions of publications, each with the first major version that accepts it.
const DEFINITIONS: [(u32, &str); 14] = [
    (16, "FOR ALL TABLES"),
    (16, "FOR ALL TABLES WITH (publish_via_partition_root)"),
    (16, "FOR TABLE root, s.leaf, t"),
    (16, "FOR TABLE middle WHERE (id > 1), s.leaf WITH (publish_via_partition_root)"),
    (16, "FOR TABLE ONLY t (id) WHERE (id > 1)"),
    (16, "FOR TABLE s.u WHERE (id > 1), TABLES IN SCHEMA s"),
    (16, "FOR TABLES IN SCHEMA public"),
    (16, "FOR TABLES IN SCHEMA public, s WITH (publish_via_partition_root)"),
    (18, "FOR TABLE ONLY t WITH (publish_generated_columns = stored)"),
    (18, "FOR TABLE ONLY t (id, twice)"),
    (19, "FOR ALL TABLES EXCEPT (TABLE root)"),
    (19, "FOR ALL TABLES EXCEPT (TABLE root, t) WITH (publish_via_partition_root)"),
    (19, "FOR ALL TABLES EXCEPT (TABLE ONLY t)"),
    (19, "FOR ALL SEQUENCES, ALL TABLES"),
];

async fn fetch(connection: &Sql) -> PublicationFacts {
    publication::fetch(connection, "p").await.expect("fetch").expect("exists")
}

fn names(facts: &PublicationFacts) -> String {
    let names: Vec<_> = facts.tables.iter().map(|table| table.name.table.as_str()).collect();
    names.join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn contents_equal_the_list_of_the_server_with_and_without_locks() {
    let listed = "SELECT string_agg(tablename, ' ' ORDER BY schemaname, tablename) \
        FROM pg_publication_tables";
    let locks = "BEGIN; LOCK TABLE t, root, s.u; PREPARE TRANSACTION 'locks'";
    for (major, version) in [(16, "16.10.0"), (18, "18.0.0"), (19, "19.0.0")] {
        let server = server(version, &[("max_prepared_transactions", "1")]);
        sql(&server, TABLES).await;
        let connection = source(&server, 1).connect().await.expect("connection");
        for (_, definition) in DEFINITIONS.iter().filter(|(since, _)| *since <= major) {
            sql(&server, &format!("CREATE PUBLICATION p {definition}")).await;
            let facts = fetch(&connection).await;
            assert_eq!(names(&facts), text(&server, listed).await, "{version} {definition}");

            sql(&server, locks).await;
            assert_eq!(fetch(&connection).await, facts, "{version} {definition}");
            sql(&server, "ROLLBACK PREPARED 'locks'").await;
            sql(&server, "DROP PUBLICATION p").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn answer_of_the_server_prevails_over_its_catalogs() {
    let server = server(VERSIONS[2], &[]);
    let setup =
        "CREATE TABLE t (id int); CREATE TABLE u (id int); CREATE PUBLICATION p FOR ALL TABLES;
        ALTER FUNCTION pg_get_publication_tables RENAME TO all_publication_tables;
        CREATE FUNCTION pg_catalog.pg_get_publication_tables(text)
          RETURNS TABLE (relid oid, attrs int2[], qual text) LANGUAGE sql
          AS $$ SELECT relid, attrs::int2[], qual::text FROM all_publication_tables($1)
                WHERE relid <> 'public.u'::regclass $$";
    sql(&server, setup).await;
    let connection = source(&server, 1).connect().await.expect("connection");
    assert_eq!(names(&fetch(&connection).await), "t");
}

#[tokio::test(flavor = "multi_thread")]
async fn exception_of_a_root_explains_its_partitions() {
    let server = server("19.0.0", &[]);
    sql(&server, TABLES).await;
    sql(&server, "CREATE PUBLICATION p FOR ALL TABLES EXCEPT (TABLE root)").await;
    let connection = source(&server, 1).connect().await.expect("connection");
    let facts = fetch(&connection).await;
    let excepted: Vec<_> = facts.excepted.iter().map(|table| table.name.table.as_str()).collect();
    assert_eq!(excepted, ["middle", "root", "leaf"]);
    assert!(facts.excepted.iter().all(|excepted| excepted.entry == table("root")));
    assert!(!facts.covers(&table("middle")) && facts.covers(&table("future")));
}
