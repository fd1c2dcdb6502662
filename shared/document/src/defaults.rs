//! The defaults of `tidewire/v2`.
//!
//! The reader fills them into a document, and then treats it like one of `tidewire/v1`. A key that
//! has no entry here, or whose condition does not hold, has the default of its spec type.

use serde_json::{Value, json};
use tidewire_shared::documents::spec::ObjectRule;
use tidewire_shared::documents::topic_name;

use self::Condition::{
    AllTopics, Always, Compactable, CreatesTopics, DebeziumJson, DtsAvro, ExactlyOnce,
    ExistingSlot, ManagedSlot, NoDebeziumVersion, OwnDebeziumJson, Snapshots,
};
use crate::kind::{ApiVersion, CDC, COPY, DocumentKind};
use crate::node::{DocumentNode, NodeData};
use crate::{path, rules};

/// The key that leaves the topics of other services out of a copy.
pub(crate) const EXCLUDE_SERVICE_TOPICS: &str = "excludeServiceTopics";
const ON_BAD_RECORD: &str = "onBadRecord";
const CREATE_TOPICS: &str = "target.createTopics";

/// The default of one key.
pub(crate) struct Entry {
    /// The path of the key. `[]` stands for each entry of a list.
    pub(crate) path: &'static str,
    /// The default value, as a document would write it.
    pub(crate) value: &'static str,
    pub(crate) condition: Condition,
}

const fn entry(path: &'static str, value: &'static str, condition: Condition) -> Entry {
    Entry { path, value, condition }
}

const OF_CDC: &[Entry] = &[
    entry("source.unchangedValues", "fetch", ExactlyOnce),
    entry("source.hypertables", "true", Always),
    entry("target.compression", "gzip", Always),
    entry("target.createTopics.enabled", "true", Always),
    entry("target.createTopics.compactAfter", "7d", Compactable),
    entry("target.createTopics.raiseSizeLimit", "true", CreatesTopics),
    entry("limits.recordBytes", "8MB", CreatesTopics),
    entry(ON_BAD_RECORD, "{deadLetterTopic: DATABASE.dead-letters}", CreatesTopics),
    entry("objects[].escapeNames", "true", NoDebeziumVersion),
    entry("unpublishableTables", "leave_out", Always),
    entry("format.type", "debezium_json", Always),
    entry("format.decimal", "string", OwnDebeziumJson),
    entry("format.extensionTypes", "true", OwnDebeziumJson),
    entry("format.lsn", "rising", DebeziumJson),
    entry("format.oracleTypes", "true", NoDebeziumVersion),
    entry("snapshot.mode", "initial", ManagedSlot),
    entry("snapshot.mode", "new_tables", ExistingSlot),
    // The DTS SDK does not know the operation INIT.
    entry("snapshot.marker", "insert", DtsAvro),
    entry("snapshot.method", "auto", Snapshots),
    entry("snapshot.onDrift", "repair", Snapshots),
    entry("snapshot.maxRepairRows", "1000000", ExactlyOnce),
    entry("snapshot.verifyInterval", "7d", ExactlyOnce),
];

const OF_COPY: &[Entry] = &[entry("topics[].excludeServiceTopics", "true", AllTopics)];

pub(crate) fn entries(kind: &DocumentKind) -> &'static [Entry] {
    match kind.name {
        name if name == CDC.name => OF_CDC,
        name if name == COPY.name => OF_COPY,
        _ => &[],
    }
}

/// When a default applies. The text is that of the key reference.
#[derive(Clone, Copy, Debug, strum::Display)]
pub(crate) enum Condition {
    #[strum(to_string = "always")]
    Always,
    #[strum(to_string = "with `exactly_once`")]
    ExactlyOnce,
    #[strum(to_string = "with `exactly_once` and a managed slot")]
    ManagedSlot,
    /// The task has `exactly_once` and an existing slot. It continues where another reader has
    /// stopped, so its topics already have the existing rows.
    #[strum(to_string = "with `exactly_once` and an existing slot")]
    ExistingSlot,
    /// The task takes snapshots. Without a snapshot, a repair would deliver existing rows that the
    /// user does not want.
    #[strum(to_string = "unless `snapshot.mode` is `never`")]
    Snapshots,
    #[strum(to_string = "if the task creates topics")]
    CreatesTopics,
    #[strum(to_string = "if the task creates topics and fetches values, unless the format is \
            `shareplex_json` or `createTopics.configs` sets a cleanup policy or a retention")]
    Compactable,
    #[strum(to_string = "with `dts_avro`")]
    DtsAvro,
    #[strum(to_string = "with `debezium_json`")]
    DebeziumJson,
    /// The format is `debezium_json`, and does not reproduce a particular release of Debezium.
    #[strum(to_string = "with `debezium_json`, unless `debeziumVersion` is set")]
    OwnDebeziumJson,
    #[strum(to_string = "unless `debeziumVersion` is set")]
    NoDebeziumVersion,
    #[strum(to_string = "with `all: true` or the pattern `*`")]
    AllTopics,
}

