//! Translates single message transforms.

use fancy_regex::{Captures, Regex};
use serde_json::{Value, json};
use tidewire_shared::documents::spec::{NameRegex, Outbox, TopicRewrite};

use super::DebeziumRelease;
use super::fields::FieldTransforms;
use super::properties::REMOVED;
use crate::translation::ConnectorTranslation;

/// What to do instead of a transform that is not supported.
const ALTERNATIVES: [(&str, &str); 6] = [
    (
        "MaskField",
        "apply it to values, after ExtractNewRecordState and before ReplaceField, or use column.mask.with.N.chars",
    ),
    (
        "ReplaceField",
        "apply it to values once, after ExtractNewRecordState, or use column.exclude.list",
    ),
    ("Filter", "filter rows with `objects[].where`"),
    ("ByLogicalTableRouter", "use RegexRouter, which leaves keys and schema names unchanged"),
    ("Cast", "use decimal.handling.mode, or convert the value in consumers"),
    ("ExtractTopic", "route rows with `objects[].outbox`"),
];

/// The transforms that belong to table rules.
#[derive(Default)]
pub(super) struct TransformChain {
    pub(super) rewrites: Vec<TopicRewrite>,
    pub(super) router: Option<EventRouter>,
    pub(super) fields: FieldTransforms,
}

/// An outbox event router.
pub(super) struct EventRouter {
    pub(super) outbox: Value,
    pub(super) topic: String,
    /// The number of rewrites that come before it.
    pub(super) position: usize,
    /// Without a predicate, the router applies to all topics.
    pub(super) predicate: Option<TopicPredicate>,
}

/// Kafka Connect's `TopicNameMatches`, which selects the topics that a transform applies to.
pub(super) struct TopicPredicate {
    pub(super) pattern: NameRegex,
    /// Whether the transform applies to the topics that do not match.
    pub(super) is_negated: bool,
}

pub(super) fn translate(
    translation: &mut ConnectorTranslation<'_>,
    release: DebeziumRelease,
) -> TransformChain {
    let mut chain = TransformChain::default();
    for alias in translation.list("transforms") {
        let prefix = format!("transforms.{alias}.");
        let key = format!("transforms.{alias}.type");
        let class = translation.required(&key);
        let is_flat = !translation.document.get("format.flatten").is_null();
        // MaskField and ReplaceField see the columns only in a flattened row that neither an outbox
        // router nor a ReplaceField has changed.
        let sees_columns = is_flat && chain.router.is_none() && !chain.fields.is_replaced();
        match class.as_str() {
            "org.apache.kafka.connect.transforms.MaskField$Value" if sees_columns => {
                chain.fields.mask(translation, &prefix);
            }
            "org.apache.kafka.connect.transforms.ReplaceField$Value" if sees_columns => {
                chain.fields.replace(translation, &prefix);
            }
            "io.debezium.transforms.ExtractNewRecordState" if !is_flat => {
                flatten(translation, &prefix, release)
            }
            "io.debezium.transforms.outbox.EventRouter" if !is_flat && chain.router.is_none() => {
                chain.router = Some(router(translation, &prefix, chain.rewrites.len()));
            }
            "org.apache.kafka.connect.transforms.RegexRouter" => {
                chain.rewrites.extend(rewrite(translation, &prefix))
            }
            _ => {
                let known = ALTERNATIVES.iter().find(|(name, _)| class.contains(name));
                let remedy = known
                    .map_or("apply it in consumers or in a stream processor", |(_, remedy)| remedy);
                let is_misplaced = class.ends_with("Router") && class.contains("outbox")
                    || class.ends_with(".ExtractNewRecordState");
                let place = if is_misplaced { " after the transforms before it" } else { "" };
                translation.refuse(&key, format!("`{class}` is not supported{place}"), remedy);
                translation.ignore_all(&prefix, REMOVED);
            }
        }

        translation.only_default(
            &format!("{prefix}predicate"),
            "",
            "import one connector for each set of tables",
        );
        translation
            .ignore_all(&format!("{prefix}plugin.version"), "they tune Kafka Connect or Debezium");
        for unknown in translation.keys(&prefix) {
            translation.only_default(&unknown, "", "remove it if it does not affect the records");
        }
    }
    chain
}

