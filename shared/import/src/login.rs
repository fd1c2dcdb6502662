//! The SASL properties of Kafka's Java clients, with the options of their JAAS login module, and
//! those of librdkafka that take the place of these options.

use std::collections::BTreeMap;

use fancy_regex::{Captures, Regex};
use serde_json::json;

use crate::translation::ConnectorTranslation;

const MECHANISMS: [&str; 6] =
    ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "AWS_MSK_IAM", "GSSAPI"];
const OWN_IDENTITY: &str = "the task logs in with the AWS identity of its node, which needs allowCloudIdentity; or add awsIam.accessKeyId and secretAccessKey";

/// The options of the login module that are still unread, and the section that they go to.
struct Module<'t, 'a> {
    translation: &'t mut ConnectorTranslation<'a>,
    options: BTreeMap<String, String>,
    /// The name of the property that holds the module.
    key: String,
    prefix: &'t str,
    side: &'t str,
}

/// Translates the login of the client whose properties start with `prefix` into the section `side`.
pub(crate) fn translate(
    translation: &mut ConnectorTranslation<'_>,
    prefix: &str,
    side: &str,
    brokers: &str,
) {
    let name = format!("{prefix}sasl.mechanism");
    let key = format!("{prefix}sasl.jaas.config");
    // GSSAPI is the default mechanism of Kafka's clients.
    if !translation.has(&name) {
        translation.add(&name, &name, "GSSAPI");
    }
    let mut text = translation.raw(&key).unwrap_or_default();
    if text.trim_start().starts_with("${") {
        text = translation.resolve(&key, &text).unwrap_or_default();
    }
    let handler = format!("{prefix}sasl.login.callback.handler.class");
    let is_msk =
        translation.peek(&handler).is_some_and(|class| class.starts_with("software.amazon.msk."));
    let Some(mut mechanism) = translation.choice(&name, &MECHANISMS.map(|name| (name, name)))
    else {
        return;
    };
    if is_msk {
        mechanism = "AWS_MSK_IAM";
    } else if !translation.peek(&handler).is_some_and(|class| class.starts_with("io.strimzi.")) {
        translation.only_default(&handler, "OAuthBearerLoginCallbackHandler", "let its program write the token to a file, and use sasl.oauthbearer.token.endpoint.url=file:///PATH");
    }
    translation.set(&format!("{side}.security.mechanism"), mechanism, &name);
    let mut module = Module { translation, options: parse_options(&text), key, prefix, side };
    match mechanism {
        "OAUTHBEARER" => module.oauth(),
        "AWS_MSK_IAM" => module.aws(brokers),
        "GSSAPI" => module.kerberos(),
        _ => module.password(),
    }
}

impl Module<'_, '_> {
    fn password(&mut self) {
        let has_user = self.copy(&["username", "sasl.username"], "user");
        let has_password = self.secret(&["password", "sasl.password"], "password");
        if !has_user || !has_password {
            self.translation.refuse(
                &self.key,
                "has no username and password",
                "add the login module with both options",
            );
        }
    }

    fn oauth(&mut self) {
        let url = self.take(&["sasl.oauthbearer.token.endpoint.url", "oauth.token.endpoint.uri"]);
        let url = url.and_then(|url| self.translation.resolve(&self.key, &url));
        match url.as_ref().and_then(|url| url.strip_prefix("file:")) {
            Some(path) => self
                .set("oauth.token", json!({"file": format!("/{}", path.trim_start_matches('/'))})),
            None => self.set("oauth.tokenUrl", json!(url)),
        }
        self.copy(&["oauth.access.token.location"], "oauth.token.file");
        self.secret(&["oauth.access.token"], "oauth.token");

        self.copy(
            &["sasl.oauthbearer.client.credentials.client.id", "clientId", "oauth.client.id"],
            "oauth.clientId",
        );
        self.secret(
            &[
                "sasl.oauthbearer.client.credentials.client.secret",
                "clientSecret",
                "oauth.client.secret",
            ],
            "oauth.clientSecret",
        );
        self.copy(&["sasl.oauthbearer.scope", "scope", "oauth.scope"], "oauth.scope");

        self.copy(&["ssl.truststore.location", "oauth.ssl.truststore.location"], "oauth.ca");
        self.secret(
            &["ssl.truststore.certificates", "oauth.ssl.truststore.certificates"],
            "oauth.ca",
        );
        self.secret(
            &["ssl.truststore.password", "oauth.ssl.truststore.password"],
            "oauth.caPassword",
        );

        let extensions = self.take(&["sasl.oauthbearer.extensions"]).unwrap_or_default();
        for extension in extensions.split(',').filter(|entry| !entry.trim().is_empty()) {
            let Some((name, value)) = extension.split_once('=') else {
                self.translation.refuse(
                    &self.key,
                    "has an entry without a value in sasl.oauthbearer.extensions".to_owned(),
                    "write each extension as NAME=VALUE",
                );
                continue;
            };
            self.options.insert(format!("extension_{}", name.trim()), value.trim().to_owned());
        }
        let names: Vec<_> = self.options.keys().cloned().collect();
        for name in names {
            if let Some(extension) = name
                .strip_prefix("extension_")
                .or_else(|| name.strip_prefix("oauth.sasl.extension."))
            {
                self.copy(&[&name], &format!("oauth.extensions.{extension}"));
            }
        }

        for other in [
            "oauth.audience",
            "oauth.refresh.token",
            "oauth.password.grant.username",
            "oauth.client.assertion",
            "oauth.client.assertion.location",
            "sasl.oauthbearer.assertion.file",
            "sasl.oauthbearer.assertion.private.key.file",
        ] {
            if self.take(&[other]).is_some() {
                self.translation.refuse(
                    &self.key,
                    format!("uses {other}, which tasks do not support"),
                    "use a client ID and secret, or a token from a file",
                );
            }
        }
    }

