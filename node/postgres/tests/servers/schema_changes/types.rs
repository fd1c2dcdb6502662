//! Values of changes whose column types were altered, renamed or dropped later.

use serde_json::json;
use tidewire_shared::documents::spec::FormatKind::{CanalJson, DebeziumJson, DtsAvro};
use tidewire_testbed::servers::postgres::Postgres;

use super::Task::{Lagging, Paused};
use super::{Decoded, FORMATS, Task, decode_after};
use crate::support::{VERSIONS, server};

const TYPES: &str = "CREATE TYPE status AS ENUM ('new', 'paid'); CREATE DOMAIN state AS status; \
     CREATE DOMAIN amount AS int; CREATE DOMAIN amounts AS amount[]; CREATE TYPE pair AS (a int); \
     CREATE DOMAIN moment AS timestamp(3); CREATE EXTENSION citext; CREATE DOMAIN email AS citext";
const SECOND: &str = "1970-01-01 00:00:01";

/// Inserts `value` into a column of `declared` type, and runs `ddl` in the same transaction.
async fn written(server: &Postgres, task: Task, declared: &str, value: &str, ddl: &str) -> Decoded {
    let setup = format!("{TYPES}; CREATE TABLE t (id int PRIMARY KEY, v {declared})");
    decode_after(server, task, &setup, &[&format!("INSERT INTO t VALUES (1, '{value}'); {ddl}")])
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_is_encoded_by_the_type_it_was_written_with() {
    let server = server(VERSIONS[0], &[]);
    let replace = "ALTER TYPE status RENAME TO old; CREATE TYPE status AS ENUM ('paid'); \
         ALTER TABLE t ALTER v TYPE status USING v::text::status; DROP TYPE old CASCADE";
    for (task, declared, value, ddl, expected) in [
        (Lagging, "status", "paid", replace, json!("paid")),
        (Paused, "status", "paid", replace, json!("paid")),
        (Lagging, "status[]", "{paid}", "DROP TYPE status CASCADE", json!(["paid"])),
        (Paused, "status[]", "{paid}", "DROP TABLE t", json!(["paid"])),
        (Paused, "amount", "7", "DROP DOMAIN amount CASCADE", json!(7)),
        (Paused, "amounts", "{7}", "DROP DOMAIN amounts CASCADE", json!([7])),
        (Paused, "moment", SECOND, "ALTER TABLE t ALTER v TYPE text", json!(1000)),
        (Paused, "timestamp", SECOND, "ALTER TABLE t ALTER v TYPE timestamp(0)", json!(1_000_000)),
        (Paused, "amount[]", "{1,2}", "", json!([1, 2])),
        (Paused, "amounts[]", r#"{"{1,2}","{3}"}"#, "", json!([[1, 2], [3]])),
        (Paused, "state[]", "{paid}", "", json!(["paid"])),
        (Paused, "email[]", "{a@b}", "", json!(["a@b"])),
        (Paused, "moment[]", &format!("{{{SECOND}}}"), "", json!([1000])),
    ] {
        let decoded = written(&server, task, declared, value, ddl).await;
        let record = decoded.json(DebeziumJson).expect(declared);
        assert_eq!(record["after"]["v"], expected, "{task:?}: {declared}; {ddl}");
    }

    for ddl in [replace, "ALTER TYPE status RENAME TO other"] {
        let decoded = written(&server, Lagging, "status", "paid", ddl).await;
        let canal = decoded.json(CanalJson).expect("record");
        assert_eq!(
            (&canal["mysqlType"]["v"], &canal["sqlType"]["v"]),
            (&json!("status"), &json!(12))
        );
        let avro = decoded.encode(DtsAvro).expect("record");
        assert!(String::from_utf8_lossy(avro.value(&avro.records[0])).contains("ENUM\x08paid"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_whose_encoding_was_lost_with_its_type_is_text() {
    let server = server("18.0.0", &[]);
    for (declared, value) in [("moment", SECOND), ("amount[]", "{1}"), ("pair", "(1)")] {
        let ddl = "DROP TYPE moment, amount, pair CASCADE";
        let decoded = written(&server, Paused, declared, value, ddl).await;
        assert_eq!(decoded.json(DebeziumJson).expect(declared)["after"]["v"], value);
        // The other formats need no more than the stream carries.
        for format in FORMATS.into_iter().filter(|format| *format != DebeziumJson) {
            assert_eq!(decoded.encode(format).expect(declared).records.len(), 1);
        }
    }
}
