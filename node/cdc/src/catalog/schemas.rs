//! Follows the restrictions of a schema through its renames.
//!
//! The task stores, by OID, the names under which the document can restrict a schema's tables. A
//! table that has not joined the task counts as having been in the schema under each of them.

use std::collections::HashMap;

use tidewire_shared::documents::spec::{ObjectRule, TableName};
use tidewire_shared::{RestrictedSchema, RestrictedSchemas};

use super::restrictions::{is_restricted, may_restrict_schema};
use crate::tables::table_state::{NameChange, RestrictionChange};

/// Returns the restricted names that `table` would have under the former names of its `schema`.
pub(crate) fn names_in_schema(
    rules: &[ObjectRule],
    schema: &RestrictedSchema,
    table: &TableName,
) -> Vec<TableName> {
    let former = schema.restricted_as.iter().filter(|name| **name != table.schema);
    let names = former.map(|name| TableName { schema: name.clone(), table: table.table.clone() });
    names.filter(|name| is_restricted(rules, name)).collect()
}

/// Returns the changes that bring `stored` up to date with the `listed` schemas. Those named in
/// `replacements` have taken the place of a delivered schema, and so lose their former names.
pub(super) fn changes_to_store(
    rules: &[ObjectRule],
    stored: &RestrictedSchemas,
    listed: &HashMap<String, u32>,
    replacements: &[&str],
) -> Vec<RestrictionChange> {
    let mut changes = Vec::new();
    for (name, oid) in listed {
        let before = stored.get(oid);
        let earlier = before.map_or(&[][..], |before| &before.restricted_as);
        let kept = if replacements.contains(&name.as_str()) { &[] } else { earlier };
        let mut names = [kept, std::slice::from_ref(name)].concat();
        names.retain(|name| may_restrict_schema(rules, name));

        let change = NameChange::between(name, earlier, &names);
        if !change.is_empty() || before.is_some_and(|before| before.name != *name) {
            changes.push(RestrictionChange::Schema(*oid, change));
        }
    }
    changes
}
