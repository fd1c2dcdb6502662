//! What the schema cannot express: the syntax inside strings, rules that involve several keys, and
//! the keys whose document form differs from the JSON that release 0.1.0 stores.

mod address;
mod alert;
mod cdc;
mod copy;
mod debezium;
mod expression;
mod kafka;
mod login;
mod objects;
mod postgres;
mod secret;
mod table_name;
mod topic;

use std::str::FromStr;

pub(crate) use address::database_in_url;
pub(crate) use copy::{check_unwritable, summarize_service_topics};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use table_name::parse_table_reference;
use tidewire_shared::documents::spec::{
    DataPath, Delivery, Flavor, Retry, SecurityProtocol, TlsMode,
};
use tidewire_shared::documents::unit::InvalidQuantity;
use tidewire_shared::id::InvalidName;
use tidewire_shared::{
    AlertName, ByteSize, ChannelName, ConnectionName, Period, SecretName, TaskName, TaskSpec,
};

use crate::DocumentProblem;
use crate::cursor::DocumentCursor;
use crate::registry::RuleRegistry;

fn check_data_path(task: &DocumentCursor<'_>, path: DataPath, delivery: Delivery) {
    if path == DataPath::Batch && delivery != Delivery::ExactlyOnce {
        let remedy = "set dataPath: auto, or use exactly_once with Kafka 2.5 or later";
        task.key("dataPath").error("the batch path requires delivery: exactly_once", remedy);
    }
}

/// A value with a short form.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum ShortOrLong<S, L> {
    Short(S),
    Long(L),
}

pub(crate) fn register(types: &mut RuleRegistry) {
    types.of::<AlertName>().parse(name::<AlertName>);
    types.of::<ChannelName>().parse(name::<ChannelName>);
    types.of::<ConnectionName>().parse(name::<ConnectionName>);
    types.of::<SecretName>().parse(secret_name);
    types.of::<TaskName>().parse(name::<TaskName>);
    types.of::<ByteSize>().parse(quantity::<ByteSize>);
    types.of::<Period>().parse(quantity::<Period>);
    types.of::<Retry>().check(retry);
    address::register(types);
    alert::register(types);
    cdc::register(types);
    copy::register(types);
    debezium::register(types);
    expression::register(types);
    kafka::register(types);
    login::register(types);
    objects::register(types);
    postgres::register(types);
    secret::register(types);
    table_name::register(types);
    topic::register(types);
}

fn name<T: FromStr<Err = InvalidName>>(text: &str) -> Result<T, DocumentProblem> {
    T::from_str(text).map_err(|error| {
        DocumentProblem::new(format!("`{text}` is not a {}", error.what), error.rule)
    })
}

/// Parses the name of a stored secret. The error does not quote the text, which may be the secret
/// itself.
fn secret_name(text: &str) -> Result<SecretName, DocumentProblem> {
    SecretName::from_str(text)
        .map_err(|error| DocumentProblem::new("is not a secret name", error.rule))
}

fn quantity<T: FromStr<Err = InvalidQuantity>>(text: &str) -> Result<T, DocumentProblem> {
    text.parse().map_err(|InvalidQuantity { what, example, .. }| {
        DocumentProblem::new(
            format!("`{text}` is not a {what}"),
            format!("use a value such as {example}"),
        )
    })
}

fn retry(at: &DocumentCursor<'_>, Retry { connection, other }: &mut Retry) {
    if other > connection && at.has("other") {
        at.error(
            format!("retry.other ({other}) must not exceed retry.connection ({connection})"),
            "shorten `other` or lengthen `connection`",
        );
    }
}

/// Returns the task as it runs. Release 0.1.0 stored some fields even where they have no effect, so
/// their values are neither shown nor rejected.
pub(crate) fn effective(mut spec: TaskSpec) -> TaskSpec {
    if spec.target().connection.is_some() {
        spec.target_mut().security.protocol = SecurityProtocol::default();
    }
    match &mut spec {
        TaskSpec::PostgresToKafka(task) => {
            if task.source.connection.is_some() {
                task.source.tls.mode = TlsMode::default();
                task.source.flavor = Flavor::default();
            }
            cdc::resolve_format(task);
        }
        TaskSpec::KafkaToKafka(task) if task.source.connection.is_some() => {
            task.source.security.protocol = SecurityProtocol::default();
        }
        TaskSpec::KafkaToKafka(_) => {}
    }
    spec
}
