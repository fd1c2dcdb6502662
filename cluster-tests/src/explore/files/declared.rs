//! One document of `tidewire run`, and the rows that it promises.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use rand::prelude::*;
use serde_json::{Value, json};
use tidewire_testbed::document::Document;

/// The first table is always selected.
pub(super) const TABLES: [&str; 3] = ["t", "u", "v"];
const COLUMNS: [&str; 2] = ["card", "secret"];
/// The value of these columns in every row.
const CLEAR: &str = "clear";

pub(super) fn schema() -> String {
    let columns = COLUMNS.map(|column| format!(", {column} text DEFAULT '{CLEAR}'")).concat();
    TABLES.map(|table| format!("CREATE TABLE {table} (id int PRIMARY KEY{columns});")).concat()
}

pub(super) fn draw_edit(random: &mut StdRng) -> String {
    let verbs = ["mask", "mask", "exclude", "show", "add", "add", "remove", "mistype", "correct"];
    match *verbs.choose(random).unwrap() {
        verb @ ("mistype" | "correct") => verb.to_owned(),
        verb @ ("add" | "remove") => format!("{verb} {}", TABLES[1..].choose(random).unwrap()),
        verb => format!("{verb} {}", COLUMNS.choose(random).unwrap()),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Hidden {
    Masked,
    Excluded,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Declared {
    added_tables: BTreeSet<String>,
    hidden: BTreeMap<String, Hidden>,
    /// Whether it has a mask for `crad`. Such a document must deliver nothing.
    is_mistyped: bool,
}

impl Declared {
    pub(super) fn edit(&mut self, edit: &str) -> Result<()> {
        let (verb, name) = edit.split_once(' ').unwrap_or((edit, ""));
        match verb {
            "mask" => _ = self.hidden.insert(name.to_owned(), Hidden::Masked),
            "exclude" => _ = self.hidden.insert(name.to_owned(), Hidden::Excluded),
            "show" => _ = self.hidden.remove(name),
            "add" => _ = self.added_tables.insert(name.to_owned()),
            "remove" => _ = self.added_tables.remove(name),
            "mistype" => self.is_mistyped = true,
            "correct" => self.is_mistyped = false,
            _ => bail!("no edit: {edit}"),
        }
        Ok(())
    }

    fn tables(&self) -> Vec<&str> {
        [TABLES[0]].into_iter().chain(self.added_tables.iter().map(String::as_str)).collect()
    }

    fn columns(&self, wanted: Hidden) -> Vec<&str> {
        COLUMNS.into_iter().filter(|column| self.hidden.get(*column) == Some(&wanted)).collect()
    }

    /// Adds `objects` to a document.
    pub(super) fn apply(&self, document: &Document, topic: &str) -> Document {
        let mut document = document.clone().tables(&self.tables(), topic);
        let mut masked = self.columns(Hidden::Masked);
        masked.extend(self.is_mistyped.then_some("crad"));
        if !masked.is_empty() {
            document =
                document.with(&format!("objects.0.masks: [{{columns: {masked:?}, replace: '*'}}]"));
        }
        let excluded = self.columns(Hidden::Excluded);
        if !excluded.is_empty() {
            document = document.with(&format!("objects.0.columns.exclude: {excluded:?}"));
        }
        document
    }

    /// Returns how the row `id` of each selected table is delivered.
    pub(super) fn rows(&self, id: i32) -> BTreeMap<String, Value> {
        let mut row = json!({"id": id});
        for column in COLUMNS {
            match self.hidden.get(column) {
                None => row[column] = json!(CLEAR),
                Some(Hidden::Masked) => row[column] = json!("*"),
                Some(Hidden::Excluded) => {}
            }
        }
        self.tables().into_iter().map(|table| (table.to_owned(), row.clone())).collect()
    }

    pub(super) fn allows(&self, table: &str, row: &Value) -> bool {
        !self.is_mistyped
            && self.tables().contains(&table)
            && self.hidden.keys().all(|column| row[column] != CLEAR)
    }
}
