//! Checks the exact error messages for invalid task documents.

use super::{Document, PLAIN};

/// Each case is the text to replace in `PLAIN`, its replacement and the expected error.
const CASES: &[(&str, &str, &str)] = &[
    (
        "apiVersion: tidewire/v1\n",
        "",
        "1:1: the key `apiVersion` is missing; add `apiVersion:`; `tidewire task explain --help` shows a whole document",
    ),
    (
        "tidewire/v1",
        "tidewire/v3",
        "1:13: apiVersion: unknown value `tidewire/v3`; did you mean `tidewire/v2`?",
    ),
    (
        "kind: postgres_to_kafka",
        "kind: postgres_to_kafak",
        "2:7: kind: unknown value `postgres_to_kafak`; did you mean `postgres_to_kafka`?",
    ),
    (
        "kind: postgres_to_kafka",
        "kind: 7",
        "2:7: kind: expected one of postgres_to_kafka, kafka_to_kafka, found a number; use one \
         of postgres_to_kafka, kafka_to_kafka",
    ),
    ("name: orders", "nmae: orders", "3:1: nmae: unknown key; did you mean `name`?"),
    (
        "name: orders",
        "name: Orders",
        "3:7: name: `Orders` is not a task name; use 1 to 64 characters from a-z, 0-9 and -, not \
         starting or ending with -",
    ),
    (
        "  database: shop",
        "  databse: shop",
        "6:3: source.databse: unknown key; did you mean `database`?",
    ),
    (
        "  database: shop",
        "  database: [shop, billing]",
        "6:13: source.database: is a list, but a task reads exactly one database; create one \
         task per database",
    ),
    (
        "  database: shop",
        "  database: 2024",
        "6:13: source.database: expected a string, found a number; put it in quotes",
    ),
    (
        "  database: shop",
        "  database: 'shop'# note",
        "6:19: comments must be separated from other tokens by whitespace; put a space before the #",
    ),
    ("  database: shop", "  database: \"\"", "6:13: source.database: is empty; provide a value"),
    (
        "  database: shop\n",
        "",
        "5:3: source: the key `database` is missing; add `database:`; `tidewire task explain --help` shows a whole document",
    ),
    (
        "  database: shop",
        "  database: shop\n  database: billing",
        "7:3: duplicate mapping key: database; fix the YAML syntax: indent with spaces, and put \
         a space after the colon in `key: value`",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  connection: shop-db",
        "5:10: source.hosts: cannot be combined with a connection; keep the registered \
         connection or the inline fields, not both\n\
         7:9: source.user: cannot be combined with a connection; keep the registered connection \
         or the inline fields, not both\n\
         9:13: source.password: cannot be combined with a connection; keep the registered \
         connection or the inline fields, not both",
    ),
    (
        "hosts: [db1:5432, db2]",
        "connection: shop-db",
        "7:9: source.user: cannot be combined with a connection; keep the registered connection \
         or the inline fields, not both\n\
         8:13: source.password: cannot be combined with a connection; keep the registered \
         connection or the inline fields, not both",
    ),
    ("[db1:5432, db2]", "[]", "5:10: source.hosts: is empty; add at least one entry"),
    (
        "[db1:5432, db2]",
        "5432",
        "5:10: source.hosts: expected one of a string, a list, found a number; use one of a \
         string, a list",
    ),
    (
        "[db1:5432, db2]",
        "[db1:54321234]",
        "5:11: source.hosts[0]: has an invalid port; use HOST:PORT with a port from 1 to 65535",
    ),
    (
        "[db1:5432, db2]",
        "[\"postgres://db1\"]",
        "5:11: source.hosts[0]: is a connection string, not an address; use HOST:PORT; a \
         PostgreSQL URL belongs in `url`",
    ),
    (
        "[db1:5432, db2]",
        "[db1:5432",
        "6:11: illegal placement of ':' indicator; fix the YAML syntax: indent with spaces, and \
         put a space after the colon in `key: value`",
    ),
    (
        "{env: PGPASSWORD}",
        "hunter2",
        "8:13: source.password: must be a secret reference, not a string; use {secret: NAME}, \
         {env: NAME}, {file: PATH} or, if it is not confidential, {value: TEXT}",
    ),
    (
        "{env: PGPASSWORD}",
        "{secret: Hunter2!}",
        "8:22: source.password.secret: is not a secret name; use 1 to 64 characters from \
         a-z, 0-9 and -, not starting or ending with -",
    ),
    (
        "{env: PGPASSWORD}",
        "{env: A, file: B}",
        "8:13: source.password: must have exactly one key; set one of env, file, value, secret, \
         oauth, awsIam",
    ),
    (
        "{env: PGPASSWORD}",
        "{envv: A}",
        "8:14: source.password.envv: unknown key; did you mean `env`?",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  tls: {mode: verify_full}",
        "8:15: source.tls.mode: unknown value `verify_full`; did you mean `verify-full`?",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  tls: {mode: prefer, ca: {file: ca.pem}}",
        "8:27: source.tls.ca: applies only with mode: verify-full or verify-ca or require; \
         remove it, or change `mode`",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  tls: {mode: verify-full, cert: {file: c.pem}}",
        "8:34: source.tls.cert: has no key; add `key`",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  flavor: polar",
        "8:11: source.flavor: unknown value `polar`; did you mean `polardb`?",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  slot: {mode: existing}",
        "8:9: source.slot: mode: existing requires a name; add `name`",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  slot: {mode: managed, name: a}",
        "8:31: source.slot.name: cannot be set with mode: managed; set mode: existing",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  slot: {name: My-Slot}",
        "8:16: source.slot.name: `My-Slot` is not a valid slot name; use the slot_name from \
         pg_replication_slots: at most 63 characters from a-z, 0-9 and _",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  slot: {mode: managed, failover: onn}",
        "8:35: source.slot.failover: unknown value `onn`; did you mean `on`?",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  heartbeat: {table: ops.beats}",
        "8:22: source.heartbeat.table: applies only with mode: table; remove it, or change \
         `mode`",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  heartbeat: {interval: 10}",
        "8:25: source.heartbeat.interval: `10` is not a duration; use a value such as 500ms, \
         10s, 5m or 12h",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  heartbeat: {interval: 5mn}",
        "8:25: source.heartbeat.interval: `5mn` is not a duration; use a value such as 500ms, \
         10s, 5m or 12h",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  heartbeat: {interval: 2h}",
        "8:25: source.heartbeat.interval: 2h is out of range; use a duration from 1s to 1h",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  walBudget: {warn: 60GiB}",
        "8:14: source.walBudget: `warn` (60GiB) is above `limit` (50GiB); lower `warn` or raise \
         `limit`",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  walBudget: {warn: 10GX}",
        "8:21: source.walBudget.warn: `10GX` is not a size; use a value such as 64KiB, 1MiB or \
         10GiB",
    ),
    (
        "  brokers: [k1:9092]",
        "  brokers: [k1:9092]\n  security: {protocol: sasl_ssl}",
        "11:13: target.security: the key `mechanism` is missing; add `mechanism:`; `tidewire \
         task explain --help` shows a whole document",
    ),
    (
        "  brokers: [k1:9092]",
        "  brokers: [k1:9092]\n  security: {protocol: plaintext, user: u}",
        "11:41: target.security.user: applies only with protocol: sasl_ssl or sasl_plaintext; \
         remove it, or change `protocol`",
    ),
    (
        "  brokers: [k1:9092]",
        "  brokers: [k1:9092]\n  security: {protocol: ssl, skipHostnameVerification: true}",
        "11:55: target.security.skipHostnameVerification: requires TLS and a ca; use protocol ssl or sasl_ssl and set `ca` to the brokers' certificate authority",
    ),
    (
        "  brokers: [k1:9092]",
        "  brokers: [k1:9092]\n  compression: lz5",
        "11:16: target.compression: unknown value `lz5`; did you mean `lz4`?",
    ),
    (
        "  brokers: [k1:9092]",
        "  brokers: [k1:9092]\n  createTopics: {enabled: true, partitions: 0}",
        "11:45: target.createTopics.partitions: 0 is out of range; use a positive number, or -1 for the brokers' default",
    ),
    (
        "  brokers: [k1:9092]",
        "  brokers: [k1:9092]\n  createTopics: {enabled: yes}",
        "11:27: target.createTopics.enabled: expected true or false, found a string; use true or \
         false",
    ),
    (
        "  brokers: [k1:9092]",
        "  brokers: [k1:9092]\n  onTopicChange: accept_grow",
        "11:18: target.onTopicChange: unknown value `accept_grow`; did you mean `accept_growth`?",
    ),
    (
        "  brokers: [k1:9092]",
        "  brokers: [k1:9092]\n  properties: {plugin.library.paths: /tmp/x.so}",
        "11:38: target.properties.plugin.library.paths: may not be set; allowed properties: \
         batch.num.messages, batch.size, broker.address.family, broker.address.ttl, \
         client.dns.lookup, client.id, client.rack, compression.level, connections.max.idle.ms, \
         linger.ms, metadata.max.age.ms, reconnect.backoff.max.ms, reconnect.backoff.ms, \
         retry.backoff.max.ms, retry.backoff.ms, socket.connection.setup.timeout.ms, \
         socket.keepalive.enable, socket.nagle.disable, socket.receive.buffer.bytes, \
         socket.send.buffer.bytes, topic.metadata.refresh.interval.ms",
    ),
    (
        "[public.orders, ",
        "[public.orders, \"public.\\\"order_*\", ",
        "12:29: objects[0].tables[1]: is missing a closing quote; close the quote, and escape \
         embedded quotes as \"\"",
    ),
    (
        "[public.orders, ",
        "[orders, ",
        "12:14: objects[0].tables[0]: has no schema; qualify it with a schema, such as \
         public.orders",
    ),
    (
        "[public.orders, ",
        "[a.b.c, ",
        "12:14: objects[0].tables[0]: has more than two parts; use SCHEMA.TABLE",
    ),
    (
        "[public.orders, ",
        "[public.or-ders, ",
        "12:14: objects[0].tables[0]: `or-ders` is not a valid unquoted name; put it in quotes: \
         'public.\"or-ders\"'",
    ),
    (
        "[public.orders, ",
        "['public.\"orders', ",
        "12:14: objects[0].tables[0]: is missing a closing quote; close the quote, and escape \
         embedded quotes as \"\"",
    ),
    (
        "[public.orders, ",
        "[public.orders, PUBLIC.Orders, ",
        "12:29: objects[0].tables[1]: public.orders is listed twice; list each table once",
    ),
    (
        "    topic: orders",
        "    topic: \"{tabel}\"",
        "13:12: objects[0].topic: unknown {tabel}; did you mean {table}?",
    ),
    (
        "    topic: orders",
        "    topic: \"{topic}\"",
        "13:12: objects[0].topic: unknown {topic}; placeholders are {database}, {schema}, {table}, {route}",
    ),
    (
        "    topic: orders",
        "    topic: \"{table\"",
        "13:12: objects[0].topic: `{table` contains an unmatched brace; placeholders are \
         {database}, {schema}, {table}, {route}",
    ),
    (
        "    topic: orders",
        "    topic: {table}",
        "13:12: objects[0].topic: expected a string, found a mapping; put the template in \
         quotes: \"{table}\"",
    ),
    (
        "    topic: orders",
        "    topic: orders/all",
        "13:12: objects[0].topic: `orders/all` is not a valid topic name; use at most 249 \
         characters from a-z, A-Z, 0-9, `.`, `_` and `-`",
    ),
    (
        "    topic: orders",
        "    topic: __tidewire_positions",
        "13:12: objects[0].topic: __tidewire_positions is an internal topic; choose another topic",
    ),
    (
        "    topic: orders",
        "    topic: orders\n    where: lower(note) = 'x'",
        "14:12: objects[0].where: calls the function lower; use only column names, numbers, \
         'strings', TRUE, FALSE, = <> < <= > >=, AND, OR, NOT, IS [NOT] NULL, [NOT] IN (…), \
         [NOT] BETWEEN … AND … and [NOT] LIKE",
    ),
    (
        "    topic: orders",
        "    topic: orders\n    exclude: [x]",
        "14:15: objects[0].exclude[0]: has no schema; qualify it with a schema, such as public.x",
    ),
    (
        "    topic: orders",
        "    topic: orders\n    exclude: [public.orders_old]",
        "14:14: objects[0].exclude: has no effect unless `tables` contains a pattern; remove it",
    ),
    (
        "    topic: orders",
        "    topic: orders\n    columns: {exclude: [secret], include: [id]}",
        "14:14: objects[0].columns: has both include and exclude; keep one of them",
    ),
    (
        "    topic: orders",
        "    topic: orders\n    rename: {columns: {a: c, b: c}}",
        "14:33: objects[0].rename.columns.b: renames two columns to the same name; give each \
         column a unique name",
    ),
    (
        "    topic: orders",
        "    topic: orders\n    operations: [insert, upsert]",
        "14:26: objects[0].operations[1]: unknown value `upsert`; did you mean `insert`?",
    ),
    (
        "    topic: orders",
        "    topic: orders\n    partitionBy: [id, id]",
        "14:23: objects[0].partitionBy[1]: is listed twice; list it once",
    ),
    (
        "    topic: orders",
        "    topic: orders\n    columns: {exclude: [id]}\n    partitionBy: [id]",
        "15:18: objects[0].partitionBy: column id is excluded by `columns`; include it, or \
         partition by another column",
    ),
    (
        "    topic: orders\nformat: {type: dts_avro}",
        "    topic: orders\n    partitionBy: [id]\nformat: {type: dts_avro}\npartition: by_table",
        "14:18: objects[0].partitionBy: has no effect with this partition policy; set partition: \
         by_primary_key, or remove it",
    ),
    (
        "type: dts_avro",
        "type: debezium_json, decimal: exact",
        "14:40: format.decimal: unknown value `exact`; expected one of: precise, string, double",
    ),
    (
        "type: dts_avro",
        "type: avro",
        "14:16: format.type: unknown value `avro`; expected one of: dts_avro, shareplex_json, \
         canal_json, debezium_json",
    ),
    (
        "type: dts_avro",
        "type: dts_avro, tombstones: true",
        "14:38: format.tombstones: applies only with type: debezium_json; remove it, or change \
         `type`",
    ),
    (
        "type: dts_avro",
        "type: shareplex_json, sourceTimestampUnit: s",
        "14:53: format.sourceTimestampUnit: applies only with type: dts_avro; remove it, or \
         change `type`",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\npartition: by_primray_key",
        "15:12: partition: unknown value `by_primray_key`; did you mean `by_primary_key`?",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\ndelivery: at_least_onze",
        "15:11: delivery: unknown value `at_least_onze`; did you mean `at_least_once`?",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nstart: latest",
        "15:8: start: unknown value `latest`; expected one of: now, {lsn: …}",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nstart: {lsn: 0/16B3748}",
        "15:14: start.lsn: requires an existing slot; add slot: {mode: existing, name: …}",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nstart: {lsn: nowhere}",
        "15:14: start.lsn: `nowhere` is not a valid LSN; use the form 0/16B3748",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nretry: {connection: 5m}",
        "15:21: retry.connection: 5m is out of range; use a duration from 10m to 24h",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nretry: {connection: 10m, other: 11m}",
        "15:8: retry: retry.other (11m) must not exceed retry.connection (10m); shorten `other` \
         or lengthen `connection`",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  slot: {mode: existing, name: mine}\n  walBudget: {atLimit: drop_slot}",
        "9:14: source.walBudget: atLimit: drop_slot requires a managed slot; set atLimit: alert, \
         or set source.slot.mode: managed",
    ),
    (
        "  user: tidewire",
        "  user: tidewire\n  walBudget: {limit: 0, atLimit: drop_slot}",
        "8:14: source.walBudget: atLimit: drop_slot requires a limit above zero; set `limit`, or \
         set atLimit: alert",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nretry: {other: 10 x}",
        "15:16: retry.other: `10 x` is not a duration; use a value such as 500ms, 10s, 5m or 12h",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nlimits: {rowsPerSecond: -1}",
        "15:25: limits.rowsPerSecond: -1 is out of range; use a number from 0 to \
         9223372036854775807",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nlimits: {recordBytes: -1}",
        "15:23: limits.recordBytes: `-1` is not a size; use a value such as 64KiB, 1MiB or \
         10GiB",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nlimits: {recordBytes: 1GiB}",
        "15:23: limits.recordBytes: 1GiB is out of range; use a size from 1B to 256MiB",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nalerts: [{name: late, when: {delayAbove: 30s, for: 1m}, to: []}]",
        "15:61: alerts[0].to: is empty; add at least one entry",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nalerts: [{name: late, when: {for: 1m}, to: [ops]}]",
        "15:29: alerts[0].when: has no condition; set one or more of `problem`, `delayAbove`, `phase`, \
         `health`, `walAbove`, `warning`",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nalerts: [{name: late, when: {health: degradd}, to: [ops]}]",
        "15:38: alerts[0].when.health: unknown value `degradd`; did you mean `degraded`?",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\ndelivery: at_least_once\nsnapshot: {mode: new_tables}",
        "16:18: snapshot.mode: snapshots require delivery: exactly_once; set snapshot.mode: \
         never, or use exactly_once with Kafka 2.5 or later",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: debezium_json}\nsnapshot: {marker: init}",
        "15:20: snapshot.marker: `init` applies only to the formats dts_avro and canal_json; use \
         auto or insert",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nalerts: [{name: a, when: {phase: Failed}, to: [ops]}, {name: a, when: {phase: Failed}, to: [ops]}]",
        "15:62: alerts[1].name: duplicate alert name; give each alert a unique name",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nalerts: [{name: a, when: {phase: Failed}, to: [ops, ops]}]",
        "15:53: alerts[0].to[1]: is listed twice; list it once",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nalerts: [{name: a, when: {phase: Failed}, to: [ops], repeat: 1s}]",
        "15:62: alerts[0].repeat: 1s is out of range; use a duration from 5m to 168h, or 0",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nalerts: [{name: late, when: {phase: Faild}, to: [ops]}]",
        "15:37: alerts[0].when.phase: unknown value `Faild`; did you mean `Failed`?",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nonBadRecord: {deadLetterTopic: orders}",
        "15:32: onBadRecord.deadLetterTopic: is also used for table changes; use a separate \
         topic for dead letters",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\ndelivery: at_least_once\natomic: true",
        "16:9: atomic: requires Kafka transactions; set atomic: false, or use exactly_once with \
         Kafka 2.5 or later",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nwalBudget: {warn: 1GiB}",
        "15:1: walBudget: unknown key; it belongs under `source`: `source.walBudget`",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\ncreateTopics: {enabled: true}",
        "15:1: createTopics: unknown key; it belongs under `target`: `target.createTopics`",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\nsoruce: 1",
        "15:1: soruce: unknown key; did you mean `source`?",
    ),
    (
        "format: {type: dts_avro}",
        "format: dts_avro",
        "14:9: format: expected a mapping, found a string; use a mapping, such as {type: …}",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\n\tx: 1",
        "15:2: while parsing a block mapping, did not find expected key; fix the YAML syntax: \
         indent with spaces, and put a space after the colon in `key: value`",
    ),
    (
        "format: {type: dts_avro}",
        "format: {type: dts_avro}\n---\na: 1",
        "16:1: contains more than one document; use `tidewire apply`",
    ),
];

