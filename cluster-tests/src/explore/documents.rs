//! Draws the keys of a task document. `$run` stands for a name that is unique to the run.

use std::collections::BTreeSet;

use anyhow::Result;
use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::Value;

use super::script::{Script, Verb};
use super::settings::Settings;

/// The keys of every document. The headers show the order of records, and which a repair wrote.
pub(super) const COMMON: &str = "
    objects.0.tables: ['public.*']
    objects.1.tables: [other.steady]
    objects.1.topic: '$run-{database}.steady'
    format.headers: identity
    target.createTopics.enabled: true
    target.createTopics.partitions: 2
    target.createTopics.replicationFactor: 1
    target.createTopics.configs: {retention.ms: '-1'}";

/// The chance in percent that a key is set, and its values. ` & ` joins keys that belong together.
type Choice = (u32, &'static [&'static str]);

const CHOICES: &[Choice] = &[
    (
        100,
        &[
            "objects.0.topic: '$run-{table}'",
            "objects.0.topic: '$run-{database}.{table}'",
            "objects.0.topic: '$run-{database}.all'",
            "objects.0.topic: '$run-all'",
            r"objects.0.topic: '$run-{table}' &
              objects.0.topicRewrites: [{from: '(.*)_\d+', to: '{1}'}]",
            r"objects.0.topic: '$run-{table}' &
              objects.0.topicRewrites: [{from: '(.*)_\d+', to: '{1}'}]",
        ],
    ),
    (
        90,
        &[
            "snapshot.mode: initial",
            "snapshot.mode: initial & snapshot.onDrift: repair",
            "snapshot.mode: initial & snapshot.onDrift: repair",
            "snapshot.mode: initial & snapshot.marker: insert",
            "snapshot.mode: new_tables",
            "snapshot.onDrift: repair",
            "delivery: at_least_once",
        ],
    ),
    (40, &["partition: by_record_key", "partition: by_table", "partition: all_to_partition_0"]),
    (10, &["keyChange: keep"]),
    (5, &["format.key: none"]),
    (35, &["partitionedTables: leaves", "partitionedTables: leaves", "partitionedTables: root"]),
    (
        45,
        &[
            "objects.0.operations: [insert, update, delete, truncate]",
            "objects.0.operations: [insert, update, delete, truncate]",
            "objects.0.operations: [insert, update]",
            "objects.0.operations: [insert]",
        ],
    ),
    (15, &["objects.0.where: 'id NOT BETWEEN 3 AND 30'"]),
    (
        25,
        &[
            "objects.0.exclude: [public.u_3]",
            "objects.0.exclude: [public.u_1]",
            "objects.0.exclude: [public.p_1, public.p_2]",
        ],
    ),
    (10, &["objects.0.rename: {columns: {n: number}}"]),
    (10, &["objects.1.rename: {database: d, schema: s, table: t}"]),
    (
        45,
        &[
            "objects.0.masks: [{columns: [card], replace: '*'}]",
            "objects.0.masks: [{columns: [card], replace: '*', keepNull: true}]",
            "objects.0.masks: [{columns: [card], truncate: 2}]",
            "objects.0.masks: [{columns: [card], hash: {salt: {secret: salt}}}]",
            "objects.0.masks: [{columns: [card], hash: {salt: {secret: salt}}}]",
            r"objects.0.masks: [{matching: ['public\.p_1\.card'], replace: '*'}]",
            r"objects.0.masks: [{matching: ['.*\.card'],
              hash: {salt: {value: s}, algorithm: sha1, javaSerialization: true}}]",
        ],
    ),
    (
        35,
        &[
            "objects.0.columns: {exclude: [secret]}",
            r"objects.0.columns: {excludeMatching: ['.*\.secret']}",
            "objects.0.columns: {include: [id, code, uid, label, at, grp, n, doc, card]}",
            r"objects.0.columns: {includeMatching: ['.*\.(id|code|uid|label|at|grp|n|doc|card)']}",
        ],
    ),
    (
        40,
        &[
            "onBadRecord: {deadLetterTopic: $run-dead}",
            "onBadRecord: {deadLetterTopic: $run-dead} & limits.recordBytes: 2MB &
             target.createTopics.raiseSizeLimit: true & target.createTopics.compactAfter: 7d",
            "onBadRecord: {deadLetterTopic: $run-dead} & target.createTopics.compactAfter: 7d",
            "onBadRecord: {deadLetterTopic: $run-dead} & limits.recordBytes: 8KiB",
            "onBadRecord: {deadLetterTopic: $run-dead} & partition: by_primary_key &
             objects.0.partitionBy: [grp]",
        ],
    ),
    (45, &[EXISTING_PUBLICATION, EXISTING_PUBLICATION, "source.filterOn: server"]),
    (50, &["target.onTopicChange: accept", "target.onTopicChange: accept_growth"]),
    (10, &["schemaChanges: {topic: $run-schemas}"]),
    (10, &["source.heartbeat: {mode: table, table: other.heartbeat, interval: 1s}"]),
    (10, &["limits.rowsPerSecond: 500", "limits.bytesPerSecond: 1MiB"]),
    (10, &["target.compression: zstd", "target.compression: gzip", "target.compression: none"]),
    (15, &["dataPath: librdkafka"]),
    (30, &["source.catchUp: stream"]),
    (30, &["objects.0.escapeNames: true"]),
    (40, &["unpublishableTables: leave_out"]),
    (25, &["source.readFrom: standby"]),
    (20, &["format.oracleTypes: true"]),
];

