//! Displays the keys, headers and values of delivered records.

use base64::prelude::{BASE64_STANDARD, Engine};

/// Returns text as it is, and binary data as `base64:…`.
#[must_use]
pub fn bytes_text(bytes: &[u8]) -> String {
    as_text(bytes)
        .map_or_else(|| format!("base64:{}", BASE64_STANDARD.encode(bytes)), str::to_owned)
}

/// Returns `None` for binary data: invalid UTF-8, or anything with a NUL byte.
#[must_use]
pub fn as_text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}
