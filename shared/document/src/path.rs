//! Paths of keys, such as `objects[0].topic`.

/// Returns the path of a key in a section. `section` is empty for a top-level key.
pub(crate) fn join(section: &str, key: &str) -> String {
    if section.is_empty() { key.to_owned() } else { format!("{section}.{key}") }
}

/// Returns the path of the section that has a key.
pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('.').map_or("", |(section, _)| section)
}

/// Returns the keys and the indexes.
pub(crate) fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split(['.', '[', ']']).filter(|segment| !segment.is_empty())
}

/// Converts a path to a JSON Pointer.
pub(crate) fn pointer(path: &str) -> String {
    segments(path).flat_map(|segment| ["/", segment]).collect()
}

/// Turns `objects[0].topic` into `objects[].topic`. No key of the schema has a digit.
pub(crate) fn without_indexes(path: &str) -> String {
    path.replace(|character: char| character.is_ascii_digit(), "")
}
