//! Draws the history of a table that the document lists by name. Every table with that name has a
//! key, because the task would stop for one without.

use super::History;

/// The line of the document that lists the table.
pub(super) const ENTRY: &str = "objects.0.tables: ['public.*', public.listed]";
const TABLE: &str = "listed";

const CREATE: &str = "CREATE TABLE $t ($columns, PRIMARY KEY (id));
     ALTER TABLE $t REPLICA IDENTITY FULL";
const BUILD: &str = "CREATE TABLE other.built ($columns, PRIMARY KEY (id));
     ALTER TABLE other.built REPLICA IDENTITY FULL; INSERT INTO other.built (n) VALUES (1), (2)";
const RENAME_BUILT: &str = "ALTER TABLE other.built SET SCHEMA public;
     ALTER TABLE built RENAME TO $t";

const CHANGES: &[&str] = &[
    "$insert",
    "DROP TABLE $t",
    "$keyed & $insert",
    "DROP TABLE $t & $keyed & $insert",
    "DROP TABLE $t; $keyed; $insert",
    "$build & DROP TABLE $t; $rename_built & $insert",
    "$build & ALTER TABLE $t RENAME TO old$n; $rename_built & $insert",
    "ALTER TABLE $t RENAME TO away",
    "ALTER TABLE away RENAME TO $t & $insert",
];

impl History {
    pub(super) fn create_listed(&mut self) {
        self.sql(CREATE, TABLE);
    }

    pub(super) fn change_listed(&mut self) {
        let parts = [("$keyed", CREATE), ("$build", BUILD), ("$rename_built", RENAME_BUILT)];
        let change = self.choose(CHANGES).to_owned();
        let change = parts.iter().fold(change, |text, (name, part)| text.replace(name, part));
        self.sql(&change, TABLE);
    }
}
