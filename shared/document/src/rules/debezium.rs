//! The options of `debezium_json` that choose encodings, flatten rows and add records.

use std::collections::BTreeSet;

use tidewire_shared::documents::channel::origin;
use tidewire_shared::documents::schema::RegistryUrl;
use tidewire_shared::documents::spec::{
    AddedField, DebeziumVersion, Encoding, Flatten, PostgresTask, SchemaRegistry,
};

use crate::DocumentProblem;
use crate::cursor::DocumentCursor;
use crate::problem::suggestion;
use crate::registry::RuleRegistry;

pub(super) fn register(types: &mut RuleRegistry) {
    types.of::<DebeziumVersion>().parse(|text| {
        text.parse::<DebeziumVersion>().map_err(|problem| {
            DocumentProblem::new(
                format!("`{text}` {problem}"),
                "use a version such as 3.7 or 2.7.4.Final",
            )
        })
    });
    types.of::<RegistryUrl>().syntax(|urls| urls.split(',').map(str::trim).try_for_each(url));
    types.of::<SchemaRegistry>().check(registry);
    types.of::<AddedField>().check(|at, AddedField { from, .. }| {
        if !AddedField::PATHS.contains(&from.as_str()) {
            at.key("from").error(
                format!("the envelope has no field `{from}`"),
                suggestion(from, &AddedField::PATHS),
            );
        }
    });
    types.of::<Flatten>().check(|at, flatten: &mut Flatten| {
        let mut names = BTreeSet::new();
        if let Some(field) = flatten.fields.iter().find(|field| !names.insert(&field.name)) {
            at.key("fields")
                .error(format!("has two fields named {}", field.name), "rename one of them");
        }
    });
}

/// Checks the URL of a schema registry. The error does not quote the URL, which may contain a
/// password.
fn url(text: &str) -> Result<(), DocumentProblem> {
    match origin(text) {
        _ if text.contains('@') => {
            Err(DocumentProblem::new("contains credentials", "move them to `user` and `password`"))
        }
        None => Err(DocumentProblem::new("is not a valid URL", "use the form https://host:8081")),
        Some(_) => Ok(()),
    }
}

fn registry(at: &DocumentCursor<'_>, registry: &mut SchemaRegistry) {
    let logins = [registry.password.is_some(), registry.token.is_some(), registry.oauth.is_some()];
    if logins.into_iter().filter(|is_set| *is_set).count() > 1 {
        at.error("has more than one of password, token and oauth", "keep one of them");
    }
    let is_plain = registry.url.to_ascii_lowercase().contains("http://");
    if is_plain && (registry.ca.is_some() || registry.cert.is_some()) {
        at.key("url")
            .error("is not encrypted, so the certificates would not be used", "use https://");
    } else if is_plain && logins.contains(&true) {
        at.key("url").warn("is not encrypted, so the credentials are sent in plain text");
    }
}

/// Checks the options against each other and against the task's topics.
pub(super) fn check(at: &DocumentCursor<'_>, task: &PostgresTask) {
    let options = &task.format.debezium;
    match (options.encodings().contains(&Encoding::Avro), &options.schema_registry) {
        (true, None) => {
            at.error("has the encoding avro, but no registry", "add schemaRegistry: {url: …}")
        }
        (false, Some(_)) => at
            .key("schemaRegistry")
            .error("has no effect", "set keyEncoding or valueEncoding to avro"),
        _ => {}
    }
    let topics = [
        ("heartbeats", options.heartbeats.as_ref().map(|heartbeats| &heartbeats.topic)),
        ("transactions", options.transactions.as_ref().map(|transactions| &transactions.topic)),
        ("messages", options.messages.as_ref().map(|messages| &messages.topic)),
    ];
    for (key, topic) in topics {
        let all =
            task.objects.iter().map(|rule| rule.topic.as_str()).chain(task.auxiliary_topics());
        if all.filter(|other| topic.is_some_and(|topic| topic == other)).count() > 1 {
            at.key(key)
                .key("topic")
                .error("is also used for other records", "use a separate topic");
        }
    }
}