const EXISTING_PUBLICATION: &str = "source.publication: {mode: existing, name: theirs}";

const EXACTLY_ONCE: &[Choice] = &[
    (10, &["atomic: true"]),
    (
        80,
        &[
            "snapshot.method: auto & snapshot.rowsPerSecond: 100",
            "snapshot.method: auto & snapshot.rowsPerSecond: 100",
            "snapshot.method: auto",
        ],
    ),
    (50, &["snapshot.parallelism: 2", "snapshot.parallelism: 4"]),
    (40, &["source.unchangedValues: fetch"]),
    (30, &["source.onSlotLoss: repair"]),
    (20, &["snapshot.deleteForeignRows: true"]),
    (20, &["snapshot.maxRepairRows: 5", "snapshot.maxRepairRows: 1000000"]),
];

const FORMATS: &[&str] = &[
    "format.type: debezium_json",
    "format.type: debezium_json",
    "format.type: debezium_json",
    "format.type: debezium_json",
    "format.type: debezium_json",
    "format.type: dts_avro & format.sourceTimestampUnit: s",
    "format.type: canal_json",
    "format.type: shareplex_json",
];

const DEBEZIUM: &[Choice] = &[
    (
        40,
        &[
            "format.flatten: {deletes: tombstone}",
            "format.flatten: {deletes: rewrite}",
            "format.flatten: {deletes: null_row}",
            "format.flatten: {deletes: drop, fields: [{name: __op, from: op}],
                              headers: [{name: __lsn, from: source.lsn}]}",
        ],
    ),
    (70, &["format.lsn: rising"]),
    (15, &["format.tombstones: false"]),
    (
        30,
        &[
            "format.schemas: true",
            "format.keyEncoding: string",
            "format.keyEncoding: json_with_schema",
            "format.valueEncoding: json_with_schema",
        ],
    ),
    (15, &["format.debeziumVersion: '3.7'", "format.nullAsDefault: true"]),
    (10, &[r"format.keyColumns: ['.*\.id']"]),
    (
        30,
        &[
            "format.decimal: string & format.binary: hex",
            "format.time: connect & format.interval: string",
            "format.unknownTypes: false",
            "format.fieldNames: avro & format.schemaNames: avro & format.topicPrefix: prefix",
        ],
    ),
    (
        15,
        &[
            "format.transactions: {topic: $run-transactions}",
            "format.heartbeats: {topic: $run-heartbeats, interval: 1s}",
            "format.messages: {topic: $run-messages, include: ['a.*']}",
            "format.messages: {topic: $run-messages, exclude: ['b.*']}",
        ],
    ),
];

/// An outbox needs another policy than `partitionBy` does.
const OUTBOXES: &[Choice] = &[
    (
        35,
        &[
            "snapshot.rowsPerSecond: 200 & partition: by_record_key & objects.2: {tables: [other.outbox],
             topic: '$run-event.{route}', outbox: {expandPayload: true, tombstoneIfEmpty: true,
             binaryPayload: true}}",
            "snapshot.rowsPerSecond: 200 & partition: by_record_key & objects.2: {tables: [other.outbox],
             topic: '$run-event.{route}', outbox: {id: id, route: aggregatetype, key: id,
             payload: payload, fields: [{name: f, column: type}],
             headers: [{name: h, column: type}]}}",
        ],
    ),
];

/// The first entry takes its tables. They get the column only later, so that the precheck passes.
const SHADOWED_RULE: &str =
    "{tables: ['public.t_*'], topic: $run-shadowed, masks: [{columns: [pin], replace: '*'}]}";

/// The entries for the schema `vault`. `$kept` and `$rest` stand for their places in the document.
const VAULT: &str =
    "$kept.tables: ['vault.kept_*'] & $kept.topic: '$run-vault.{database}.{table}' &
    $rest: {tables: ['vault.*', 'team_*.*'], exclude: ['vault.secret_*', 'vault.tmp_*', 'team_hr*.*'],
            topic: '$run-vault.{database}.{table}'}";

