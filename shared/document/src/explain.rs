//! Renders a spec as a document with all defaults filled in.

use serde::Serialize;
use serde_json::{Value, json};
use tidewire_shared::documents::channel::ChannelTransport;
use tidewire_shared::documents::connection::Endpoint;
use tidewire_shared::documents::schema::NONE;
use tidewire_shared::{Channel, Connection, TaskSpec};

use crate::kind::{self, ApiVersion, DocumentKind};
use crate::node::{DocumentNode, NodeData};
use crate::schema::{applies, keys, referenced};
use crate::{defaults, rules};

/// The keys that are shown even if they have their default value and that value is empty. Any other
/// such key is omitted.
const SHOWN_WHEN_EMPTY: [&str; 3] = ["displayName", "properties", "alerts"];

/// A document with all defaults filled in, which parses back to the same task, connection or
/// channel. Inline secrets are not redacted.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct ExplainedDocument(pub(crate) DocumentNode);

/// The document of a connection.
pub type ExplainedConnection = ExplainedDocument;
/// The document of a channel.
pub type ExplainedChannel = ExplainedDocument;

impl ExplainedDocument {
    /// Builds the document for a task, connection or channel, which need not be valid.
    #[must_use]
    pub fn new(spec: impl Into<Self>) -> Self {
        spec.into()
    }

    /// Builds the document of a task in the given version. [`Self::new`] always writes
    /// `tidewire/v1`.
    #[must_use]
    pub fn in_version(spec: &TaskSpec, version: ApiVersion) -> Self {
        let Self(mut root) = spec.into();
        if version == ApiVersion::V1 {
            return Self(root);
        }

        root.set("apiVersion", DocumentNode::of(version.as_str()));
        if let Some(DocumentNode { data: NodeData::List(topics), .. }) = root.get_mut("topics") {
            topics.iter_mut().for_each(rules::summarize_service_topics);
        }
        // Write `none` for each unset optional key that would otherwise get a default of
        // `tidewire/v2`.
        for key in defaults::Defaults::of(&json!(root)).absent_keys() {
            root.set(key, DocumentNode::of(NONE));
        }
        Self(root)
    }

    /// Renders the document as YAML.
    ///
    /// # Errors
    /// If serialization fails, which is not expected for any document.
    pub fn yaml(&self) -> Result<String, serde_saphyr::ser::Error> {
        serde_saphyr::to_string(self)
    }

    fn of(kind: &DocumentKind, mut stored: DocumentNode) -> Self {
        stored.prepend("kind", kind.name);
        stored.prepend("apiVersion", ApiVersion::V1.as_str());
        Self(render(stored, &kind.schema()))
    }

    fn named(
        kind: &DocumentKind,
        mut stored: DocumentNode,
        name: &str,
        display_name: &str,
    ) -> Self {
        stored.prepend("displayName", display_name);
        stored.prepend("name", name);
        Self::of(kind, stored)
    }
}

impl From<&TaskSpec> for ExplainedDocument {
    fn from(spec: &TaskSpec) -> Self {
        match rules::effective(spec.clone()) {
            TaskSpec::PostgresToKafka(task) => Self::of(&kind::CDC, DocumentNode::of(task)),
            TaskSpec::KafkaToKafka(task) => Self::of(&kind::COPY, DocumentNode::of(task)),
        }
    }
}

impl From<&Connection> for ExplainedDocument {
    fn from(connection: &Connection) -> Self {
        let (kind, stored) = match &connection.endpoint {
            Endpoint::Postgres(to) => (&kind::POSTGRES, DocumentNode::of(to)),
            Endpoint::Kafka(to) => (&kind::KAFKA, DocumentNode::of(to)),
        };
        Self::named(kind, stored, connection.name.as_str(), &connection.display_name)
    }
}

impl From<&Channel> for ExplainedDocument {
    fn from(channel: &Channel) -> Self {
        let (kind, stored) = match &channel.way {
            ChannelTransport::Webhook(hook) => (&kind::WEBHOOK, DocumentNode::of(hook)),
            ChannelTransport::Mail(mail) => (&kind::MAIL, DocumentNode::of(mail)),
        };
        Self::named(kind, stored, channel.name.as_str(), &channel.display_name)
    }
}

/// Converts stored JSON to its document form.
pub(crate) fn render(mut node: DocumentNode, schema: &Value) -> DocumentNode {
    if let Some(of) = referenced(schema) {
        of.explain.iter().rev().for_each(|step| step(&mut node));
        return render(node, &of.schema);
    }
    match node.data {
        NodeData::List(items) => {
            NodeData::List(items.into_iter().map(|item| render(item, &schema["items"])).collect())
                .into()
        }
        NodeData::Map(_) => render_section(node, schema),
        _ => node,
    }
}

/// Renders a mapping, with the defaults of its absent keys.
///
/// A key that does not apply is omitted only if it is empty or has its default. Any other value
/// stays, so that validating the result reports it.
fn render_section(mut node: DocumentNode, schema: &Value) -> DocumentNode {
    for (name, key_schema) in keys(schema) {
        if let (None, Some(default)) = (node.get(name), key_schema.get("default")) {
            node.set(name, DocumentNode::of(default));
        }
    }
    let entries = node.entries().iter().filter_map(|(name, stored)| {
        let declared = keys(schema).find(|(declared_name, _)| declared_name == name);
        let key_schema = declared.map_or(&schema["additionalProperties"], |(_, found)| found);
        let is_default = key_schema.get("default").is_some_and(|default| *default == json!(stored));
        let value = render(stored.clone(), key_schema);
        let omitted = if applies(key_schema, schema, &node) {
            is_default && value.is_empty() && !SHOWN_WHEN_EMPTY.contains(&name.as_str())
        } else {
            is_default || value.is_empty()
        };
        (!omitted && !value.is_null()).then(|| (name.clone(), value))
    });
    NodeData::Map(entries.collect()).into()
}
