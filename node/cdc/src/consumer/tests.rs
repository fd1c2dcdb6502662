//! Refusals, credentials and the choice of a template. A cluster test runs the definitions
//! themselves.

use tidewire_shared::TableOid;
use tidewire_shared::documents::spec::{
    DecimalMode, LsnMode, SaslMechanism, SecurityProtocol, TableName,
};

use super::ConsumingSystem::{ClickHouse, Connect, Flink, Spark};
use super::*;
use crate::tables::relation::{ColumnDetail, RelationColumn};
use crate::values::facts::ReplicaIdentity;

const INT4: u32 = 23;
const NUMERIC: u32 = 1_700;

struct Case {
    task: PostgresTask,
    relation: Relation,
    has_truncates: bool,
    is_shared: bool,
}

type Change = fn(&mut Case);

fn orders() -> Relation {
    let name = TableName { schema: "public".into(), table: "orders".into() };
    let column = |name: &str, type_oid| RelationColumn {
        name: name.into(),
        out_name: name.into(),
        type_oid,
        type_kind: 'b',
        type_name: String::new(),
        in_identity: true,
        detail: ColumnDetail::default(),
    };
    Relation {
        oid: TableOid(1),
        out_name: name.clone(),
        name,
        out_database: None,
        topic: 0,
        purpose: RelationPurpose::Table,
        identity: ReplicaIdentity::Full,
        columns: vec![column("id", INT4), column("amount", NUMERIC)],
        key: vec![0],
        key_known: true,
        partition_columns: vec![0],
        unique_keys: Vec::new(),
        debezium_key: None,
    }
}

fn define(consumer: ConsumingSystem, change: Change) -> Result<String, Fault> {
    let mut task = tidewire_samples::postgres_task();
    task.format.kind = FormatKind::DebeziumJson;
    task.format.debezium.decimal = DecimalMode::String;
    let mut case = Case { task, relation: orders(), has_truncates: false, is_shared: false };
    change(&mut case);
    consumer.definition(&TableTopic {
        task: &case.task,
        relation: &case.relation,
        topic: "orders",
        has_truncates: case.has_truncates,
        is_shared: case.is_shared,
        is_changelog: false,
    })
}

#[test]
fn records_that_would_give_wrong_rows_are_refused_with_the_fix() {
    let cases: [(ConsumingSystem, Change, &str); 11] = [
        (Connect, |it| it.task.format.kind = FormatKind::DtsAvro, "debezium_json"),
        (Spark, |it| it.task.format.debezium.decimal = DecimalMode::Precise, "decimal: string"),
        (
            Spark,
            |it| it.task.format.debezium.value_encoding = Some(Encoding::Avro),
            "valueEncoding",
        ),
        (Spark, |it| it.relation.columns[1].out_name = "${env:HOME}".into(), "rename"),
        (Flink, |it| it.relation.columns[1].out_name = "a\nb".into(), "rename"),
        (Flink, |it| it.task.format.debezium.key_encoding = Some(Encoding::Avro), "keyEncoding"),
        (Flink, |it| it.is_shared = true, "own topic"),
        (Flink, |it| it.has_truncates = true, "truncate"),
        (ClickHouse, |it| it.task.key_change = KeyChange::Keep, "split"),
        (ClickHouse, |it| it.relation.partition_columns = vec![1], "partitionBy"),
        (ClickHouse, remove_key, "primary key"),
    ];
    for (consumer, change, fix) in cases {
        let fault = define(consumer, change).expect_err(fix);
        assert!(fault.remedy.text().contains(fix), "{fault:?}");
    }
}

fn remove_key(case: &mut Case) {
    case.relation.key.clear();
    case.relation.partition_columns.clear();
}

#[test]
fn credentials_are_placeholders() {
    let log_in: Change = |case| {
        let security = &mut case.task.target.security;
        security.protocol = SecurityProtocol::SaslSsl;
        security.sasl =
            Some(tidewire_samples::sasl(SaslMechanism::ScramSha512, "writer", "hunter2"));
    };
    for consumer in [Flink, Spark, ClickHouse, Connect] {
        let text = define(consumer, log_in).expect("a definition");
        for expected in ["read_committed", "SCRAM-SHA-512", "<PASSWORD>"] {
            assert!(text.contains(expected), "{text}");
        }
        assert!(!text.contains("writer") && !text.contains("hunter2"), "{text}");
    }
}

#[test]
fn offsets_order_the_records_unless_the_lsn_rises() {
    let rising: Change = |it| it.task.format.debezium.lsn = LsnMode::Rising;
    for (consumer, by_offset) in [(Spark, "ORDER BY `offset`"), (ClickHouse, "_offset AS")] {
        assert!(define(consumer, |_| {}).expect("a definition").contains(by_offset));
        assert!(!define(consumer, rising).expect("a definition").contains(by_offset));
    }
}