/// Translates ExtractNewRecordState. From release 2.5, `delete.tombstone.handling.mode` decides
/// what a delete becomes. If it is unset, releases before 3.2 use two older properties instead.
fn flatten(translation: &mut ConnectorTranslation<'_>, prefix: &str, release: DebeziumRelease) {
    let key = |name: &str| format!("{prefix}{name}");
    let [current, deletes, drops] =
        ["delete.tombstone.handling.mode", "delete.handling.mode", "drop.tombstones"].map(key);
    if release < (2, 5) {
        translation.ignore(&current, REMOVED);
    }

    // Each mode maps to the value of `format.flatten.deletes`, and whether tombstones are kept.
    let modes = [
        ("tombstone", ("null_row", false)),
        ("drop", ("drop", false)),
        ("delete-to-tombstone", ("tombstone", false)),
        ("rewrite", ("rewrite", false)),
        ("rewrite-with-tombstone", ("rewrite", true)),
    ];
    let mode = translation
        .choice(&current, &modes)
        .or_else(|| (release >= (3, 2)).then_some(("null_row", false)));
    let (mode, keeps_tombstones) = mode.unwrap_or_else(|| {
        let mode = translation
            .choice(&deletes, &[("drop", "drop"), ("none", "null_row"), ("rewrite", "rewrite")]);
        (mode.unwrap_or("drop"), translation.flag(&drops) == Some(false))
    });
    translation.ignore(&deletes, REMOVED);
    translation.ignore(&drops, REMOVED);

    translation.document.set("format.flatten.deletes", mode);
    if !keeps_tombstones {
        translation.document.set("format.tombstones", false);
    }

    for list in ["fields", "headers"] {
        let key = key(&format!("add.{list}"));
        let name_prefix =
            translation.text_or_empty(&format!("{key}.prefix")).unwrap_or_else(|| "__".to_owned());
        let added: Vec<_> =
            translation.list(&key).iter().map(|entry| added_field(&name_prefix, entry)).collect();
        translation.set(
            &format!("format.flatten.{list}"),
            Some(added).filter(|added| !added.is_empty()),
            &key,
        );
    }

    if translation.document.get("format.nullAsDefault") == false {
        translation
            .ignore(&key("replace.null.with.default"), "the converter decides what NULL becomes");
    }
    translation.only_default(
        &key("replace.null.with.default"),
        "true",
        "also set value.converter.replace.null.with.default=false",
    );
    translation.only_default(&key("route.by.field"), "", "route rows with EventRouter");
    translation.only_default(&key("drop.fields.from.key"), "false", "remove it");
    translation.only_default(&key("drop.fields.keep.schema.compatible"), "true", "remove it");
}

/// Translates an entry such as `op`, `source.ts_ms` or `lsn:position`.
fn added_field(prefix: &str, entry: &str) -> Value {
    let (path, name) = entry.split_once(':').unwrap_or((entry, ""));
    let parent = match path {
        "id" | "total_order" | "data_collection_order" => "transaction.",
        _ if path == "op" || path.starts_with("ts_") || path.contains('.') => "",
        _ => "source.",
    };
    let name = if name.is_empty() { path.replace('.', "_") } else { name.to_owned() };
    json!({"name": format!("{prefix}{name}"), "from": format!("{parent}{path}")})
}

