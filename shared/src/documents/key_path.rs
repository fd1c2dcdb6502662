//! Paths of document keys, such as `objects[0].topic`.

/// Whether `path` is `section` or lies inside it.
#[must_use]
pub fn is_within(path: &str, section: &str) -> bool {
    path.strip_prefix(section).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}
