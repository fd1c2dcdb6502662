//! References such as `${env:NAME}`, as Kafka's configuration providers and `envsubst` write them.

/// Returns the value of a reference, if it is available here.
pub type ReferenceResolver<'a> = &'a dyn Fn(&VariableReference<'_>) -> Option<String>;

/// What `${…}` refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VariableReference<'a> {
    /// An environment variable.
    Variable(&'a str),
    /// The content of the file at this path.
    File(String),
    /// A property in a properties file.
    Property {
        /// The file.
        path: &'a str,
        /// The property.
        name: &'a str,
    },
    /// A value of another provider, such as a Kubernetes secret.
    External,
}

impl<'a> VariableReference<'a> {
    /// Returns the first reference in `text`, with the text before and after it.
    pub(crate) fn find(text: &'a str) -> Option<(&'a str, Self, &'a str)> {
        let (before, rest) = text.split_once("${")?;
        let (inner, after) = rest.split_once('}')?;
        let reference = match inner.splitn(3, ':').collect::<Vec<_>>()[..] {
            [name] | ["env" | "strimzienv", name] => Self::Variable(name),
            ["dir" | "directory" | "strimzidir", path, name] => {
                Self::File(format!("{}/{name}", path.trim_end_matches('/')))
            }
            ["file" | "strimzifile", path, name] => Self::Property { path, name },
            _ => Self::External,
        };
        Some((before, reference, after))
    }

    /// Returns the value of a property in the text of a properties file.
    #[must_use]
    pub fn property(text: &str, name: &str) -> Option<String> {
        java_properties::read(text.as_bytes()).ok()?.remove(name)
    }
}

/// Whether `text` has something like `$NAME`, which a shell or `envsubst` was meant to replace.
/// That leaves out `Outer$Inner`, an escaped `\$`, and the user `$ConnectionString` of Event Hubs.
pub(crate) fn has_bare_variable(text: &str) -> bool {
    let syntax = r"(?<![A-Za-z0-9\\])\$([A-Z_][A-Z0-9_]*|[a-z_][a-z0-9_]*)\b";
    // Look for `$` first, because the regular expression is slow and few values contain a `$`.
    text.contains('$') && crate::script::regex(syntax).is_match(text).unwrap_or(true)
}

/// Replaces all references. Returns `None` if one has no value.
pub(crate) fn resolve(mut text: &str, resolver: Option<ReferenceResolver<'_>>) -> Option<String> {
    let mut resolved = String::new();
    while let Some((before, reference, after)) = VariableReference::find(text) {
        // Leave `${routedByValue}` unresolved, because it is a variable of the outbox router.
        let is_route = reference == VariableReference::Variable("routedByValue");
        let value = if is_route { "${routedByValue}".to_owned() } else { resolver?(&reference)? };
        resolved.extend([before, &value]);
        text = after;
    }
    Some(resolved + text)
}
