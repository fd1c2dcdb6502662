//! Translates key and value converters into encodings and a schema registry.

use crate::translation::ConnectorTranslation;
use crate::{client, worker};

const REGISTRY: &str = "format.schemaRegistry";
const BINARY_CONVERTERS: [&str; 3] =
    ["BinaryDataConverter", "ByteBufferConverter", "ByteArrayConverter"];
const SAME_SCHEMAS: &str = "remove it if consumers accept the default schemas and subjects";

/// Whether the connector itself sets an Avro converter. Debezium 1 does not see the converters that
/// a connector inherits from its worker.
pub(super) fn connector_names_avro(translation: &ConnectorTranslation<'_>) -> bool {
    ["key.converter", "value.converter"].iter().any(|key| {
        translation.peek(key).is_some_and(|class| class.ends_with("AvroConverter"))
            && translation.name_of(key) == *key
    })
}

/// Translates the key and value converters. Returns whether values that are bytes are written as
/// they are.
pub(super) fn translate(translation: &mut ConnectorTranslation<'_>) -> bool {
    let is_binary = translation.peek("value.converter").is_some_and(|class| {
        BINARY_CONVERTERS.contains(&class.rsplit('.').next().unwrap_or_default())
    });
    if is_binary {
        translation.raw("value.converter");
        // Translate the delegate converter instead, which writes all values that are not bytes.
        translation.rename("value.converter.delegate.converter.type", "value.converter");
    }

    for side in ["key", "value"] {
        let key = format!("{side}.converter");
        let prefix = format!("{side}.converter.");
        let (encoding, null_as_default) = match translation.text(&key).as_deref() {
            Some("org.apache.kafka.connect.json.JsonConverter" | "JsonConverter") => {
                json_converter(translation, &prefix)
            }
            Some("org.apache.kafka.connect.storage.StringConverter" | "StringConverter") => {
                ("string", false)
            }
            Some("io.confluent.connect.avro.AvroConverter") => {
                ("avro", confluent(translation, &prefix))
            }
            Some("io.apicurio.registry.utils.converter.AvroConverter") => {
                ("avro", apicurio(translation, &prefix))
            }
            class => {
                match class {
                    Some(class) => translation.refuse(
                        &key,
                        format!("`{class}` is not supported"),
                        "use JsonConverter, StringConverter or an AvroConverter",
                    ),
                    None if is_binary && side == "value" => {}
                    None => worker::ask_for(translation, &key),
                }
                translation.ignore_all(&prefix, client::TUNING);
                continue;
            }
        };

        translation.document.set(&format!("format.{side}Encoding"), encoding);
        if side == "value" && !null_as_default {
            translation.document.set("format.nullAsDefault", false);
        }
        // Ignore properties that belong to another converter class or only size a cache.
        for name in [
            "schemas.",
            "schema.registry.url",
            "max.schemas.per.subject",
            "replace.null.with.default",
        ] {
            translation.ignore_all(&format!("{prefix}{name}"), "the converter does not need them");
        }
    }

    is_binary
        && translation.document.get("format.binary").as_str().is_none_or(|mode| mode == "bytes")
}

/// Translates a JsonConverter. Returns the encoding, and whether NULL is written as the default.
fn json_converter(
    translation: &mut ConnectorTranslation<'_>,
    prefix: &str,
) -> (&'static str, bool) {
    translation.only_default(
        &format!("{prefix}decimal.format"),
        "base64",
        "use decimal.handling.mode=double or string",
    );
    let has_schema = translation.flag(&format!("{prefix}schemas.enable")).unwrap_or(true);
    let replaces = translation.flag(&format!("{prefix}replace.null.with.default")).unwrap_or(true);
    (if has_schema { "json_with_schema" } else { "json" }, replaces)
}

