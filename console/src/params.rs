//! The parameters of a request: its path segments, form fields and query string.

/// The query parameters that say which page is open, as opposed to those that prefill its form.
const PAGE_PARAMETERS: [&str; 7] = ["task", "rule", "draft", "side", "search", "sort", "page"];

/// Name and value pairs in the order in which they were sent. A name may repeat.
#[derive(Clone, Default)]
pub(crate) struct Params(Vec<(String, String)>);

impl Params {
    /// Adds the pairs of a query string or a form body.
    pub(crate) fn add_encoded(&mut self, encoded: &[u8]) {
        self.0.extend(form_urlencoded::parse(encoded).into_owned());
    }

    /// Adds the pairs of a query string. A form is posted to its page's address, so a post omits
    /// the pairs that have prefilled the form: the user may have changed or cleared those fields.
    pub(crate) fn add_query(&mut self, query: &str, is_post: bool) {
        let pairs = form_urlencoded::parse(query.as_bytes()).into_owned();
        self.0
            .extend(pairs.filter(|(name, _)| !is_post || PAGE_PARAMETERS.contains(&name.as_str())));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_adds_no_field_to_a_posted_form() {
        let mut params = Params::default();
        params.add_encoded(b"table=chosen");
        params.add_query("table=prefilled&reverse=on&page=2", true);
        assert_eq!(params.all("table"), ["chosen"]);
        assert!(!params.has("reverse") && params.has("page"));
    }
}
