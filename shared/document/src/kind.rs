//! The kinds of documents, and the `apiVersion` and `kind` keys that select one.

use std::borrow::Cow;

use schemars::JsonSchema;
use serde_json::{Value, from_value, json};
use tidewire_shared::documents::channel::{Mail, Webhook};
use tidewire_shared::documents::connection::{KafkaEndpoint, PostgresEndpoint};
use tidewire_shared::documents::spec::{KafkaTask, PostgresTask};
use tidewire_shared::{ChannelName, ConnectionName};

use crate::DocumentResource;
use crate::cursor::DocumentCursor;
use crate::defaults::Defaults;
use crate::read::read;
use crate::registry::{RuleRegistry, TypeSteps};

/// The value of a document's `apiVersion`. The versions have the same keys, and differ in their
/// defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiVersion {
    /// Has the defaults of the spec types.
    V1,
    /// Has the defaults for a production task.
    V2,
}

impl ApiVersion {
    /// Returns the keyword in documents.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::V1 => "tidewire/v1",
            Self::V2 => "tidewire/v2",
        }
    }

    pub(crate) fn named(keyword: &str) -> Option<Self> {
        [Self::V1, Self::V2]
            .into_iter()
            .find(|version| version.as_str().eq_ignore_ascii_case(keyword))
    }
}

/// The values of a document's `kind`.
pub const KINDS: [&str; 6] =
    [CDC.name, COPY.name, POSTGRES.name, KAFKA.name, WEBHOOK.name, MAIL.name];

pub(crate) const ALL: [DocumentKind; 6] = [CDC, COPY, POSTGRES, KAFKA, WEBHOOK, MAIL];
pub(crate) const CDC: DocumentKind =
    DocumentKind::new::<PostgresTask>("postgres_to_kafka", KindFamily::Task);
pub(crate) const COPY: DocumentKind =
    DocumentKind::new::<KafkaTask>("kafka_to_kafka", KindFamily::Task);
pub(crate) const POSTGRES: DocumentKind =
    DocumentKind::new::<PostgresEndpoint>("postgres_connection", KindFamily::Connection);
pub(crate) const KAFKA: DocumentKind =
    DocumentKind::new::<KafkaEndpoint>("kafka_connection", KindFamily::Connection);
pub(crate) const WEBHOOK: DocumentKind =
    DocumentKind::new::<Webhook>("webhook_channel", KindFamily::Channel);
pub(crate) const MAIL: DocumentKind =
    DocumentKind::new::<Mail>("mail_channel", KindFamily::Channel);

/// The type of resource that a kind of document defines. A resource may refer to resources of the
/// families that are declared before its own.
#[derive(Clone, Copy, PartialEq, Eq, strum::Display, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum KindFamily {
    Connection,
    Channel,
    Task,
}

pub(crate) struct DocumentKind {
    pub(crate) name: &'static str,
    family: KindFamily,
    type_name: fn() -> Cow<'static, str>,
    steps: fn(&mut RuleRegistry) -> TypeSteps<'_>,
}

impl DocumentKind {
    const fn new<T: JsonSchema>(name: &'static str, family: KindFamily) -> Self {
        Self { name, family, type_name: T::schema_name, steps: RuleRegistry::of::<T> }
    }

    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        ALL.iter().find(|kind| kind.name.eq_ignore_ascii_case(name))
    }

    /// Returns a reference to the schema of this kind's spec type.
    pub(crate) fn schema(&self) -> Value {
        json!({"$ref": format!("#/$defs/{}", (self.type_name)())})
    }

    /// Reads a document of this kind. It fills in the defaults, converts the keys to their stored
    /// JSON, and wraps that as the stored form of a task, connection or channel.
    fn read(&self, at: &DocumentCursor<'_>) -> Option<DocumentResource> {
        let filled = Defaults::of(&json!(at.node)).fill(at.node.clone());
        let body = read(&DocumentCursor { node: &filled, ..at.clone() }, &self.schema())?;

        // `postgres_connection` is stored as the variant `postgres`.
        let variant = self.name.trim_end_matches(&format!("_{}", self.family));
        let named = |field: &str| {
            let name = at.key("name").node;
            // YAML reads a name of only digits as a number.
            let name = name.text().map_or_else(|| json!(name).to_string(), str::to_owned);
            let display_name = at.key("displayName").text();
            json!({"name": name, "displayName": display_name, field: {variant: body}})
        };
        let resource = match self.family {
            KindFamily::Connection => {
                from_value(named("endpoint")).map(DocumentResource::Connection)
            }
            KindFamily::Channel => from_value(named("way")).map(DocumentResource::Channel),
            KindFamily::Task => from_value(json!({variant: body})).map(DocumentResource::Task),
        };
        resource.ok()
    }
}

/// Returns the variants of a schema that accepts only `words`.
fn keywords<'a>(words: impl IntoIterator<Item = &'a str>) -> Value {
    words.into_iter().map(|word| json!({"type": "string", "const": word})).collect()
}

/// Adds the keys that every document has.
pub(crate) fn register(types: &mut RuleRegistry) {
    const NAME: &str = "The name that tasks use: up to 64 characters from a-z, 0-9 and `-`.";
    for kind in ALL {
        let mut root = (kind.steps)(types);
        root = match kind.family {
            KindFamily::Connection => root.key::<ConnectionName>("name", NAME),
            KindFamily::Channel => root.key::<ChannelName>("name", NAME),
            KindFamily::Task => root,
        };
        if kind.family != KindFamily::Task {
            root = root.require("name").key::<String>("displayName", "Free text.");
            root.schema()["properties"]["displayName"]["minLength"] = 0.into();
        }
        let versions = keywords([ApiVersion::V1, ApiVersion::V2].map(ApiVersion::as_str));
        for (key, values, description) in [
            ("kind", keywords([kind.name]), "What the document defines."),
            (
                "apiVersion",
                versions,
                "Selects the defaults of a task. Both versions have the same keys.",
            ),
        ] {
            root = root.key::<String>(key, description).require(key);
            root.schema()["properties"][key]["oneOf"] = values;
        }
    }
}

/// Reads a document of the `expected` family, or of any.
pub(crate) fn read_document(
    at: &DocumentCursor<'_>,
    expected: Option<KindFamily>,
) -> Option<DocumentResource> {
    let name = at.key("kind");
    match (DocumentKind::named(name.text()), expected) {
        (Some(DocumentKind { family, .. }), Some(expected)) if *family != expected => {
            let command = if *family == KindFamily::Channel { "alert" } else { family.into() };
            let remedy = format!("use `tidewire {command} apply`");
            name.error(format!("is a {family}, not a {expected}"), remedy);
        }
        (Some(kind), _) => return kind.read(at),
        // The kind is unknown. `read` is called only for the problem that it reports.
        (None, _) if at.node.json_type() != "object" => {
            read(at, &json!({"type": "object"}));
        }
        (None, _) if !at.has("kind") => at.missing("kind"),
        (None, _) => {
            let kinds =
                ALL.iter().filter(|kind| expected.is_none_or(|family| family == kind.family));
            read(&name, &json!({"oneOf": keywords(kinds.map(|kind| kind.name))}));
        }
    }
    None
}
