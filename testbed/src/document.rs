//! Builds the YAML documents of the demo, the tests and the benchmarks.

use std::collections::BTreeMap;
use std::fmt;

use crate::servers::postgres::PostgresAddress;

/// A document, as the YAML text of each value by its key path.
#[derive(Clone, Debug, Default)]
pub struct Document(BTreeMap<Vec<String>, String>);

impl Document {
    /// A document with only a kind and a name.
    #[must_use]
    pub fn new(kind: &str, name: &str) -> Self {
        Self::default().with(&format!("apiVersion: tidewire/v1\nkind: {kind}\nname: {name}"))
    }

    /// A PostgreSQL task without `objects`. `brokers` is comma-separated.
    #[must_use]
    pub fn cdc(name: &str, source: &PostgresAddress, brokers: &str) -> Self {
        let PostgresAddress { user, password, database, .. } = source;
        Self::new("postgres_to_kafka", name).brokers("target", brokers).with(&format!(
            "source.hosts: [{}]
             source.database: {database}
             source.user: {user}
             source.password: {{value: {password}}}
             source.tls: {{mode: disable}}
             partition: by_primary_key",
            source.hosts()
        ))
    }

    /// A task that copies all topics. `source` and `target` are comma-separated brokers.
    #[must_use]
    pub fn copy(name: &str, source: &str, target: &str) -> Self {
        let document = Self::new("kafka_to_kafka", name).with("topics: [{all: true}]");
        document.brokers("source", source).brokers("target", target)
    }

    /// Gives the document the defaults of `tidewire/v2`. Without this, a task has only the features
    /// that it names.
    #[must_use]
    pub fn v2(self) -> Self {
        self.with("apiVersion: tidewire/v2")
    }

    /// Sets keys from lines such as `source.heartbeat: {mode: table}` or `objects.0.topic: orders`.
    /// Each value is in YAML's flow style, and replaces everything at and below its path.
    ///
    /// # Panics
    /// Panics on a line without a value, or on a path into a value that was set as a whole.
    #[must_use]
    pub fn with(mut self, lines: &str) -> Self {
        for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (path, value) = line.split_once(": ").unwrap_or_else(|| panic!("no value: {line}"));
            self = self.without(path);
            let path = split(path);
            assert!(!self.0.keys().any(|it| path.starts_with(it)), "set the whole parent: {line}");
            self.0.insert(path, value.to_owned());
        }
        self
    }

    /// Removes everything at and below a key path.
    #[must_use]
    pub fn without(mut self, path: &str) -> Self {
        let path = split(path);
        self.0.retain(|other, _| !other.starts_with(&path));
        self
    }

    /// Sets the brokers of `source` or `target` from a comma-separated list.
    #[must_use]
    pub fn brokers(self, side: &str, brokers: &str) -> Self {
        self.with(&format!("{side}.brokers: ['{}']", brokers.replace(',', "', '")))
    }

    /// Sets the format. `format` is the text after `type:`, and may continue with options.
    #[must_use]
    pub fn format(self, format: &str) -> Self {
        self.with(&format!("format: {{type: {format}}}"))
    }

    /// Appends an `objects` entry. `tables` are `schema.table` without quotes.
    #[must_use]
    pub fn tables(self, tables: &[impl AsRef<str>], topic: &str) -> Self {
        let literal = |table: &str| {
            let (schema, name) = table.split_once('.').unwrap_or(("public", table));
            format!("'{}'", format!("{}.{}", quoted(schema), quoted(name)).replace('\'', "''"))
        };
        let tables: Vec<_> = tables.iter().map(|table| literal(table.as_ref())).collect();
        let is_entry = |path: &&Vec<String>| matches!(&path[..], [list, _, key] if list == "objects" && key == "tables");
        let entry = format!("objects.{}", self.0.keys().filter(is_entry).count());
        self.with(&format!("{entry}.tables: [{}]\n{entry}.topic: {topic}", tables.join(", ")))
    }
}

impl fmt::Display for Document {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries: Vec<_> = self.0.iter().collect();
        children(&entries, 0).iter().try_for_each(|(key, value)| writeln!(out, "{key}: {value}"))
    }
}

fn split(path: &str) -> Vec<String> {
    path.split('.').map(str::to_owned).collect()
}

/// Groups sorted entries by the key at `depth`, and renders each group. Numeric keys form a list.
fn children<'a>(entries: &[(&'a Vec<String>, &String)], depth: usize) -> Vec<(&'a String, String)> {
    let groups = entries.chunk_by(|a, b| a.0[depth] == b.0[depth]).map(|group| {
        let (path, value) = group[0];
        let Some(next) = path.get(depth + 1) else { return (&path[depth], value.clone()) };
        let nested = children(group, depth + 1).into_iter();
        let text = if next.parse::<u32>().is_ok() {
            format!("[{}]", nested.map(|(_, item)| item).collect::<Vec<_>>().join(", "))
        } else {
            let pairs = nested.map(|(key, value)| format!("{key}: {value}"));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        };
        (&path[depth], text)
    });
    groups.collect()
}

/// Quotes an SQL identifier unless it is a simple lower-case name.
#[must_use]
pub fn quoted(name: &str) -> String {
    let plain = name.starts_with(|letter: char| letter.is_ascii_lowercase() || letter == '_')
        && name
            .chars()
            .all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '_');
    if plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_nest_and_later_lines_replace_earlier_ones() {
        let document = Document::default().tables(&["public.Odd"], "a").tables(&["t"], "b");
        let document = document.with("objects.1.topic: c\nsource.a: 1\nsource: {b: 2}");
        let objects = r#"[{tables: ['public."Odd"'], topic: a}, {tables: ['public.t'], topic: c}]"#;
        assert_eq!(document.to_string(), format!("objects: {objects}\nsource: {{b: 2}}\n"));
    }
}
