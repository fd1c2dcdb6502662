//! Translates key and value converters into encodings and a schema registry.

use crate::translation::Translation;
use crate::{client, worker};

const REGISTRY: &str = "format.schemaRegistry";
const BINARY_CONVERTERS: [&str; 3] =
    ["BinaryDataConverter", "ByteBufferConverter", "ByteArrayConverter"];
const SAME_SCHEMAS: &str = "remove it if consumers accept the default schemas and subjects";

/// Whether Debezium 1 would find Avro among the converters.
pub(super) fn connector_names_avro(it: &Translation<'_>) -> bool {
    ["key.converter", "value.converter"].iter().any(|key| {
        it.peek(key).is_some_and(|class| class.ends_with("AvroConverter"))
            && it.name_of(key) == *key
    })
}

/// Returns whether values that are bytes are written as they are.
pub(super) fn translate(it: &mut Translation<'_>) -> bool {
    let is_binary = it.peek("value.converter").is_some_and(|class| {
        BINARY_CONVERTERS.contains(&class.rsplit('.').next().unwrap_or_default())
    });
    if is_binary {
        it.raw("value.converter");
        // The delegate gets all other values.
        it.rename("value.converter.delegate.converter.type", "value.converter");
    }
    for side in ["key", "value"] {
        let key = format!("{side}.converter");
        let prefix = format!("{side}.converter.");
        let (encoding, null_as_default) = match it.text(&key).as_deref() {
            Some("org.apache.kafka.connect.json.JsonConverter" | "JsonConverter") => {
                json_converter(it, &prefix)
            }
            Some("org.apache.kafka.connect.storage.StringConverter" | "StringConverter") => {
                ("string", false)
            }
            Some("io.confluent.connect.avro.AvroConverter") => ("avro", confluent(it, &prefix)),
            Some("io.apicurio.registry.utils.converter.AvroConverter") => {
                ("avro", apicurio(it, &prefix))
            }
            class => {
                match class {
                    Some(class) => it.refuse(
                        &key,
                        format!("`{class}` is not supported"),
                        "use JsonConverter, StringConverter or an AvroConverter",
                    ),
                    None if is_binary && side == "value" => {}
                    None => worker::ask_for(it, &key),
                }
                it.ignore_all(&prefix, client::TUNING);
                continue;
            }
        };
        it.document.set(&format!("format.{side}Encoding"), encoding);
        if side == "value" && !null_as_default {
            it.document.set("format.nullAsDefault", false);
        }
        // These belong to another converter, or size its caches.
        for name in [
            "schemas.",
            "schema.registry.url",
            "max.schemas.per.subject",
            "replace.null.with.default",
        ] {
            it.ignore_all(&format!("{prefix}{name}"), "the converter does not need them");
        }
    }
    is_binary && it.document.get("format.binary").as_str().is_none_or(|mode| mode == "bytes")
}

/// Returns the encoding, and whether NULL is written as the default.
fn json_converter(it: &mut Translation<'_>, prefix: &str) -> (&'static str, bool) {
    it.only_default(
        &format!("{prefix}decimal.format"),
        "base64",
        "use decimal.handling.mode=double or string",
    );
    let has_schema = it.flag(&format!("{prefix}schemas.enable")).unwrap_or(true);
    let replaces = it.flag(&format!("{prefix}replace.null.with.default")).unwrap_or(true);
    (if has_schema { "json_with_schema" } else { "json" }, replaces)
}