/// Translates an outbox EventRouter, which follows `position` topic rewrites.
fn router(
    translation: &mut ConnectorTranslation<'_>,
    prefix: &str,
    position: usize,
) -> EventRouter {
    let key = |name: &str| format!("{prefix}{name}");
    let mut outbox = json!({});
    for (name, field) in [
        ("table.field.event.id", "id"),
        ("table.field.event.key", "key"),
        ("table.field.event.payload", "payload"),
        ("route.by.field", "route"),
    ] {
        outbox[field] =
            json!(translation.text(&key(name)).as_deref().map(tidewire_document::quote_identifier));
    }
    outbox["expandPayload"] = json!(translation.flag(&key("table.expand.json.payload")));
    outbox["tombstoneIfEmpty"] = json!(translation.flag(&key("route.tombstone.on.empty.payload")));

    let placements = key("table.fields.additional.placement");
    let mut headers = Vec::new();
    let mut fields = Vec::new();
    for entry in translation.list(&placements) {
        // An entry is `COLUMN:PLACEMENT` or `COLUMN:PLACEMENT:NAME`. The name defaults to the
        // column.
        let parts: Vec<_> = entry.split(':').map(str::trim).collect();
        let column = parts.first().unwrap_or(&"");
        let name = parts.get(2).or_else(|| parts.first());
        let added = json!({"name": name, "column": tidewire_document::quote_identifier(column)});
        match parts.get(1).copied() {
            Some("header") => headers.push(added),
            Some("envelope") => fields.push(added),
            _ => translation.refuse(
                &placements,
                format!("`{entry}` is not supported"),
                "use COLUMN:header:NAME or COLUMN:envelope:NAME",
            ),
        }
    }
    for (field, list) in [("headers", headers), ("fields", fields)] {
        outbox[field] = json!(Some(list).filter(|list| !list.is_empty()));
    }

    for name in [
        "table.field.event.type",
        "table.field.event.payload.id",
        "table.op.invalid.behavior",
        "tracing.",
    ] {
        translation.ignore_all(&key(name), "the outbox router does not use them for its records");
    }
    translation.only_default(
        &key("table.fields.additional.error.on.missing"),
        "true",
        "add the columns to every outbox table",
    );
    translation.only_default(
        &key("table.json.payload.null.behavior"),
        "ignore",
        "remove it if consumers treat absent members as null",
    );

    if translation
        .text(&key("route.topic.regex"))
        .is_some_and(|regex| regex != "(?<routedByValue>.*)")
    {
        translation.refuse(
            &key("route.topic.regex"),
            "is supported only with its default",
            "rename the topics with a RegexRouter after this transform",
        );
    }

    let topic = translation
        .text(&key("route.topic.replacement"))
        .unwrap_or_else(|| "outbox.event.$1".to_owned());
    let topic = topic.replace("${routedByValue}", Outbox::ROUTE).replace("$1", Outbox::ROUTE);
    EventRouter { outbox, topic, position, predicate: read_predicate(translation, prefix) }
}

/// Reads the predicate of the transform whose properties start with `prefix`.
fn read_predicate(
    translation: &mut ConnectorTranslation<'_>,
    prefix: &str,
) -> Option<TopicPredicate> {
    let alias = translation.text(&format!("{prefix}predicate"))?;
    let is_negated = translation.flag(&format!("{prefix}negate")) == Some(true);
    // Mark the list of predicates as read.
    translation.raw("predicates");
    let key = format!("predicates.{alias}.type");
    if !translation.required(&key).ends_with("TopicNameMatches") {
        translation.refuse(&key, "is not supported", "use TopicNameMatches");
        return None;
    }
    let pattern = regex(translation, &format!("predicates.{alias}.pattern"))?;
    Some(TopicPredicate { pattern, is_negated })
}

/// Translates a RegexRouter. Java's `$1` and `${name}` in the replacement become `{1}` and
/// `{name}`, and its backslash escapes are removed.
fn rewrite(translation: &mut ConnectorTranslation<'_>, prefix: &str) -> Option<TopicRewrite> {
    // `${name}` refers to a group here.
    let replacement = translation.raw(&format!("{prefix}replacement")).unwrap_or_default();
    let from = regex(translation, &format!("{prefix}regex"))?;
    let reference = Regex::new(r"\$(\d)|\$\{(\w+)\}|\\(.)").expect("a valid expression");
    let to = reference.replace_all(replacement.trim(), |groups: &Captures<'_, str>| {
        match groups.get(1).or_else(|| groups.get(2)) {
            Some(group) => format!("{{{}}}", group.as_str()),
            None => groups.get(3).map_or("", |group| group.as_str()).to_owned(),
        }
    });
    Some(TopicRewrite { from, to: to.into_owned() })
}

fn regex(translation: &mut ConnectorTranslation<'_>, key: &str) -> Option<NameRegex> {
    let text = translation.required(key);
    translation.regex(key, text)
}
