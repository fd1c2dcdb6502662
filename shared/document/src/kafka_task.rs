//! Parses a `kafka_to_kafka` document.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::spec::{
    Compression, ExistingData, KafkaSource, KafkaStart, KafkaTarget, KafkaTask, NamePattern,
    Shards, StartOffset, SyncConfigs, SyncGroups, TopicRule,
};

use super::alerts::{COMMON_CONDITIONS, alerts};
use super::cursor::{Cursor, Keys, ParseResult};
use super::postgres_task::LIMITS_SECTION;
use super::{objects, postgres_task, source, target};

const KEYS: &[&str] = &[
    "apiVersion",
    "kind",
    "name",
    "displayName",
    "source",
    "target",
    "start",
    "existingData",
    "topics",
    "partitions",
    "syncConfigs",
    "syncGroups",
    "syncAcls",
    "shards",
    "delivery",
    "retry",
    "limits",
    "alerts",
];

const SOURCE: &[&str] = &["connection", "brokers", "security", "properties"];
const TARGET: &[&str] = &["connection", "brokers", "security", "compression", "properties"];

pub(super) const EXISTING_DATA: [(&str, ExistingData); 3] = [
    ("stop", ExistingData::Stop),
    ("append", ExistingData::Append),
    ("rewrite", ExistingData::Rewrite),
];

pub(super) const COMPRESSIONS: [(&str, Compression); 6] = [
    ("keep", Compression::Keep),
    ("none", Compression::None),
    ("gzip", Compression::Gzip),
    ("snappy", Compression::Snappy),
    ("lz4", Compression::Lz4),
    ("zstd", Compression::Zstd),
];

pub(super) fn task(cursor: &Cursor<'_>, warnings: &mut Vec<String>) -> ParseResult<KafkaTask> {
    let keys =
        cursor.keys_with_nested(KEYS, &[("source", SOURCE), ("target", TARGET), LIMITS_SECTION])?;
    keys.get_or("partitions", (), partitions)?;
    Ok(KafkaTask {
        name: keys.require("name")?.parsed()?,
        display_name: keys.get_or("displayName", "", Cursor::text)?.to_owned(),
        source: parse_source(&keys.require("source")?, warnings)?,
        target: parse_target(&keys.require("target")?, warnings)?,
        start: start(&keys)?,
        existing_data: keys
            .get_or("existingData", ExistingData::Stop, |at| at.keyword(&EXISTING_DATA))?,
        topics: topics(&keys.require("topics")?)?,
        sync_configs: sync_configs(&keys)?,
        sync_groups: keys.get_or("syncGroups", SyncGroups::default(), sync_groups)?,
        sync_acls: keys.get_or("syncAcls", false, Cursor::boolean)?,
        shards: shards(&keys)?,
        delivery: postgres_task::delivery(&keys)?,
        retry: postgres_task::retry(&keys)?,
        limits: postgres_task::limits(&keys)?,
        alerts: alerts(&keys, COMMON_CONDITIONS)?,
    })
}

fn partitions(cursor: &Cursor<'_>) -> ParseResult<()> {
    match cursor.as_text() {
        Some("keep") => Ok(()),
        _ => cursor.error(
            "only `keep` is supported",
            "remove it: a target topic has as many partitions as its source topic",
        ),
    }
}

fn parse_source(cursor: &Cursor<'_>, warnings: &mut Vec<String>) -> ParseResult<KafkaSource> {
    let keys = cursor.keys(SOURCE)?;
    let properties = keys.get_or("properties", BTreeMap::new(), target::source_properties)?;
    let connection = source::connection(&keys, &["brokers", "security"])?;
    if connection.is_some() {
        return Ok(KafkaSource { connection, properties, ..KafkaSource::default() });
    }
    let mut source = KafkaSource { properties, ..KafkaSource::default() };
    target::endpoint(&keys, warnings)?.fill_source(&mut source);
    Ok(source)
}

fn parse_target(cursor: &Cursor<'_>, warnings: &mut Vec<String>) -> ParseResult<KafkaTarget> {
    let keys = cursor.keys(TARGET)?;
    let connection = source::connection(&keys, &["brokers", "security"])?;
    let mut target = KafkaTarget {
        compression: keys
            .get_or("compression", Compression::Keep, |at| at.keyword(&COMPRESSIONS))?,
        properties: keys.get_or("properties", BTreeMap::new(), target::properties)?,
        ..KafkaTarget::default()
    };
    if connection.is_some() {
        target.connection = connection;
    } else {
        target::endpoint(&keys, warnings)?.fill(&mut target);
    }
    Ok(target)
}

fn start(keys: &Keys<'_>) -> ParseResult<KafkaStart> {
    let Some(cursor) = keys.get("start") else { return Ok(KafkaStart::Earliest) };
    if cursor.as_text().is_some() {
        let latest = cursor.keyword(&[("earliest", false), ("latest", true)])?;
        return Ok(if latest { KafkaStart::Latest } else { KafkaStart::Earliest });
    }
    let keys = cursor.keys(&["timestamp", "offsets"])?;
    match (keys.get("timestamp"), keys.get("offsets")) {
        (Some(at), None) => match at.as_text().map(str::parse::<jiff::Timestamp>) {
            Some(Ok(time)) => Ok(KafkaStart::Timestamp(time.as_millisecond())),
            Some(Err(_)) | None => {
                at.error("is not a valid timestamp", "use the form 2026-01-01T00:00:00Z")
            }
        },
        (None, Some(at)) => offsets(&at).map(KafkaStart::Offsets),
        _ => {
            cursor.error("must have exactly one start position", "set either timestamp or offsets")
        }
    }
}