    fn aws(&mut self, brokers: &str) {
        // The name of an MSK broker ends with `kafka.REGION.amazonaws.com`, or has
        // `kafka-serverless` in place of `kafka`.
        let mut labels =
            brokers.split('.').skip_while(|label| !["kafka", "kafka-serverless"].contains(label));
        if brokers.contains(".amazonaws.com")
            && let Some(region) = labels.nth(1)
        {
            self.set("awsIam.region", region.into());
        } else {
            let has_region = self.copy(&["awsStsRegion"], "awsIam.region");
            if !has_region {
                self.translation.refuse(
                    &self.key,
                    "does not tell the region, and neither do the brokers' names",
                    "add awsStsRegion=\"REGION\"",
                );
            }
        }

        self.copy(&["awsRoleArn"], "awsIam.role");
        self.secret(&["awsRoleSecretAccessKey"], "awsIam.secretAccessKey");
        self.secret(&["awsRoleSessionToken"], "awsIam.sessionToken");
        let has_access_key = self.secret(&["awsRoleAccessKeyId"], "awsIam.accessKeyId");
        if !has_access_key {
            self.translation.warn(OWN_IDENTITY);
        }

        for other in ["awsProfileName", "awsRoleExternalId"] {
            if self.take(&[other]).is_some() {
                self.translation.refuse(
                    &self.key,
                    format!("uses {other}, which tasks do not support"),
                    "remove it, and select an AWS profile with AWS_PROFILE on the nodes",
                );
            }
        }
    }

    fn kerberos(&mut self) {
        let has_principal =
            self.copy(&["principal", "sasl.kerberos.principal"], "kerberos.principal");
        let has_keytab = self.copy(&["keyTab", "sasl.kerberos.keytab"], "kerberos.keytab");
        if !has_principal || !has_keytab {
            self.translation.refuse(
                &self.key,
                "has no principal and keyTab",
                "add Krb5LoginModule with both options; tasks do not use a ticket cache",
            );
        }
        self.copy(&["sasl.kerberos.service.name", "serviceName"], "kerberos.serviceName");
    }

    /// Consumes all settings in `names`, and returns the first value that is not empty. Names that
    /// start with `sasl.` are client properties, and the others are options of the login module.
    fn take(&mut self, names: &[&str]) -> Option<String> {
        let values = names.iter().filter_map(|name| {
            if name.starts_with("sasl.") {
                self.translation
                    .raw(&format!("{}{name}", self.prefix))
                    .map(|value| value.trim().to_owned())
            } else {
                self.options.remove(*name)
            }
        });
        values.collect::<Vec<_>>().into_iter().find(|value| !value.is_empty())
    }

    fn set(&mut self, path: &str, value: serde_json::Value) {
        self.translation.set(&format!("{}.security.{path}", self.side), value, &self.key);
    }

    /// Sets the key at `path` to the first of the settings that has a value. Returns whether there
    /// is one.
    fn copy(&mut self, names: &[&str], path: &str) -> bool {
        let Some(raw) = self.take(names) else { return false };
        let text = self.translation.resolve(&self.key, &raw);
        self.set(path, json!(text));
        true
    }

    /// Like [`Self::copy`], for a secret.
    fn secret(&mut self, names: &[&str], path: &str) -> bool {
        let Some(raw) = self.take(names) else { return false };
        // The purpose becomes a part of the secret's name, whose length and characters are limited.
        let purpose = format!(
            "{}-{:.16}",
            self.side,
            path.replace("awsIam.", "")
                .replace("oauth.client", "client-")
                .replace('.', "-")
                .to_ascii_lowercase()
        );
        let secret = self.translation.secret_of(&self.key, &raw, &purpose);
        self.set(path, secret);
        true
    }
}

/// Parses the `NAME=VALUE` options of a JAAS login module. A value may have double quotes, single
/// quotes or none.
fn parse_options(module: &str) -> BTreeMap<String, String> {
    let syntax = Regex::new(r#"([\w.]+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|'([^']*)'|([^\s;]+))"#)
        .expect("a valid expression");
    // The expression needs no backtracking, so no search fails.
    syntax.captures_iter(module).flatten().filter_map(|groups| captured_option(&groups)).collect()
}

/// Returns the name and the unescaped value of an option.
fn captured_option(groups: &Captures<'_, str>) -> Option<(String, String)> {
    let mut parts = groups.iter().skip(1).flatten().map(|group| group.as_str());
    let name = parts.next()?;
    let escaped = parts.next()?;
    let pieces: Vec<_> = escaped.split(r"\\").map(|piece| piece.replace("\\\"", "\"")).collect();
    Some((name.to_owned(), pieces.join(r"\")))
}
