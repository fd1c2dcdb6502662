//! The properties of librdkafka, as kcat and the Python, Go and .NET clients take them.

use crate::translation::{ConnectorProperties, ConnectorTranslation};

/// Each property, and the one with the same meaning in the Java client.
const SYNONYMS: [(&str, &str); 6] = [
    ("sasl.mechanisms", "sasl.mechanism"),
    ("sasl.oauthbearer.client.id", "sasl.oauthbearer.client.credentials.client.id"),
    ("sasl.oauthbearer.client.secret", "sasl.oauthbearer.client.credentials.client.secret"),
    ("ssl.ca.pem", "ssl.truststore.certificates"),
    ("ssl.certificate.pem", "ssl.keystore.certificate.chain"),
    ("ssl.key.pem", "ssl.keystore.key"),
];

/// The properties that name a PEM file, each with its key in `security`.
const FILES: [(&str, &str); 3] =
    [("ssl.ca.location", "ca"), ("ssl.certificate.location", "cert"), ("ssl.key.location", "key")];

const VERIFICATION: &str = "enable.ssl.certificate.verification";
const HOSTNAME_CHECK: &str = "ssl.endpoint.identification.algorithm";

/// Returns the properties in `text` if it is a librdkafka configuration. Unlike a Java properties
/// file, that has no escapes, and may have the sections of an INI file.
pub(super) fn read(text: &str) -> Option<ConnectorProperties> {
    let lines = text.trim_start_matches('\u{feff}').lines().filter_map(|line| line.split_once('='));
    let properties: ConnectorProperties =
        lines.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())).collect();

    let logins = ["sasl.username", "sasl.kerberos.keytab", VERIFICATION];
    let mut librdkafka_names = SYNONYMS.iter().chain(&FILES).map(|(name, _)| *name).chain(logins);
    let is_librdkafka = librdkafka_names.any(|name| properties.contains_key(name))
        || properties.get(HOSTNAME_CHECK).is_some_and(|value| value == "none");
    (is_librdkafka && !properties.contains_key("sasl.jaas.config")).then_some(properties)
}

/// Translates the properties that the Java client lacks into `section`, and renames the other
/// properties to their Java names.
pub(super) fn translate(translation: &mut ConnectorTranslation<'_>, section: &str) {
    for (librdkafka_name, java_name) in SYNONYMS {
        translation.rename(librdkafka_name, java_name);
    }
    // librdkafka turns the check off with `none`, and the Java client with an empty value.
    if translation.peek(HOSTNAME_CHECK) == Some("none") {
        translation.add(HOSTNAME_CHECK, HOSTNAME_CHECK, "");
    }
    translation.only_default(
        VERIFICATION,
        "true",
        "name the brokers' authority in ssl.ca.location",
    );
    translation.only_default("sasl.oauthbearer.method", "oidc", "use a token endpoint");

    if translation
        .peek("security.protocol")
        .is_some_and(|protocol| protocol.to_ascii_lowercase().ends_with("ssl"))
    {
        for (name, key) in FILES {
            // `probe` selects the system's authorities, which are the default.
            let path = translation.text(name).filter(|path| path != "probe");
            translation.set(&format!("{section}.{key}"), path.as_deref().map(super::file), name);
        }
    }
}