/// The restrictions of the first of those entries.
const VAULT_RESTRICTIONS: &[Choice] = &[
    (60, &["$kept.where: 'id < 0'"]),
    (40, &["$kept.columns: {exclude: [secret]}", "$kept.columns: {include: [id, n, card]}"]),
    (
        70,
        &[
            "$kept.masks: [{columns: [card], truncate: 2}]",
            "$kept.masks: [{columns: [card], truncate: 2}]",
            "$kept.masks: [{columns: [card], replace: '*'}]",
            "$kept.masks: [{columns: [card], hash: {salt: {value: s}, algorithm: sha256}}]",
        ],
    ),
];

/// The keys that are not drawn, with everything below them, and why.
const UNDRAWN: &[(&str, &str)] = &[
    ("apiVersion kind name source.database", "each run sets its own"),
    (
        "source.connection source.flavor source.hosts source.password source.tls source.url \
         source.user target.brokers target.connection target.properties target.security",
        "they only affect how a connection is made",
    ),
    ("displayName alerts retry source.walBudget", "they do not affect what is delivered"),
    ("source.slot start alreadyDelivered", "they skip changes on purpose, or only name the slot"),
    ("format.schemaRegistry", "the reader has no registry; Avro has its own tests"),
    ("format.hstore format.extensionTypes", "no table has an extension's type"),
    ("source.hypertables", "the server lacks TimescaleDB, which `cargo x apps` runs"),
];

/// Appends the `set` steps.
pub(super) fn draw(random: &mut StdRng, script: &mut Script) -> Result<()> {
    set(script, FORMATS.choose(random).copied());
    draw_from(CHOICES, random, script);
    let settings = Settings::of(script, "")?;
    if settings.is_debezium() {
        draw_from(DEBEZIUM, random, script);
    }
    if settings.is_debezium() && !settings.has_partition_by() {
        draw_from(OUTBOXES, random, script);
    }
    if settings.is_exactly_once() {
        draw_from(EXACTLY_ONCE, random, script);
        set(script, Some("snapshot.verifyInterval: 2s"));
    }
    if random.random_ratio(1, 5) {
        let index = 2 + usize::from(Settings::of(script, "")?.has_outbox());
        set(script, Some(&format!("objects.{index}: {SHADOWED_RULE}")));
    }
    if random.random_ratio(2, 3) {
        draw_vault(random, script)?;
    }
    Ok(())
}

fn draw_vault(random: &mut StdRng, script: &mut Script) -> Result<()> {
    let index = crate::items(&Settings::of(script, "")?.json()["objects"]).count();
    let first_step = script.steps.len();
    set(script, Some(VAULT));
    draw_from(VAULT_RESTRICTIONS, random, script);
    for step in &mut script.steps[first_step..] {
        let line = step.argument.replace("$kept", &format!("objects.{index}"));
        step.argument = line.replace("$rest", &format!("objects.{}", index + 1));
    }
    Ok(())
}

/// Replaces the keys that need a newer PostgreSQL than `major`.
pub(super) fn fit_to_server(script: &mut Script, major: u32) {
    for (key, first_major) in [("format.messages", 14), ("source.readFrom", 16)] {
        script.steps.retain(|step| major >= first_major || !step.argument.starts_with(key));
    }
    if major < 13 {
        set(script, Some("partitionedTables: leaves"));
    }
}

fn draw_from(choices: &[Choice], random: &mut StdRng, script: &mut Script) {
    for (percent, values) in choices {
        if random.random_ratio(*percent, 100) {
            set(script, values.choose(random).copied());
        }
    }
}

fn set(script: &mut Script, lines: Option<&str>) {
    for line in lines.into_iter().flat_map(|lines| lines.split(" &")) {
        script.push(Verb::Set, None, line);
    }
}

/// Returns those of a PostgreSQL task's `keys` that no script sets and no reason excuses.
pub fn unexplored_keys<'k>(keys: &[&'k str]) -> Result<Vec<&'k str>> {
    const SEEDS: u64 = 500;
    let mut drawn = BTreeSet::new();
    for script in (0..SEEDS).map(Script::draw) {
        add_keys("", Settings::of(&script, "run")?.json(), &mut drawn);
    }
    let excused: Vec<_> = UNDRAWN.iter().flat_map(|(keys, _)| keys.split_whitespace()).collect();
    let is_excused = |key: &str| {
        let mut below = excused.iter().filter_map(|parent| key.strip_prefix(parent));
        below.any(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    Ok(keys.iter().copied().filter(|key| !drawn.contains(*key) && !is_excused(key)).collect())
}

fn add_keys(path: &str, value: &Value, keys: &mut BTreeSet<String>) {
    keys.insert(path.to_owned());
    for item in crate::items(value) {
        add_keys(&format!("{path}[]"), item, keys);
    }
    for (key, value) in value.as_object().into_iter().flatten() {
        add_keys(format!("{path}.{key}").trim_start_matches('.'), value, keys);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_must_be_drawn_or_excused() {
        let keys = ["objects[].masks[].truncate", "source.tls.mode", "source.tlsVersion"];
        assert_eq!(unexplored_keys(&keys).unwrap(), ["source.tlsVersion"]);
    }
}
