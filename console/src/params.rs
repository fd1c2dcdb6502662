//! The parameters of a request: its path segments, form fields and query string.

/// Name and value pairs in the order in which they were sent. A name may repeat.
#[derive(Clone, Default)]
pub(crate) struct Params(Vec<(String, String)>);

impl Params {
    /// Adds the pairs of a query string or a form body.
    pub(crate) fn add_encoded(&mut self, encoded: &[u8]) {
        self.0.extend(form_urlencoded::parse(encoded).into_owned());
    }

    pub(crate) fn add(&mut self, name: &str, value: &str) {
        self.0.push((name.to_owned(), value.to_owned()));
    }

    pub(crate) fn remove(&mut self, names: &[&str]) {
        self.0.retain(|(key, _)| !names.contains(&key.as_str()));
    }

    /// Returns the first value as it was typed, or an empty string.
    pub(crate) fn raw(&self, name: &str) -> &str {
        self.0.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// Returns the first value without surrounding whitespace, or an empty string.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.raw(name).trim()
    }

    pub(crate) fn all(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|(key, _)| key == name).map(|(_, value)| value.clone()).collect()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(key, _)| key == name)
    }

    pub(crate) fn number(&self, name: &str) -> Option<usize> {
        self.get(name).parse().ok()
    }

    /// Returns only the parameters whose names start with `old`, with that prefix replaced by
    /// `new`.
    pub(crate) fn renamed(&self, old: &str, new: &str) -> Self {
        let renamed = self.0.iter().filter_map(|(name, value)| {
            Some((format!("{new}{}", name.strip_prefix(old)?), value.clone()))
        });
        Self(renamed.collect())
    }

    /// Returns a query string in which `name` has only `value`.
    pub(crate) fn encode_with(&self, name: &str, value: &str) -> String {
        let others = self.0.iter().filter(|(key, _)| key != name);
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(others).append_pair(name, value).finish()
    }
}

/// Escapes the value of a query parameter.
pub(crate) fn encode(value: &str) -> String {
    form_urlencoded::byte_serialize(value.as_bytes()).collect()
}