/// Returns whether NULL is written as the default.
fn confluent(it: &mut Translation<'_>, prefix: &str) -> bool {
    let key = |name: &str| format!("{prefix}{name}");
    let url = it.required(&key("schema.registry.url"));
    let registers = it.flag(&key("auto.register.schemas")).unwrap_or(true);
    registry(it, &key("schema.registry.url"), &url, registers);
    for (name, default) in [
        ("use.latest.version", "false"),
        ("normalize.schemas", "false"),
        ("enhanced.avro.schema.support", "false"),
        ("scrub.invalid.names", "false"),
        ("connect.meta.data", "true"),
        ("key.subject.name.strategy", "TopicNameStrategy"),
        ("value.subject.name.strategy", "TopicNameStrategy"),
    ] {
        it.only_default(&key(name), default, SAME_SCHEMAS);
    }
    let login = key("basic.auth.user.info");
    it.rename(&key("schema.registry.basic.auth.user.info"), &login);
    it.only_default(
        &key("basic.auth.credentials.source"),
        "USER_INFO",
        "provide the credentials in basic.auth.user.info",
    );
    let sources = [("STATIC_TOKEN", false), ("OAUTHBEARER", true)];
    if it.choice(&key("bearer.auth.credentials.source"), &sources) == Some(true) {
        oauth(it, &key("bearer.auth."));
    }
    if let Some(raw) = it.raw(&login).filter(|it| !it.trim().is_empty()) {
        // A reference has colons of its own.
        let end = if raw.starts_with("${") { raw.find('}').unwrap_or_default() } else { 0 };
        let colon = raw.match_indices(':').map(|(at, _)| at).find(|at| *at > end);
        let whole =
            if colon.is_some() { raw } else { it.resolve(&login, &raw).unwrap_or_default() };
        match colon.or_else(|| whole.find(':')).and_then(|at| whole.split_at_checked(at)) {
            Some((user, password)) => {
                let user = it.resolve(&login, user.trim());
                let password =
                    it.secret_of(&login, password.replacen(':', "", 1).trim(), "registry-password");
                it.set(&format!("{REGISTRY}.user"), user, &login);
                it.set(&format!("{REGISTRY}.password"), password, &login);
            }
            None => it.refuse(&login, "has no user and password", "use the form USER:PASSWORD"),
        }
    }
    let token = it.secret(&key("bearer.auth.token"), "registry-token");
    it.set(&format!("{REGISTRY}.token"), token, &key("bearer.auth.token"));
    client::certificates(it, &key("schema.registry."), REGISTRY, "registry");
    it.ignore_all(&key("schema.registry.ssl."), client::TUNING);
    !it.flag(&key("ignore.default.for.nullables")).unwrap_or(false)
}

fn oauth(it: &mut Translation<'_>, prefix: &str) {
    for (name, path) in [
        ("issuer.endpoint.url", "tokenUrl"),
        ("client.id", "clientId"),
        ("scope", "scope"),
        ("logical.cluster", "extensions.logicalCluster"),
        ("identity.pool.id", "extensions.identityPoolId"),
    ] {
        it.copy(&format!("{prefix}{name}"), &format!("{REGISTRY}.oauth.{path}"));
    }
    let key = format!("{prefix}client.secret");
    let secret = it.secret(&key, "registry-client-secret");
    it.set(&format!("{REGISTRY}.oauth.clientSecret"), secret, &key);
}

/// Apicurio's converter writes Confluent's framing if it is told to.
fn apicurio(it: &mut Translation<'_>, prefix: &str) -> bool {
    let key = |name: &str| format!("{prefix}apicurio.registry.{name}");
    let framing = [("as-confluent", "true"), ("headers.enabled", "false"), ("use-id", "contentId")];
    if framing
        .map(|(name, value)| it.text(&key(name)).is_some_and(|it| it == value))
        .contains(&false)
    {
        let remedy = "move consumers to Confluent's framing: apicurio.registry.as-confluent=true, .headers.enabled=false and .use-id=contentId";
        it.refuse(prefix.trim_end_matches('.'), "writes Apicurio's own framing", remedy);
        it.ignore_all(prefix, client::TUNING);
        return true;
    }
    let url = it.required(&key("url")).replace("/apis/registry/v2", "/apis/ccompat/v6");
    let registers = it.flag(&key("auto-register")).unwrap_or(false);
    registry(it, &key("url"), &url, registers);
    it.only_default(&key("find-latest"), "false", SAME_SCHEMAS);
    true
}

fn registry(it: &mut Translation<'_>, key: &str, url: &str, registers: bool) {
    let path = format!("{REGISTRY}.url");
    if url.contains('@') {
        it.refuse(key, "contains credentials", "move them to the converter's basic.auth.user.info");
    }
    if it.document.get(&path).as_str().is_some_and(|other| other != url) {
        it.refuse(key, "differs from the key's registry", "use one registry for keys and values");
    }
    it.set(&path, url, key);
    it.set(&format!("{REGISTRY}.register"), (!registers).then_some(false), key);
}
