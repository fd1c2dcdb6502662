//! Decides which tables of a database go into the document of `tidewire init`.

use std::collections::BTreeSet;

use tidewire_document::quote_identifier;
use tidewire_node_core::cdc::facts::TableFacts;
use tidewire_node_core::cdc::precheck::replica_identity_remedy;
use tidewire_node_core::cdc::setup::Inventory;
use tidewire_shared::spec::{MatchError, ObjectRule};

use super::template::Objects;

/// Parts of the names of columns that consumers should probably not get.
const SECRET_WORDS: [&str; 6] = ["password", "passwd", "secret", "token", "apikey", "privatekey"];

/// The tables that a task will replicate, and the others.
pub(super) struct Selection<'a> {
    pub(super) included: Vec<&'a TableFacts>,
    /// For each table that cannot be replicated, its name and what it lacks.
    pub(super) left_out: Vec<String>,
    pub(super) objects: Objects,
}

impl<'a> Selection<'a> {
    /// `requested` has the flags, and `rules` their parsed form.
    pub(super) fn new(
        inventory: &'a Inventory,
        requested: Objects,
        rules: &[ObjectRule],
    ) -> Result<Self, MatchError> {
        let mut selection = Self { included: Vec::new(), left_out: Vec::new(), objects: requested };
        let mut schemas = BTreeSet::new();
        let mut of_extensions = Vec::new();
        for table in &inventory.tables {
            let Some(rule) = ObjectRule::find(rules, &table.name)? else { continue };
            let is_named = rule.tables.contains(&table.name);
            match inventory.extensions.get(&table.oid) {
                Some(extension) if !is_named => of_extensions.push((table, extension)),
                _ => {
                    schemas.insert(table.name.schema.as_str());
                    selection.add(inventory, table);
                }
            }
        }

        let objects = &mut selection.objects;
        objects.database.clone_from(&inventory.database);
        objects.has_hypertables = inventory.has_hypertables;
        objects.has_oracle_types = inventory.has_oracle_types;
        if objects.tables.is_empty() {
            if schemas.is_empty() {
                schemas.insert("public");
            }
            objects.tables.extend(schemas.iter().map(|it| format!("{}.*", quote_identifier(it))));
            of_extensions.retain(|(table, _)| schemas.contains(table.name.schema.as_str()));
        }
        for (table, extension) in of_extensions {
            objects.exclude.push((qualified(table), format!("belongs to extension {extension}")));
        }
        Ok(selection)
    }

    fn add(&mut self, inventory: &Inventory, table: &'a TableFacts) {
        let name = qualified(table);
        let has_publication = self.objects.publication.is_some() && inventory.publication.is_some();
        let is_published = has_publication && inventory.is_published(table);
        if table.persistence == 'u' {
            self.left_out.push(format!("{name} is unlogged: ALTER TABLE {name} SET LOGGED;"));
        } else if !is_published && !inventory.has_identity(table) {
            let statement = replica_identity_remedy(table, inventory.version_num);
            self.left_out.push(format!("{name} has no key: add one, or {statement}"));
        } else if has_publication && !is_published {
            self.left_out.push(format!("{name} is not in the publication"));
        } else {
            self.included.push(table);
        }
    }

    /// Whether the role could publish the tables only by becoming a superuser, or their new owner.
    pub(super) fn needs_administrator(&self) -> bool {
        self.included.iter().any(|table| table.superuser_owned && !table.owned)
    }

    /// Returns the columns whose names suggest passwords or tokens.
    pub(super) fn secret_columns(&self) -> Vec<String> {
        let mut found = Vec::new();
        for table in &self.included {
            for column in &table.columns {
                let letters = column.name.to_lowercase().replace('_', "");
                if SECRET_WORDS.iter().any(|word| letters.contains(word)) {
                    found.push(format!("{}.{}", qualified(table), quote_identifier(&column.name)));
                }
            }
        }
        found
    }
}

fn qualified(table: &TableFacts) -> String {
    format!("{}.{}", quote_identifier(&table.name.schema), quote_identifier(&table.name.table))
}
