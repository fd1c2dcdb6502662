//! The Kafka source and target of a task, and Kafka connections.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidewire_shared::documents::connection::KafkaEndpoint;
use tidewire_shared::documents::schema::{CopyTarget, Property, Replicas, TopicCreation};
use tidewire_shared::documents::spec::{
    Compression, CreateTopics, KafkaSecurity, KafkaSource, KafkaTarget, SaslKeys,
};

use super::address::expand_listeners;
use crate::cursor::DocumentCursor;
use crate::node::DocumentNode;
use crate::registry::RuleRegistry;
use crate::schema::remove_key;

#[derive(Serialize, Deserialize, JsonSchema)]
struct Creation {
    /// Whether missing topics are created.
    #[serde(default)]
    enabled: bool,
    #[serde(flatten)]
    topics: CreateTopics,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum ReplicaCount {
    Keyword(AutoReplicas),
    Count(#[schemars(range(min = -1, max = 100))] i32),
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum AutoReplicas {
    /// Three, or one per broker of a smaller cluster.
    Auto,
}

fn reject_zero(at: &DocumentCursor<'_>) {
    at.error("0 is out of range", "use a positive number, or -1 for the brokers' default");
}

/// Reads `true` as `{enabled: true}`.
fn expand_switch(at: &DocumentCursor<'_>) -> Option<DocumentNode> {
    let is_switch = at.node.json_type() == "boolean";
    is_switch.then(|| DocumentNode {
        position: at.node.position,
        ..DocumentNode::of(json!({"enabled": at.node}))
    })
}

pub(super) fn register(types: &mut RuleRegistry) {
    types
        .of::<Replicas>()
        .form(|at, replicas| match replicas {
            ReplicaCount::Keyword(AutoReplicas::Auto) => Some(CreateTopics::AUTO_REPLICAS),
            ReplicaCount::Count(0) => {
                reject_zero(at);
                None
            }
            ReplicaCount::Count(count) => Some(count),
        })
        .write(|replicas| match replicas {
            CreateTopics::AUTO_REPLICAS => ReplicaCount::Keyword(AutoReplicas::Auto),
            count => ReplicaCount::Count(count),
        });
    types.of::<KafkaEndpoint>().expand(expand_listeners);
    types.of::<KafkaSource>().expand(expand_listeners);
    types.of::<KafkaTarget>().expand(expand_listeners);
    types.of::<KafkaSecurity>().flatten::<SaslKeys>("sasl").check(security);
    *types.of::<Property>().schema() =
        json!({"type": ["string", "integer", "number", "boolean"], "minLength": 0});
    types
        .of::<TopicCreation>()
        .expand(expand_switch)
        .form(|at, Creation { enabled, topics }| {
            if topics.partitions == 0 {
                reject_zero(&at.key("partitions"));
            }
            Some(enabled.then_some(topics))
        })
        .write(|topics: Option<_>| Creation {
            enabled: topics.is_some(),
            topics: topics.unwrap_or_default(),
        })
        .schema()["type"] = json!(["object", "boolean"]);

    let mut copy = types.of::<CopyTarget>().like::<KafkaTarget>().expand(expand_listeners);
    remove_key(copy.schema(), "createTopics");
    remove_key(copy.schema(), "onTopicChange");
    copy.schema()["properties"]["compression"]["default"] = json!(Compression::Keep);
    copy.check(|at, target: &mut KafkaTarget| {
        if !at.has("compression") {
            target.compression = Compression::Keep;
        }
    });
}

fn security(at: &DocumentCursor<'_>, security: &mut KafkaSecurity) {
    if security.skip_hostname_verification && !security.uses_custom_ca() {
        at.key("skipHostnameVerification").error(
            "requires TLS and a ca",
            "use protocol ssl or sasl_ssl and set `ca` to the brokers' certificate authority",
        );
    }
}