fn offsets(cursor: &Cursor<'_>) -> ParseResult<Vec<StartOffset>> {
    let mut starts = Vec::new();
    for (topic, partitions) in cursor.entries()? {
        for (partition, at) in partitions.entries()? {
            let Ok(partition) = partition.parse::<u32>() else {
                return at.error("is not a partition number", "use the form PARTITION: OFFSET");
            };
            let offset = at.integer(0, i64::MAX)?;
            starts.push(StartOffset { topic: topic.to_owned(), partition, offset });
        }
    }
    starts.sort();
    Ok(starts)
}

fn topics(cursor: &Cursor<'_>) -> ParseResult<Vec<TopicRule>> {
    let entries = cursor.non_empty_list()?;
    if let Some(names) = entries.iter().map(Cursor::as_text).collect::<Option<Vec<_>>>() {
        let remedy = format!("use `- match: [{}]`", names.join(", "));
        return cursor.error("must be a list of rules, not of names", remedy);
    }
    let mut seen = BTreeSet::new();
    entries.iter().map(|entry| rule(entry, &mut seen)).collect()
}

/// Parses a topic rule. An exact name may appear in only one rule, because each source topic has
/// one target topic.
fn rule(cursor: &Cursor<'_>, seen: &mut BTreeSet<String>) -> ParseResult<TopicRule> {
    let keys = cursor.keys(&["match", "all", "exclude", "rename"])?;
    let all = keys.get_or("all", false, Cursor::boolean)?;
    if all == keys.get("match").is_some() {
        return cursor
            .error("must have exactly one topic selector", "set either `match` or `all: true`");
    }
    let topics = match keys.get("match") {
        Some(at) => at.non_empty_list()?.iter().map(topic).collect::<ParseResult<Vec<_>>>()?,
        None => Vec::new(),
    };
    for (at, topic) in keys.get("match").iter().flat_map(Cursor::list).flatten().zip(&topics) {
        if let NamePattern::Exact(name) = topic
            && !seen.insert(name.clone())
        {
            let remedy = "list it once: a task copies each topic to one target topic";
            return at.error(format_args!("{name} is listed twice"), remedy);
        }
    }
    let exclude = excluded(&keys, topic)?;
    let rename = keys.get_or("rename", TopicRule::SAME_NAME.to_owned(), renamed)?;
    if let Some(at) = keys.get("rename")
        && !rename.contains(TopicRule::SAME_NAME)
        && !matches!(topics.as_slice(), [NamePattern::Exact(_)])
    {
        return at.error(
            "maps several topics to the same name",
            "use a template with `{topic}`, or a separate rule for each topic",
        );
    }
    Ok(TopicRule { topics, exclude, rename })
}

fn excluded(
    keys: &Keys<'_>,
    pattern: fn(&Cursor<'_>) -> ParseResult<NamePattern>,
) -> ParseResult<Vec<NamePattern>> {
    match keys.get("exclude") {
        Some(at) => at.list()?.iter().map(pattern).collect(),
        None => Ok(Vec::new()),
    }
}

/// Parses a topic name or pattern.
fn topic(cursor: &Cursor<'_>) -> ParseResult<NamePattern> {
    let text = cursor.non_empty_text()?;
    objects::validate_name(cursor, text, &text.replace(['*', '?'], "x"))?;
    pattern(cursor)
}

/// Parses an exact name, or a pattern with `*` and `?`.
fn pattern(cursor: &Cursor<'_>) -> ParseResult<NamePattern> {
    let text = cursor.non_empty_text()?;
    Ok(match text.contains(['*', '?']) {
        true => NamePattern::Glob(text.to_owned()),
        false => NamePattern::Exact(text.to_owned()),
    })
}

/// Parses a target topic name or name template.
fn renamed(cursor: &Cursor<'_>) -> ParseResult<String> {
    let (text, plain) = cursor.template(&["topic"])?;
    objects::validate_topic(cursor, text, &plain)
}

fn sync_configs(keys: &Keys<'_>) -> ParseResult<SyncConfigs> {
    let mut sync = SyncConfigs::default();
    let Some(cursor) = keys.get("syncConfigs") else { return Ok(sync) };
    if let Ok(enabled) = cursor.boolean() {
        let remedy = format!("use syncConfigs: {{enabled: {enabled}}}");
        return cursor.error("expected a mapping, found a boolean", remedy);
    }
    let keys = cursor.keys(&["enabled", "exclude"])?;
    sync.enabled = keys.get_or("enabled", sync.enabled, Cursor::boolean)?;
    if let Some(at) = keys.get("exclude") {
        let names = at.list()?;
        let names = names.iter().map(|name| Ok(name.non_empty_text()?.to_owned()));
        sync.exclude = names.collect::<ParseResult<_>>()?;
    }
    Ok(sync)
}

fn sync_groups(cursor: &Cursor<'_>) -> ParseResult<SyncGroups> {
    let keys = cursor.keys(&["match", "exclude"])?;
    let groups =
        keys.require("match")?.non_empty_list()?.iter().map(pattern).collect::<ParseResult<_>>()?;
    Ok(SyncGroups { groups, exclude: excluded(&keys, pattern)? })
}

fn shards(keys: &Keys<'_>) -> ParseResult<Shards> {
    match keys.get("shards") {
        None => Ok(Shards::Auto),
        Some(at) if at.as_text().is_some() => at.keyword(&[("auto", Shards::Auto)]),
        Some(at) => {
            let count = at.integer(1, i64::from(Shards::MAX))?;
            Ok(Shards::Count(u32::try_from(count).unwrap_or(Shards::MAX)))
        }
    }
}
