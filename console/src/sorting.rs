//! Sorts a list by the column that the query names, such as `sort=delay` or, descending,
//! `sort=-delay`.
//!
//! A handler sorts the whole list before it selects a page. The order is part of the URL, so live
//! updates keep it.

use std::cmp::Reverse;
use std::num::NonZeroI64;

use askama::Template;
use askama::filters::HtmlSafe;
use axum::http::Uri;
use heck::ToKebabCase;

use crate::format::FormatNumber;
use crate::params::Params;

/// The digits of the largest `u64`.
const DIGITS_MAX: usize = 20;

/// Takes the columns of a table from left to right, and sorts the rows by the chosen one.
///
/// Equal rows keep their order. Rows without a value come last in both directions.
pub(crate) struct SortableColumns<'a, T> {
    rows: &'a mut [T],
    /// The parameters that the links keep. Form fields are not among them, because they may be
    /// secret.
    query: Params,
    cells: Vec<Heading>,
}

/// The head of a table, with the links that sort it.
#[derive(Template)]
#[template(path = "headings.html")]
pub(crate) struct Headings {
    cells: Vec<Heading>,
}

// The template has escaped its own contents.
impl HtmlSafe for Headings {}

#[derive(Default)]
struct Heading {
    label: &'static str,
    is_number: bool,
    /// Whether only screen readers get the label.
    is_unseen: bool,
    /// `None` if the rows cannot be sorted by this column.
    link: Option<String>,
    /// The value of `aria-sort`, if the rows are sorted by this column.
    direction: Option<&'static str>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Text,
    Number,
    Time,
}

impl<'a, T> SortableColumns<'a, T> {
    pub(crate) fn new(uri: &Uri, rows: &'a mut [T]) -> Self {
        let mut query = Params::default();
        query.add_encoded(uri.query().unwrap_or_default().as_bytes());
        query.remove(&["page", "done"]);
        Self { rows, query, cells: Vec::new() }
    }

    /// Adds a column of text. An empty text is no value.
    pub(crate) fn text(self, label: &'static str, text: impl Fn(&T) -> &str) -> Self {
        self.sortable(label, Content::Text, |row| text_key(text(row)))
    }

    /// Adds a column of states that have an order of their own.
    pub(crate) fn ranked<K: Ord>(self, label: &'static str, rank: impl Fn(&T) -> K) -> Self {
        self.sortable(label, Content::Text, |row| Some(rank(row)))
    }

    /// Adds a column of counts, sizes or durations.
    pub(crate) fn number<Q: FormatNumber>(
        self,
        label: &'static str,
        value: impl Fn(&T) -> Q,
    ) -> Self {
        self.sortable(label, Content::Number, |row| value(row).number())
    }

    /// Adds a column of times in Unix milliseconds. As in the API, 0 is no value.
    pub(crate) fn time(self, label: &'static str, at_ms: impl Fn(&T) -> i64) -> Self {
        self.sortable(label, Content::Time, |row| NonZeroI64::new(at_ms(row)))
    }

    /// Adds a column by which the rows cannot be sorted.
    pub(crate) fn plain(mut self, label: &'static str) -> Self {
        self.cells.push(Heading { label, ..Heading::default() });
        self
    }

    /// Like [`Self::plain`], without a visible heading.
    pub(crate) fn unseen(mut self, label: &'static str) -> Self {
        self.cells.push(Heading { label, is_unseen: true, ..Heading::default() });
        self
    }

    pub(crate) fn headings(self) -> Headings {
        Headings { cells: self.cells }
    }

    fn sortable<K: Ord>(
        mut self,
        label: &'static str,
        content: Content,
        key: impl Fn(&T) -> Option<K>,
    ) -> Self {
        let ascending = label.to_kebab_case();
        let descending = format!("-{ascending}");
        let chosen = self.query.get("sort");

        let mut direction = None;
        if chosen == ascending {
            self.rows.sort_by_cached_key(|row| absent_last(key(row)));
            direction = Some("ascending");
        } else if chosen == descending {
            self.rows.sort_by_cached_key(|row| absent_last(key(row).map(Reverse)));
            direction = Some("descending");
        }

        // The first click shows the largest numbers and the latest times. The second reverses the
        // order.
        let mut orders = [ascending, descending];
        if content != Content::Text {
            orders.reverse();
        }
        let [first, second] = orders;
        let next = if chosen == first { second } else { first };

        let link = Some(format!("?{}", self.query.encode_with("sort", &next)));
        let is_number = content == Content::Number;
        self.cells.push(Heading { label, is_number, is_unseen: false, link, direction });
        self
    }
}

fn absent_last<K>(key: Option<K>) -> (bool, Option<K>) {
    (key.is_none(), key)
}

/// Returns the sort key of `text`, or `None` if it is empty. The key ignores case, and pads numbers
/// with zeros so that `node-2` precedes `node-10`.
fn text_key(text: &str) -> Option<Vec<u8>> {
    let text = text.to_lowercase();
    let mut key = Vec::new();
    for run in text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if run.iter().all(u8::is_ascii_digit) {
            key.extend(std::iter::repeat_n(b'0', DIGITS_MAX.saturating_sub(run.len())));
        }
        key.extend_from_slice(run);
    }
    (!key.is_empty()).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sorted(uri: &'static str) -> ([&'static str; 4], Headings) {
        let mut rows =
            [("t10", Some(900_u64)), ("T2", None), ("b", Some(61_000)), ("a", Some(900))];
        let headings = SortableColumns::new(&Uri::from_static(uri), &mut rows)
            .text("Name", |row| row.0)
            .number("Delay", |row| row.1)
            .headings();
        (rows.map(|row| row.0), headings)
    }

    #[test]
    fn rows_are_sorted_by_value_and_unknown_values_come_last() {
        assert_eq!(sorted("/?sort=name").0, ["a", "b", "T2", "t10"]);
        assert_eq!(sorted("/?sort=delay").0, ["t10", "a", "b", "T2"]);
        assert_eq!(sorted("/?sort=-delay").0, ["b", "t10", "a", "T2"]);
        assert_eq!(sorted("/?sort=other").0, ["t10", "T2", "b", "a"]);
    }

    #[test]
    fn links_keep_the_search_and_return_to_the_first_page() {
        let (_, headings) = sorted("/?search=t&page=3&done=saved&sort=-delay");
        let links: Vec<_> = headings.cells.iter().filter_map(|it| it.link.as_deref()).collect();
        assert_eq!(links, ["?search=t&sort=name", "?search=t&sort=delay"]);
        assert_eq!(headings.to_string().matches("aria-sort=\"descending\"").count(), 1);
    }
}
