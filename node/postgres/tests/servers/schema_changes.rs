//! Decodes a real server's stream after DDL has changed the catalog.

mod encodings;
mod keys;
mod types;

use std::time::Duration;

use serde_json::Value;
use tidewire_cdc::decode::{ChangeDecoder, DecoderNeed, DecoderOptions, TableLookup};
use tidewire_cdc::encode::{EncodeConfig, EncodedBatch, Encoder};
use tidewire_cdc::snapshot::TaskTable;
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_postgres::{SourceConnector, Sql, catalog};
use tidewire_shared::documents::spec::{
    Format, FormatKind, KeyChange, ObjectRule, PartitionPolicy,
};
use tidewire_shared::{Fault, Lsn, TableOid, Xid};
use tidewire_testbed::servers::postgres::Postgres;

use crate::support::{VERSIONS, server, source, sql, table, text};

const FORMATS: [FormatKind; 4] = [
    FormatKind::DebeziumJson,
    FormatKind::CanalJson,
    FormatKind::ShareplexJson,
    FormatKind::DtsAvro,
];

/// The state of the task while the statements of a case run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    /// The task started before the statements but has not decoded anything yet.
    Lagging,
    /// The task starts after the statements.
    Paused,
}

struct Decoded {
    batch: ChangeBatch,
    warnings: Vec<String>,
}

impl Decoded {
    fn encode(&self, kind: FormatKind) -> Result<EncodedBatch, Fault> {
        let mut encoder = Encoder::new(EncodeConfig {
            format: Format { kind, ..Format::default() },
            database: "shop".to_owned(),
            server_version: "15.0".to_owned(),
            partition: PartitionPolicy::ByPrimaryKey,
            key_change: KeyChange::Split,
            partitions: vec![4],
            record_bytes: 1 << 20,
            next_ordinal: 1,
            snapshot_marker: Default::default(),
            dead_letters: None,
            context: Default::default(),
        })?;
        let mut out = EncodedBatch::new();
        encoder.encode(&self.batch, 0, &mut out)?;
        Ok(out)
    }

    /// The value of the first record.
    fn json(&self, kind: FormatKind) -> Result<Value, Fault> {
        let out = self.encode(kind)?;
        Ok(serde_json::from_slice(out.value(&out.records[0])).expect("JSON"))
    }
}

/// Runs `setup` in an empty schema, then each of `statements` as a transaction, and only then
/// decodes their changes to table `t`.
async fn decode_after(server: &Postgres, task: Task, setup: &str, statements: &[&str]) -> Decoded {
    let reset = "DROP PUBLICATION IF EXISTS p; DROP SCHEMA public CASCADE; CREATE SCHEMA public";
    sql(server, &format!("{reset}; {setup}; CREATE PUBLICATION p FOR TABLE t")).await;
    let drop =
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active";
    sql(server, drop).await;
    let create = "SELECT slot_name::text \
         FROM pg_create_logical_replication_slot('s' || 't'::regclass::oid, 'pgoutput')";
    let slot = text(server, create).await;
    let source = source(server, 1);
    let mut connection = source.connect().await.expect("connection");
    let mut options = start_options(&mut connection, Lsn::ZERO).await;
    for statement in statements {
        sql(server, statement).await;
    }
    if task == Task::Paused {
        let now = tidewire_postgres::server::facts(&connection).await.expect("server");
        options = start_options(&mut connection, now.flush_lsn).await;
    }
    decode(&source, &slot, "p", options).await
}

/// What a task reads from the catalog when it starts.
async fn start_options(connection: &mut Sql, listed_at: Lsn) -> DecoderOptions {
    let rule = ObjectRule { tables: vec![table("t")], topic: "t".into(), ..ObjectRule::default() };
    let tables = catalog::tables(connection, &rule.tables).await.expect("tables");
    let oids: Vec<_> = tables.iter().map(|table| table.oid).collect();
    let published = tables.into_iter().map(|table| TaskTable {
        oid: table.oid,
        name: table.name,
        topic: rule.topic.clone(),
        inserts: true,
        is_outbox: false,
        keys: table.unique_keys,
    });
    let set = TableSet {
        listed_at,
        tables: published.collect(),
        types: catalog::column_types(connection, &oids).await.expect("types").into(),
        ..TaskTables::new(&[rule]).expect("rules").into()
    };
    DecoderOptions {
        charset: catalog::charset(connection).await.expect("charset"),
        ..DecoderOptions::new(set, Lsn::ZERO)
    }
}

/// Decodes `slot` up to the current end of the WAL.
async fn decode(
    source: &SourceConnector,
    slot: &str,
    publication: &str,
    options: DecoderOptions,
) -> Decoded {
    let mut connection = source.connect().await.expect("connection");
    let mut client = source.replicate().await.expect("replication");
    let end = client.server().await.expect("server").flush_lsn;
    if let Some(charset) = &options.charset {
        client.disable_conversion(charset.clone());
    }
    let (mut reader, _feedback) =
        client.start(slot, Lsn::ZERO, &[publication]).await.expect("stream");
    let (mut decoder, mut batch) = (ChangeDecoder::new(options), ChangeBatch::new());
    while batch.end.lsn < end {
        let raw = tokio::time::timeout(Duration::from_secs(60), reader.next());
        let raw = raw.await.expect("in time").expect("frames");
        let mut rest = &raw.bytes[..];
        loop {
            let fed = decoder.feed(rest, &mut batch).expect("decodes");
            rest = &rest[fed.consumed..];
            let DecoderNeed::Table(need) = fed.need else { break };
            let found = catalog::for_change(&mut connection, &need, &[need.oid]).await;
            let (mut tables, types) = found.expect("catalog");
            decoder.provide_types(types);
            decoder.provide(need.oid, tables.pop());
        }
    }
    Decoded { batch, warnings: decoder.take_warnings() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lookup_waits_until_the_streamed_transaction_is_visible() {
    let server = server(VERSIONS[0], &[]);
    let mut connection = source(&server, 1).connect().await.expect("connection");
    let (mut writer, oid, xid) = tokio::task::block_in_place(|| {
        let mut writer = server.address().connect().expect("writer");
        writer.batch_execute("CREATE TABLE t (id int)").expect("table");
        writer.batch_execute("BEGIN; ALTER TABLE t ADD PRIMARY KEY (id)").expect("key");
        let ids =
            writer.query_one("SELECT 't'::regclass::oid, txid_current()::oid", &[]).expect("IDs");
        (writer, TableOid(ids.get(0)), ids.get(1))
    });
    let need = TableLookup {
        oid,
        xid: Xid(xid),
        schema: "public".into(),
        name: "t".into(),
        types: Vec::new(),
    };
    let lookup =
        tokio::spawn(async move { catalog::for_change(&mut connection, &need, &[oid]).await });
    let waiting =
        "SELECT count(*)::text FROM pg_stat_activity WHERE query ~ '^SELECT EXISTS.*backend_xid'";
    while !lookup.is_finished() && text(&server, waiting).await == "0" {}
    tokio::task::block_in_place(move || writer.batch_execute("COMMIT").expect("commit"));
    let (tables, _) = lookup.await.expect("task").expect("catalog");
    assert_eq!(tables[0].unique_keys.len(), 1);
}