#[test]
fn errors_include_location_path_and_remedy() {
    let mismatches = CASES.iter().filter_map(|(from, to, expected)| {
        let text = PLAIN.replacen(from, to, 1);
        assert_ne!(text, PLAIN, "{from}");
        let refused = Document::parse(&text).map_or_else(|it| it.to_string(), |_| String::new());
        (refused != *expected).then_some((*expected, refused))
    });
    assert_eq!(mismatches.collect::<Vec<_>>(), []);
}

/// A valid copy task.
pub(super) const MIRROR: &str = "\
apiVersion: tidewire/v1
kind: kafka_to_kafka
name: mirror
source: {brokers: [a:9092], properties: {client.id: x}}
target: {brokers: [b:9092], compression: keep}
start: {offsets: {orders: {0: 42, 1: 17}}}
existingData: stop
topics:
  - match: [orders, clicks_*]
    exclude: [clicks_tmp]
    rename: 'dr.{topic}'
partitions: keep
syncConfigs: {enabled: true, exclude: [retention.ms]}
shards: auto
delivery: exactly_once
";

/// Each case is the text to replace in `MIRROR`, its replacement and the expected error.
const MIRROR_CASES: &[(&str, &str, &str)] = &[
    (
        "rename: 'dr.{topic}'",
        "rename: everything",
        "11:13: topics[0].rename: maps several topics to the same name; use a template with \
         `{topic}`, or a separate rule for each topic",
    ),
    (
        "rename: 'dr.{topic}'",
        "rename: 'dr.{topics}'",
        "11:13: topics[0].rename: unknown {topics}; did you mean {topic}?",
    ),
    (
        "partitions: keep",
        "partitions: 12",
        "12:13: partitions: only `keep` is supported; remove it: a target topic has as many \
         partitions as its source topic",
    ),
    (
        "{enabled: true, exclude: [retention.ms]}",
        "false",
        "13:14: syncConfigs: expected a mapping, found a boolean; use syncConfigs: {enabled: \
         false}",
    ),
    (
        "shards: auto",
        "brokers: [a]",
        "14:1: brokers: unknown key; it belongs under `source` or `target`: `source.brokers`",
    ),
    (
        "topics:\n  - match: [orders, clicks_*]\n    exclude: [clicks_tmp]\n    rename: 'dr.{topic}'\n",
        "topics: [orders, clicks]\n",
        "8:10: topics[0]: `orders` is a name, not a rule; use `- match: [orders]`\n\
         8:18: topics[1]: `clicks` is a name, not a rule; use `- match: [clicks]`",
    ),
    (
        "clicks_tmp",
        "clicks tmp",
        "10:15: topics[0].exclude[0]: `clicks tmp` is not a valid topic name; use at most 249 \
         characters from a-z, A-Z, 0-9, `.`, `_` and `-`",
    ),
    (
        "clicks_tmp",
        r#""/tmp\d+/""#,
        "10:15: while parsing a quoted scalar, found unknown escape character; use single quotes, \
         in which a backslash is an ordinary character",
    ),
    ("shards: auto", "shards: 0", "14:9: shards: 0 is out of range; use a number from 1 to 1000"),
    (
        "existingData",
        "existingDate",
        "7:1: existingDate: unknown key; did you mean `existingData`?",
    ),
    ("stop\n", "apend\n", "7:15: existingData: unknown value `apend`; did you mean `append`?"),
    (
        "existingData: stop",
        "existingData: true",
        "7:15: existingData: expected one of stop, append, rewrite, found a boolean; use one of \
         stop, append, rewrite",
    ),
    ("shards: auto", "shards: atuo", "14:9: shards: unknown value `atuo`; did you mean `auto`?"),
    (
        "match: [orders, clicks_*]",
        "match: [orders, clicks_*, orders]",
        "9:31: topics[0].match[2]: `orders` is listed twice; list it once: a task copies each \
         topic to one target topic",
    ),
    (
        "{0: 42",
        "{x: 42",
        "6:31: start.offsets.orders.x: is not a partition number; use the form PARTITION: OFFSET",
    ),
    (
        "match: [orders, clicks_*]",
        "all: false",
        "9:5: topics[0]: must have exactly one topic selector; set either `match` or `all: true`",
    ),
    (
        "shards: auto",
        "syncGroups: {exclude: [app-test]}",
        "14:13: syncGroups: the key `match` is missing; add `match:`; `tidewire task explain --help` shows a whole document",
    ),
    (
        "{offsets: {orders: {0: 42, 1: 17}}}",
        "{timestamp: yesterday}",
        "6:20: start.timestamp: is not a valid timestamp; use the form 2026-01-01T00:00:00Z",
    ),
];

