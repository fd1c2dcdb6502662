//! Decides which tables of a database go into the document of `tidewire init`.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_cdc::precheck::setup::{DatabaseInventory, SetupPlan};
use tidewire_cdc::tables::objects::ExcludedPartitions;
use tidewire_document::quote_identifier;
use tidewire_shared::documents::spec::{Managed, MatchError, ObjectRule, PostgresTask};

use super::document::DocumentObjects;

/// Parts of the names of columns that consumers should probably not get.
const SECRET_WORDS: [&str; 6] = ["password", "passwd", "secret", "token", "apikey", "privatekey"];

/// The tables that a task will replicate, and the tables that it leaves out.
pub(super) struct SelectedTables<'a> {
    pub(super) plan: SetupPlan<'a>,
    pub(super) objects: DocumentObjects,
    /// Maps each automatically excluded table or schema pattern to the PostgreSQL extension that
    /// owns it.
    pub(super) of_extensions: BTreeMap<String, &'a str>,
}

impl<'a> SelectedTables<'a> {
    /// Selects the tables from `inventory`. `objects` holds the values of the flags, and `task` is
    /// the document built from them. If no publication is given and the role would have to become a
    /// superuser or the tables' owner to publish them, the task uses a publication named
    /// `proposed`, which an administrator creates.
    pub(super) fn new(
        inventory: &'a DatabaseInventory,
        mut objects: DocumentObjects,
        task: &PostgresTask,
        proposed: String,
    ) -> Result<Self, MatchError> {
        let mut tables = Vec::new();
        let mut of_extensions = Vec::new();
        let excluded_partitions = ExcludedPartitions::find(&task.objects, &inventory.listed)?;
        for table in &inventory.tables {
            if excluded_partitions.contains(&table.name) {
                continue;
            }
            let Some(rule) = ObjectRule::find(&task.objects, &table.name)? else { continue };
            match inventory.extensions.get(&table.oid) {
                // An extension's table is selected only by its name, not by a pattern.
                Some(extension) if !rule.tables.contains(&table.name) => {
                    of_extensions.push((table, extension))
                }
                _ => tables.push((rule, table)),
            }
        }

        // If a schema has only tables of extensions, exclude the whole schema, because an extension
        // can add more tables to it later.
        let kept_schemas: BTreeSet<_> =
            tables.iter().map(|(_, table)| table.name.schema.as_str()).chain(["public"]).collect();
        let mut excluded = BTreeMap::new();
        for (table, extension) in of_extensions {
            let schema = table.name.schema.as_str();
            let excludes_schema = objects.tables.is_empty() && !kept_schemas.contains(schema);
            let name = if excludes_schema {
                format!("{}.*", quote_identifier(schema))
            } else {
                table.name.quoted()
            };
            excluded.insert(name, extension.as_str());
        }
        objects.exclude.extend(excluded.keys().cloned());

        let mut plan = inventory.plan(task, &tables, objects.publication.is_some());
        if objects.publication.is_none()
            && plan.included.iter().any(|table| table.superuser_owned && !table.owned)
        {
            let mut task = task.clone();
            task.source.publication = Managed::Existing(proposed.clone());
            plan = inventory.plan(&task, &tables, false);
            objects.publication = Some(proposed);
        }
        Ok(Self { plan, objects, of_extensions: excluded })
    }

    /// Returns the columns whose names suggest passwords or tokens.
    pub(super) fn secret_columns(&self) -> Vec<String> {
        let mut found = Vec::new();
        for table in &self.plan.included {
            for column in &table.columns {
                let letters = column.name.to_lowercase().replace('_', "");
                if SECRET_WORDS.iter().any(|word| letters.contains(word)) {
                    found.push(format!(
                        "{}.{}",
                        table.name.quoted(),
                        quote_identifier(&column.name)
                    ));
                }
            }
        }
        found
    }
}