/// Translates Confluent's AvroConverter. Returns whether NULL is written as the default.
fn confluent(translation: &mut ConnectorTranslation<'_>, prefix: &str) -> bool {
    let key = |name: &str| format!("{prefix}{name}");
    let url = translation.required(&key("schema.registry.url"));
    let registers = translation.flag(&key("auto.register.schemas")).unwrap_or(true);
    registry(translation, &key("schema.registry.url"), &url, registers);

    for (name, default) in [
        ("use.latest.version", "false"),
        ("normalize.schemas", "false"),
        ("enhanced.avro.schema.support", "false"),
        ("scrub.invalid.names", "false"),
        ("connect.meta.data", "true"),
        ("key.subject.name.strategy", "TopicNameStrategy"),
        ("value.subject.name.strategy", "TopicNameStrategy"),
    ] {
        translation.only_default(&key(name), default, SAME_SCHEMAS);
    }

    let login = key("basic.auth.user.info");
    translation.rename(&key("schema.registry.basic.auth.user.info"), &login);
    translation.only_default(
        &key("basic.auth.credentials.source"),
        "USER_INFO",
        "provide the credentials in basic.auth.user.info",
    );
    let sources = [("STATIC_TOKEN", false), ("OAUTHBEARER", true)];
    if translation.choice(&key("bearer.auth.credentials.source"), &sources) == Some(true) {
        oauth(translation, &key("bearer.auth."));
    }

    if let Some(raw) = translation.raw(&login).filter(|raw| !raw.trim().is_empty()) {
        // Look for the separating colon after a leading `${…}` reference, because the reference
        // contains colons too.
        let end = if raw.starts_with("${") { raw.find('}').unwrap_or_default() } else { 0 };
        let colon = raw.match_indices(':').map(|(at, _)| at).find(|at| *at > end);
        // Without a colon, the value may be one reference that yields both the user and the
        // password.
        let whole = if colon.is_some() {
            raw
        } else {
            translation.resolve(&login, &raw).unwrap_or_default()
        };
        match colon.or_else(|| whole.find(':')).and_then(|at| whole.split_at_checked(at)) {
            Some((user, password)) => {
                let user = translation.resolve(&login, user.trim());
                let password = translation.secret_of(
                    &login,
                    password.replacen(':', "", 1).trim(),
                    "registry-password",
                );
                translation.set(&format!("{REGISTRY}.user"), user, &login);
                translation.set(&format!("{REGISTRY}.password"), password, &login);
            }
            None => {
                translation.refuse(&login, "has no user and password", "use the form USER:PASSWORD")
            }
        }
    }

    let token = translation.secret(&key("bearer.auth.token"), "registry-token");
    translation.set(&format!("{REGISTRY}.token"), token, &key("bearer.auth.token"));
    client::certificates(translation, &key("schema.registry."), REGISTRY, "registry");
    translation.ignore_all(&key("schema.registry.ssl."), client::TUNING);
    !translation.flag(&key("ignore.default.for.nullables")).unwrap_or(false)
}

fn oauth(translation: &mut ConnectorTranslation<'_>, prefix: &str) {
    for (name, path) in [
        ("issuer.endpoint.url", "tokenUrl"),
        ("client.id", "clientId"),
        ("scope", "scope"),
        ("logical.cluster", "extensions.logicalCluster"),
        ("identity.pool.id", "extensions.identityPoolId"),
    ] {
        translation.copy(&format!("{prefix}{name}"), &format!("{REGISTRY}.oauth.{path}"));
    }
    let key = format!("{prefix}client.secret");
    let secret = translation.secret(&key, "registry-client-secret");
    translation.set(&format!("{REGISTRY}.oauth.clientSecret"), secret, &key);
}

/// Translates Apicurio's AvroConverter, which must be configured to write Confluent's framing.
/// Returns whether NULL is written as the default.
fn apicurio(translation: &mut ConnectorTranslation<'_>, prefix: &str) -> bool {
    let key = |name: &str| format!("{prefix}apicurio.registry.{name}");
    let framing = [("as-confluent", "true"), ("headers.enabled", "false"), ("use-id", "contentId")];
    let mut has_confluent_framing = true;
    for (name, value) in framing {
        has_confluent_framing &= translation.text(&key(name)).is_some_and(|text| text == value);
    }
    if !has_confluent_framing {
        let remedy = "move consumers to Confluent's framing: apicurio.registry.as-confluent=true, .headers.enabled=false and .use-id=contentId";
        translation.refuse(prefix.trim_end_matches('.'), "writes Apicurio's own framing", remedy);
        translation.ignore_all(prefix, client::TUNING);
        return true;
    }
    // Tasks use Confluent's API, which Apicurio serves under another path.
    let url = translation.required(&key("url")).replace("/apis/registry/v2", "/apis/ccompat/v6");
    let registers = translation.flag(&key("auto-register")).unwrap_or(false);
    registry(translation, &key("url"), &url, registers);
    translation.only_default(&key("find-latest"), "false", SAME_SCHEMAS);
    true
}

fn registry(translation: &mut ConnectorTranslation<'_>, key: &str, url: &str, registers: bool) {
    let path = format!("{REGISTRY}.url");
    if url.contains('@') {
        translation.refuse(
            key,
            "contains credentials",
            "move them to the converter's basic.auth.user.info",
        );
    }
    if translation.document.get(&path).as_str().is_some_and(|other| other != url) {
        translation.refuse(
            key,
            "differs from the key's registry",
            "use one registry for keys and values",
        );
    }
    translation.set(&path, url, key);
    translation.set(&format!("{REGISTRY}.register"), (!registers).then_some(false), key);
}
