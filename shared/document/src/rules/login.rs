//! Token sources and Kerberos identities.

use serde::{Deserialize, Serialize};
use serde_json::json;
use tidewire_shared::SecretRef;
use tidewire_shared::documents::channel::origin;
use tidewire_shared::documents::schema::RolePassword;
use tidewire_shared::documents::spec::{AwsIam, Kerberos, OAuth, TokenSource};

use super::secret::{reject_string, warn_if_inline};
use crate::cursor::DocumentCursor;
use crate::registry::RuleRegistry;
use crate::schema::variants;

/// The document form of the stored fields `password` and `passwordToken`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Password {
    Secret(SecretRef),
    Token(Box<TokenSource>),
}

pub(super) fn register(types: &mut RuleRegistry) {
    types.of::<OAuth>().check(oauth);
    types.of::<AwsIam>().check(aws_iam);
    types.of::<Kerberos>().check(kerberos);
    let mut forms = variants(types.of::<SecretRef>().schema()).to_vec();
    forms.extend_from_slice(variants(types.of::<TokenSource>().schema()));
    let mut password = types.of::<RolePassword>().expand(reject_string);
    *password.schema() = json!({"oneOf": forms});
    password
        .read(|at, password| {
            Some(match password {
                Password::Secret(mut secret) => {
                    warn_if_inline(at, &mut secret);
                    (Some(secret), None)
                }
                Password::Token(source) => (None, Some(source)),
            })
        })
        .write(|(secret, source): (Option<_>, Option<_>)| {
            secret.map(Password::Secret).or_else(|| source.map(Password::Token))
        });
}

fn oauth(at: &DocumentCursor<'_>, oauth: &mut OAuth) {
    match (&oauth.token_url, &oauth.token) {
        (None, None) => at.error(
            "has no source of tokens",
            "add tokenUrl, clientId and clientSecret, or token: {file: PATH}",
        ),
        (Some(_), Some(_)) => at.error("has both a tokenUrl and a token", "keep one of them"),
        (Some(url), None) if origin(url).is_none() => at
            .key("tokenUrl")
            .error("is not a valid URL", "use the form https://host/path, without credentials"),
        (Some(url), None) if !OAuth::is_private(url) => at
            .key("tokenUrl")
            .error("is not encrypted, so it would expose the client secret", "use https://"),
        _ => {}
    }
    // Check the syntax of the SASL extensions (RFC 7628, section 3.1).
    for (name, value) in &oauth.extensions {
        if name == "auth"
            || !name.bytes().all(|byte| byte.is_ascii_alphabetic())
            || !value.bytes().all(|byte| matches!(byte, b' '..=b'~'))
        {
            at.key("extensions").key(name).error("is not a valid SASL extension", "use a name of letters other than `auth`, and a value of printable ASCII characters");
        }
    }
}

fn aws_iam(at: &DocumentCursor<'_>, aws: &mut AwsIam) {
    // The region becomes a part of host names.
    if !aws.region.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
        at.key("region").error("is not a region code", "use a code such as eu-west-1");
    }
    if aws.role.as_ref().is_some_and(|role| !(role.starts_with("arn:") && role.contains(":role/")))
    {
        at.key("role")
            .error("is not the ARN of a role", "use the form arn:aws:iam::123456789012:role/NAME");
    }
}

fn kerberos(at: &DocumentCursor<'_>, kerberos: &mut Kerberos) {
    if !kerberos.keytab.starts_with('/') {
        at.key("keytab")
            .error("is not an absolute path", "use the path of the keytab on the nodes");
    }
    if kerberos.service_name.contains(['/', '@']) {
        at.key("serviceName")
            .error("is a whole principal", "use only its first component, such as kafka");
    }
}
