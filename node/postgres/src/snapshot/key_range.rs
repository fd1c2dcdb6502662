//! Builds the queries that read a table in the order of a unique index.
//!
//! Every comparison names the index's own operator and collation. With the session's `search_path`,
//! a plain `>` would compare a type such as `citext` as text, and skip rows.

use tidewire_cdc::snapshot::KeyInterval;
use tidewire_shared::RowKey;

/// One column of the index, as fragments of SQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyColumn {
    /// The quoted column name, qualified with the table alias `t`.
    pub(super) column: String,
    /// The column as an operand: with the index's collation, and without a domain.
    pub(super) operand: String,
    /// The type of that operand.
    pub(super) type_name: String,
    /// The `COLLATE` clause that gives a constant the index's collation, or nothing.
    pub(super) collate: String,
    pub(super) operators: KeyOperators,
    pub(super) nulls_first: bool,
    /// Whether a locale library decides the order.
    pub(super) is_collated: bool,
}

/// The operators that compare a column in the order of its index. For a descending column, `before`
/// is therefore the type's `>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyOperators {
    pub(super) before: String,
    pub(super) at_most: String,
    pub(super) equal: String,
    pub(super) after: String,
}

/// Builds queries for one table.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyRange<'a> {
    pub(super) key: &'a [KeyColumn],
    /// The `FROM` and `WHERE` clauses.
    pub(super) source: &'a str,
    /// Whether key values are in the server's encoding rather than UTF-8.
    pub(super) raw_text: bool,
}

