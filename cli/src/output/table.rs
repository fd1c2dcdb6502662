//! Builds tables column by column, in the borderless style that all commands use.

use comfy_table::{ContentArrangement, presets};

use crate::terminal::escape_line;

/// A table with one row per item.
pub(super) struct TextTable<'a, T> {
    items: &'a [T],
    header: Vec<&'static str>,
    rows: Vec<Vec<String>>,
}

impl<'a, T> TextTable<'a, T> {
    pub(super) fn of(items: &'a [T]) -> Self {
        Self { items, header: Vec::new(), rows: vec![Vec::new(); items.len()] }
    }

    pub(super) fn column<C: ToString>(
        self,
        title: &'static str,
        cell: impl Fn(&'a T) -> C,
    ) -> Self {
        self.column_of_lines(title, |item| vec![cell(item).to_string()])
    }

    /// Adds a column whose cells have several lines. They are escaped here, because that changes
    /// their width.
    pub(super) fn column_of_lines(
        mut self,
        title: &'static str,
        cell: impl Fn(&'a T) -> Vec<String>,
    ) -> Self {
        self.header.push(title);
        for (row, item) in self.rows.iter_mut().zip(self.items) {
            let lines = cell(item);
            row.push(lines.iter().map(|line| escape_line(line)).collect::<Vec<_>>().join("\n"));
        }
        self
    }

    pub(super) fn column_if<C: ToString>(
        self,
        shown: bool,
        title: &'static str,
        cell: impl Fn(&'a T) -> C,
    ) -> Self {
        if shown { self.column(title, cell) } else { self }
    }

    pub(super) fn render(self) -> String {
        self.arranged(ContentArrangement::Dynamic)
    }

    /// Renders one line per row, however narrow the terminal is.
    pub(super) fn render_unwrapped(self) -> String {
        self.arranged(ContentArrangement::Disabled)
    }

    fn arranged(self, arrangement: ContentArrangement) -> String {
        comfy_table::Table::new()
            .load_preset(presets::NOTHING)
            .set_content_arrangement(arrangement)
            .set_header(self.header)
            .add_rows(self.rows)
            .trim_fmt()
    }

    /// Renders the table, or returns `empty` if it has no rows.
    pub(super) fn render_or(self, empty: &str) -> String {
        if self.items.is_empty() { empty.to_owned() } else { self.render() }
    }
}