#[test]
fn copy_errors_include_location_path_and_remedy() {
    assert!(Document::parse(MIRROR).is_ok());
    for (from, to, expected) in MIRROR_CASES {
        let refused = Document::parse(&MIRROR.replacen(from, to, 1)).expect_err(to).to_string();
        assert_eq!(refused, *expected, "{to}");
    }
}

#[test]
fn source_and_target_accept_only_their_own_properties() {
    let read = |from: &str, to: &str| Document::parse(&MIRROR.replacen(from, to, 1));
    let (reads, writes) = ("{fetch.max.bytes: 1048576, client.id: x}", "{linger.ms: 5}");
    assert!(read("{client.id: x}", reads).is_ok());
    assert!(read("compression: keep", &format!("compression: keep, properties: {writes}")).is_ok());
    for (from, to, path) in [
        ("{client.id: x}", writes.to_owned(), "source.properties.linger.ms"),
        ("compression: keep", format!("properties: {reads}"), "target.properties.fetch.max.bytes"),
    ] {
        let refused =
            read(from, &to).expect_err("the property does not apply to this side").to_string();
        assert!(
            refused.contains(&format!("{path}: may not be set; allowed properties: ")),
            "{refused}"
        );
    }
}

#[test]
fn errors_never_repeat_a_password() {
    let cases = [
        "{value: [hunter2]}",
        "{value: {a: hunter2}}",
        "hunter2",
        "{valeu: hunter2}",
        "{value: \"hunter2}",
    ];
    for password in cases {
        let text = PLAIN.replace("{env: PGPASSWORD}", password);
        let refused = Document::parse(&text).expect_err(password).to_string();
        assert!(!refused.contains("hunter2"), "{refused}");
    }
}
