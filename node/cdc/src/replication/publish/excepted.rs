//! The `EXCEPT` list of a `FOR ALL TABLES` publication (19+), which `ADD TABLE` cannot override.

use tidewire_shared::Remedy;
use tidewire_shared::documents::spec::TableName;

use crate::values::facts::{ExceptedTable, PublicationFacts};
use crate::values::identifier::{identifier, qualified};

impl PublicationFacts {
    /// Returns the exception that leaves `table` out, if any.
    #[must_use]
    pub fn exception(&self, table: &TableName) -> Option<&ExceptedTable> {
        self.excepted.iter().find(|excepted| excepted.name == *table)
    }

    /// Whether an ordinary table is published, or will be as soon as it is created.
    #[must_use]
    pub fn covers(&self, table: &TableName) -> bool {
        self.tables.iter().any(|published| published.name == *table)
            || (self.all_tables && self.exception(table).is_none())
    }

    /// Returns the step that makes the publication include an ordinary table.
    #[must_use]
    pub fn publish_remedy(&self, table: &TableName) -> Remedy {
        if let Some(excepted) = self.exception(table) {
            return excepted.remedy(&self.name);
        }
        let name = identifier(&self.name);
        let statement = format!("ALTER PUBLICATION {name} ADD TABLE ONLY {};", qualified(table));
        Remedy::run("publish the table", statement)
    }
}

impl ExceptedTable {
    /// Returns the step that publishes the table. The step has no command, because `SET ALL TABLES`
    /// replaces the whole list: the commands for two tables would undo each other.
    #[must_use]
    pub fn remedy(&self, publication: &str) -> Remedy {
        Remedy::from(format!(
            "remove {} from the publication's EXCEPT list with ALTER PUBLICATION {} SET ALL \
             TABLES, repeating the rest of the list",
            qualified(&self.entry),
            identifier(publication)
        ))
    }
}