/// The defaults that follow from one document, which may be incomplete or invalid.
#[derive(Clone, Copy)]
pub(crate) struct Defaults<'a> {
    document: &'a Value,
    entries: &'static [Entry],
}

impl<'a> Defaults<'a> {
    /// Selects the defaults for the document's kind. A document of `tidewire/v1` gets no defaults
    /// from this module.
    pub(crate) fn of(document: &'a Value) -> Self {
        let version = document["apiVersion"].as_str().and_then(ApiVersion::named);
        let entries = match (version, document["kind"].as_str().and_then(DocumentKind::named)) {
            (Some(ApiVersion::V2), Some(kind)) => entries(kind),
            _ => &[],
        };
        Self { document, entries }
    }

    /// Returns the default of a key such as `objects[2].escapeNames`.
    pub(crate) fn get(self, key: &str) -> Option<Value> {
        let general = path::without_indexes(key);
        let mut of_key = self.entries.iter().filter(|entry| entry.path == general);
        let entry = of_key.find(|entry| self.holds(entry.condition, key))?;

        // This entry's value is only a description, because the topic depends on the document.
        if key == ON_BAD_RECORD {
            return Some(json!({"deadLetterTopic": self.dead_letter_topic()?}));
        }
        // A boolean or a number parses as JSON. Any other value is a string.
        Some(entry.value.parse().unwrap_or_else(|_| entry.value.into()))
    }

