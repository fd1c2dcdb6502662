//! Parses secret references and TLS settings.

use tidewire_shared::SecretRef;
use tidewire_shared::spec::{Tls, TlsMode};

use super::cursor::{Cursor, Keys, ParseResult};

/// Parses `{secret: NAME}`, `{env: NAME}`, `{file: PATH}` or `{value: …}`, and warns about the
/// last.
pub(super) fn secret(cursor: &Cursor<'_>, warnings: &mut Vec<String>) -> ParseResult<SecretRef> {
    let reference = reference(cursor)?;
    if matches!(reference, SecretRef::Value(_)) {
        warnings.push(format!(
            "{}: the secret is stored in plain text in the document and the coordinators' log; \
             use {{secret: NAME}}, {{env: NAME}} or {{file: PATH}}",
            cursor.path()
        ));
    }
    Ok(reference)
}

/// Parses a PEM certificate or key, given as a file path or a secret reference.
pub(super) fn pem(cursor: &Cursor<'_>) -> ParseResult<SecretRef> {
    match cursor.as_text() {
        Some(_) => Ok(SecretRef::File(cursor.non_empty_text()?.to_owned())),
        None => reference(cursor),
    }
}

fn reference(cursor: &Cursor<'_>) -> ParseResult<SecretRef> {
    if cursor.as_text().is_some() {
        return cursor.error(
            "must be a secret reference, not a string",
            "use {secret: NAME}, {env: NAME}, {file: PATH} or, if it is not confidential, \
             {value: TEXT}",
        );
    }
    let keys = cursor.keys(&["env", "file", "secret", "value"])?;
    let env = keys.get("env").map(|at| at.non_empty_text()).transpose()?;
    let file = keys.get("file").map(|at| at.non_empty_text()).transpose()?;
    let value = keys.get("value").map(|at| at.text()).transpose()?;
    let stored = keys.get("secret").map(|at| at.parsed()).transpose()?;
    match (env, file, stored, value) {
        (Some(name), None, None, None) => Ok(SecretRef::Env(name.to_owned())),
        (None, Some(path), None, None) => Ok(SecretRef::File(path.to_owned())),
        (None, None, Some(name), None) => Ok(SecretRef::Stored(name)),
        (None, None, None, Some(value)) => Ok(SecretRef::Value(value.to_owned())),
        _ => cursor.error("must have exactly one source", "set one of secret, env, file or value"),
    }
}

/// Parses the TLS settings of a PostgreSQL connection.
pub(super) fn tls(keys: &Keys<'_>, warnings: &mut Vec<String>) -> ParseResult<Tls> {
    let Some(cursor) = keys.get("tls") else {
        return Ok(Tls { mode: TlsMode::Prefer, ca: None, cert: None, key: None });
    };
    let keys = cursor.keys(&["mode", "ca", "cert", "key"])?;
    let mode = keys.get_or("mode", TlsMode::Prefer, |at| at.keyword(&MODES))?;
    let ca = keys.get("ca").map(|at| pem(&at)).transpose()?;
    let cert = keys.get("cert").map(|at| pem(&at)).transpose()?;
    let key = keys.get("key").map(|at| pem(&at)).transpose()?;
    if let Some(at) = keys.get("key")
        && matches!(key, Some(SecretRef::Value(_)))
    {
        secret(&at, warnings)?;
    }
    let tls = Tls { mode, ca, cert, key };
    validate_tls(&keys, &tls)?;
    Ok(tls)
}

fn validate_tls(keys: &Keys<'_>, tls: &Tls) -> ParseResult<()> {
    // As in libpq, `require` verifies the certificate if a CA is given.
    let verifies = !matches!(tls.mode, TlsMode::Disable | TlsMode::Prefer);
    if let Some(at) = keys.get("ca")
        && !verifies
    {
        return at.error(
            format_args!(
                "has no effect: mode {} does not verify certificates",
                mode_keyword(tls.mode)
            ),
            "set mode: verify-full, or remove `ca`",
        );
    }
    match (keys.get("cert"), keys.get("key")) {
        (Some(at), None) => at.error("has no key", "add `key`"),
        (None, Some(at)) => at.error("has no certificate", "add `cert`"),
        (Some(at), Some(_)) if tls.mode == TlsMode::Disable => {
            at.error("has no effect with mode: disable", "remove it, or change the mode")
        }
        _ => Ok(()),
    }
}

const MODES: [(&str, TlsMode); 5] = [
    ("disable", TlsMode::Disable),
    ("prefer", TlsMode::Prefer),
    ("require", TlsMode::Require),
    ("verify-ca", TlsMode::VerifyCa),
    ("verify-full", TlsMode::VerifyFull),
];

/// Returns the document keyword for `mode`.
pub(super) fn mode_keyword(mode: TlsMode) -> &'static str {
    MODES.iter().find(|(_, known)| *known == mode).map_or("", |(word, _)| word)
}