impl KeyRange<'_> {
    /// Selects the largest key.
    pub(super) fn upper(&self) -> String {
        let columns: Vec<_> =
            self.key.iter().map(|key_column| key_column.column.as_str()).collect();
        format!("SELECT {} {} {} LIMIT 1", columns.join(", "), self.source, self.order(true))
    }

    /// Selects up to `limit` rows after `cursor`, up to `upper`.
    ///
    /// A row comparison allows only one operator for all columns, so each prefix of the key gets a
    /// query of its own. The server runs them in order, and only as far as needed.
    pub(super) fn rows(
        &self,
        columns: &str,
        cursor: Option<&RowKey>,
        upper: &RowKey,
        limit: usize,
    ) -> String {
        let starts: Vec<String> = match cursor {
            Some(cursor) => self.after(cursor).collect(),
            None => vec!["true".to_owned()],
        };
        // The first column bounds the index scan. Rows that equal `upper` in that column can still
        // follow it in the others.
        let mut end = self.compare(upper, 0, &self.key[0].operators.at_most);
        if self.key.len() > 1 {
            end = format!("{end} AND NOT {}", any(self.after(upper)));
        }
        let source = self.source;
        let order = self.order(false);
        let queries: Vec<_> = starts
            .iter()
            .map(|start| {
                format!("(SELECT {columns} {source} AND {start} AND {end} {order} LIMIT {limit})")
            })
            .collect();
        format!("SELECT * FROM ({}) AS chunk LIMIT {limit}", queries.join(" UNION ALL "))
    }

    /// Selects the keys that split the first rows after `cursor`, up to `upper`, into up to `count`
    /// parts of `rows` rows. Each key is the last of its part.
    pub(super) fn split_keys(
        &self,
        cursor: Option<&RowKey>,
        upper: &RowKey,
        rows: usize,
        count: usize,
    ) -> String {
        let columns =
            self.key.iter().enumerate().map(|(at, key)| format!("{} AS key{at}", key.column));
        let keys = self.rows(&columns.collect::<Vec<_>>().join(", "), cursor, upper, rows * count);
        format!(
            "SELECT * FROM (SELECT *, row_number() OVER () AS place FROM ({keys}) AS keys) AS numbered \
             WHERE place % {rows} = 0"
        )
    }

    /// Selects the page numbers of the first `rows` rows.
    pub(super) fn first_pages(&self, rows: usize) -> String {
        format!(
            "SELECT (t.ctid::text::point)[0] {} {} LIMIT {rows}",
            self.source,
            self.order(false)
        )
    }

    /// Selects the rows with these keys, except rows in the `unread` range, which reaches from the
    /// cursor to the upper key.
    pub(super) fn reread(
        &self,
        columns: &str,
        keys: &[RowKey],
        unread: Option<(Option<&RowKey>, &RowKey)>,
    ) -> String {
        let wanted = any(keys.iter().map(|key| self.equal(key, self.key.len()).join(" AND ")));
        let skipped =
            unread.map_or_else(|| "false".to_owned(), |(cursor, upper)| self.within(cursor, upper));
        format!("SELECT {columns} {} AND {wanted} AND NOT {skipped}", self.source)
    }

    /// Selects the index of each of `keys` that is in `interval`, without reading the table.
    pub(super) fn indexes_within(&self, keys: &[&RowKey], interval: &KeyInterval) -> String {
        let mut rows = Vec::new();
        for (index, key) in keys.iter().enumerate() {
            let values: Vec<_> =
                (0..self.key.len()).map(|column| self.constant(key, column)).collect();
            rows.push(format!("({index}, {})", values.join(", ")));
        }
        let rows = rows.join(", ");

        // `VALUES` names its columns `column1` and so on. The first is the index, and the key
        // follows.
        let key: Vec<_> = self
            .key
            .iter()
            .zip(2..)
            .map(|(column, number)| KeyColumn {
                operand: format!("(t.column{number} {})", column.collate),
                ..column.clone()
            })
            .collect();
        let condition =
            KeyRange { key: &key, ..*self }.within(interval.after.as_ref(), &interval.last);
        format!("SELECT t.column1 FROM (VALUES {rows}) t WHERE {condition}")
    }

    fn within(&self, after: Option<&RowKey>, last: &RowKey) -> String {
        let start = after.map_or_else(|| "true".to_owned(), |after| any(self.after(after)));
        format!("({start} AND NOT {})", any(self.after(last)))
    }

    /// The condition that the row `i` has the same key as the row `t`.
    pub(super) fn same_key(&self) -> String {
        let equalities = self.key.iter().map(|KeyColumn { operand, operators, .. }| {
            format!("{} {} {operand}", operand.replacen("t.", "i.", 1), operators.equal)
        });
        equalities.collect::<Vec<_>>().join(" AND ")
    }

    /// Returns the conditions that together select the rows after `key`, one per key column, in
    /// scan order.
    fn after(&self, key: &RowKey) -> impl Iterator<Item = String> {
        (0..self.key.len()).rev().map(move |last| {
            let mut terms = self.equal(key, last);
            terms.push(self.compare(key, last, &self.key[last].operators.after));
            terms.join(" AND ")
        })
    }

    /// Returns the conditions that the first `columns` columns equal those of `key`.
    fn equal(&self, key: &RowKey, columns: usize) -> Vec<String> {
        (0..columns)
            .map(|index| self.compare(key, index, &self.key[index].operators.equal))
            .collect()
    }

    /// Returns the condition that compares the key column at `index` with its value in `key`.
    fn compare(&self, key: &RowKey, index: usize, operator: &str) -> String {
        let operand = &self.key[index].operand;
        format!("({operand} {operator} {})", self.constant(key, index))
    }

    fn constant(&self, key: &RowKey, index: usize) -> String {
        let value = literal(key.0.get(index).map_or(&[], Vec::as_slice), self.raw_text);
        format!("{value}::{}", self.key[index].type_name)
    }

    /// Returns the `ORDER BY` clause for the order of the index, or for its reverse.
    fn order(&self, backward: bool) -> String {
        let terms = self.key.iter().map(|key| {
            let operator = if backward { &key.operators.after } else { &key.operators.before };
            let nulls = if key.nulls_first == backward { "LAST" } else { "FIRST" };
            format!("{} USING {operator} NULLS {nulls}", key.operand)
        });
        format!("ORDER BY {}", terms.collect::<Vec<_>>().join(", "))
    }
}

fn any(conditions: impl Iterator<Item = String>) -> String {
    let conditions: Vec<_> = conditions.collect();
    if conditions.is_empty() {
        "false".to_owned()
    } else {
        format!("({})", conditions.join(" OR "))
    }
}

/// Quotes a value. With `raw_text`, its bytes are escaped, because they need not be valid UTF-8.
pub(super) fn literal(value: &[u8], raw_text: bool) -> String {
    let mut text = "E'".to_owned();
    for chunk in value.utf8_chunks() {
        for character in chunk.valid().chars() {
            if matches!(character, '\'' | '\\') || (raw_text && !character.is_ascii()) {
                for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                    push_escaped(&mut text, byte);
                }
            } else {
                text.push(character);
            }
        }
        for byte in chunk.invalid() {
            push_escaped(&mut text, *byte);
        }
    }
    text + "'"
}

fn push_escaped(text: &mut String, byte: u8) {
    text.push_str(&format!("\\x{byte:02x}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_values_stay_text() {
        assert_eq!(literal("a'; --\\é".as_bytes(), false), "E'a\\x27; --\\x5cé'");
        assert_eq!(literal(b"\xc3\xa9\xff", true), "E'\\xc3\\xa9\\xff'");
        assert_eq!(literal(b"", false), "E''");
    }
}