    /// Returns the keys outside lists that get a default.
    pub(crate) fn absent_keys(self) -> Vec<&'static str> {
        let keys = self.entries.iter().map(|entry| entry.path).filter(|key| !key.contains("[]"));
        keys.filter(|key| self.written(key).is_none() && self.get(key).is_some()).collect()
    }

    /// Sets the absent keys in the document's tree.
    pub(crate) fn fill(self, mut root: DocumentNode) -> DocumentNode {
        // Expand `createTopics: true` to a mapping, so that defaults can be set inside it.
        if let Some(enabled @ Value::Bool(_)) = self.written(CREATE_TOPICS)
            && self.entries.iter().any(|entry| entry.path.starts_with(CREATE_TOPICS))
        {
            root.set(CREATE_TOPICS, DocumentNode::of(json!({"enabled": enabled})));
        }

        for entry in self.entries {
            match entry.path.split_once("[].") {
                Some((list, key)) => self.fill_list(&mut root, list, key),
                None if self.lacks_section_of(entry.path) => {}
                None => self.fill_key(&mut root, entry.path, entry.path),
            }
        }
        root
    }

    fn fill_list(self, root: &mut DocumentNode, list: &str, key: &str) {
        let Some(DocumentNode { data: NodeData::List(items), .. }) = root.get_mut(list) else {
            return;
        };
        for (index, item) in items.iter_mut().enumerate() {
            self.fill_key(item, key, &format!("{list}[{index}].{key}"));
        }
    }

    /// Sets one key to its default, unless the document has the key. `key` is relative to
    /// `section`, and `full_path` to the document.
    fn fill_key(self, section: &mut DocumentNode, key: &str, full_path: &str) {
        if self.written(full_path).is_none()
            && let Some(default) = self.get(full_path)
        {
            section.set(key, DocumentNode::of(default));
        }
    }

    /// Whether the key is in a `source` or `target` section that the document lacks. A default must
    /// not create a required section, whose absence the reader has to report.
    fn lacks_section_of(self, key: &str) -> bool {
        ["source", "target"]
            .iter()
            .any(|side| key.starts_with(side) && self.written(side).is_none())
    }

    /// Whether `condition` holds for the default of the key at the path `key`.
    fn holds(self, condition: Condition, key: &str) -> bool {
        let holds = |other| self.holds(other, key);
        match condition {
            Always => true,
            ExactlyOnce => !self.has_keyword("delivery", "at_least_once"),
            ManagedSlot => holds(ExactlyOnce) && self.written("source.slot.name").is_none(),
            ExistingSlot => holds(ExactlyOnce) && !holds(ManagedSlot),
            Snapshots => holds(ExactlyOnce) && !self.has_keyword("snapshot.mode", "never"),
            CreatesTopics => self.written("target.createTopics.enabled") != Some(&false.into()),
            Compactable => {
                holds(CreatesTopics)
                    && self.has_keyword("source.unchangedValues", "fetch")
                    && !self.has_keyword("format.type", "shareplex_json")
                    && !self.sets_retention()
            }
            DtsAvro => self.has_keyword("format.type", "dts_avro"),
            DebeziumJson => self.has_keyword("format.type", "debezium_json"),
            OwnDebeziumJson => holds(DebeziumJson) && holds(NoDebeziumVersion),
            NoDebeziumVersion => self.written("format.debeziumVersion").is_none(),
            AllTopics => self.written(path::parent(key)).is_some_and(selects_all_topics),
        }
    }

    fn sets_retention(self) -> bool {
        let configs = &self.document["target"]["createTopics"]["configs"];
        ["cleanup.policy", "retention.ms", "retention.bytes"]
            .iter()
            .any(|key| !configs[key].is_null())
    }

    /// Returns the default dead-letter topic, or `None` if other records go to that topic. Its name
    /// begins like the names of the tables' topics, so that one ACL covers all. It does not depend
    /// on the name of the task, which can change.
    fn dead_letter_topic(self) -> Option<String> {
        let template = self.text("objects[0].topic").unwrap_or(ObjectRule::DEFAULT_TOPIC);
        let database = topic_name::sanitize(&topic_name::escape(&self.database()?));
        let topic = match template.split_once('{') {
            Some((prefix, rest)) if rest.starts_with("database}") => {
                format!("{prefix}{database}.dead-letters")
            }
            Some(("", _)) | None => format!("{database}.dead-letters"),
            Some((prefix, _)) => format!("{prefix}dead-letters"),
        };

        let rules = self.document["objects"].as_array().into_iter().flatten();
        let others =
            ["schemaChanges", "format.heartbeats", "format.transactions", "format.messages"];
        let mut sections = rules.chain(others.into_iter().filter_map(|other| self.written(other)));
        let is_free = sections.all(|section| section["topic"] != topic);
        (is_free && topic_name::check_target(&topic).is_ok()).then_some(topic)
    }

    /// Returns the name of the source database. The name of a connection stands in for its
    /// database, which the reader cannot look up.
    fn database(self) -> Option<String> {
        match self.written("source.database").or_else(|| self.written("source.connection")) {
            Some(Value::String(name)) => Some(name.clone()),
            Some(number) => Some(number.to_string()),
            None => rules::database_in_url(self.text("source.url")?),
        }
    }

    /// Whether a key has this keyword, as written or by a default of this module.
    fn has_keyword(self, key: &str, keyword: &str) -> bool {
        match self.written(key) {
            Some(value) => value.as_str().is_some_and(|text| text.eq_ignore_ascii_case(keyword)),
            None => self.get(key).is_some_and(|default| default == keyword),
        }
    }

    fn text(self, key: &str) -> Option<&'a str> {
        self.written(key)?.as_str()
    }

    /// Returns the value that the document itself gives a key, without defaults. Null counts as
    /// absent.
    fn written(self, key: &str) -> Option<&'a Value> {
        // `createTopics: false` is short for `createTopics: {enabled: false}`.
        if let Some(section) = key.strip_suffix(".enabled")
            && let Some(switch @ Value::Bool(_)) = self.written(section)
        {
            return Some(switch);
        }
        self.document.pointer(&path::pointer(key)).filter(|value| !value.is_null())
    }
}

fn selects_all_topics(rule: &Value) -> bool {
    rule["all"] == true
        || rule["match"].as_array().is_some_and(|patterns| patterns.contains(&"*".into()))
}
