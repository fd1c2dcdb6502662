//! Secret references, and the keys that also accept a plain string.

use tidewire_shared::SecretRef;
use tidewire_shared::documents::channel::origin;
use tidewire_shared::documents::connection::REDACTED;
use tidewire_shared::documents::schema::{Pem, WebhookUrl};

use super::ShortOrLong;
use crate::cursor::DocumentCursor;
use crate::node::DocumentNode;
use crate::registry::RuleRegistry;

pub(super) fn register(types: &mut RuleRegistry) {
    types.of::<SecretRef>().expand(reject_string).check(warn_if_inline);
    types.of::<Pem>().form(|_, pem| match pem {
        ShortOrLong::Short(path) => Some(SecretRef::File(path)),
        ShortOrLong::Long(reference) => Some(reference),
    });
    types.of::<WebhookUrl>().form(webhook_url);
}

/// Reports a plain string in place of a secret reference. It is an `expand` step that never
/// replaces the value.
pub(super) fn reject_string(at: &DocumentCursor<'_>) -> Option<DocumentNode> {
    at.node.text()?;
    at.fail(
        "must be a secret reference, not a string",
        "use {secret: NAME}, {env: NAME}, {file: PATH} or, if it is not confidential, {value: TEXT}",
    )
}

/// Warns of a secret that is written in the document, unless the key's value is not confidential.
pub(super) fn warn_if_inline(at: &DocumentCursor<'_>, secret: &mut SecretRef) {
    let is_public = matches!(at.path.rsplit('.').next(), Some("ca" | "cert" | "accessKeyId"));
    if matches!(secret, SecretRef::Value(_)) && !is_public {
        at.warn(INLINE);
    }
}

const INLINE: &str = "the secret is stored in plain text in the document and the coordinators' \
    log; use {secret: NAME}, {env: NAME} or {file: PATH}";

fn webhook_url(at: &DocumentCursor<'_>, url: ShortOrLong<String, SecretRef>) -> Option<SecretRef> {
    let url = match url {
        ShortOrLong::Short(url) => {
            at.warn(INLINE);
            SecretRef::Value(url)
        }
        ShortOrLong::Long(reference) => reference,
    };
    if let SecretRef::Value(text) = &url
        && text != REDACTED
    {
        match origin(text) {
            None => at.error("is not a valid URL", "use the form https://host/path"),
            Some(host) if host.starts_with("http:") => at.warn(format!("{host} is not encrypted")),
            Some(_) => {}
        }
    }
    Some(url)
}
