//! Restricts a comparison to the keys in a part of a topic.
//!
//! A first reading of that part lists the keys. A second one compares them with the rows that a
//! lookup finds.

use std::collections::{BTreeMap, HashSet};

use super::entry::{KeyEntry, RecordEffect};

/// The keys whose rows and records a comparison considers.
#[derive(Debug, Default)]
pub enum KeyFilter {
    /// Every key.
    #[default]
    All,
    /// None, because the comparison only lists them.
    Listing(KeyList),
    /// The keys with these hashes.
    Only(HashSet<u128>),
}

/// The keys in a part of a topic.
#[derive(Debug, Default)]
pub struct KeyList {
    /// The values that locate each key's row, as the records have them, by the table's index and
    /// the key's hash.
    pub locators: BTreeMap<(usize, u128), Vec<Option<String>>>,
    /// Whether a record updates or deletes a row.
    pub has_changes: bool,
}

impl KeyFilter {
    /// Whether `entry` is to be compared. While listing, adds its key to the list instead.
    pub fn admits(&mut self, entry: &KeyEntry) -> bool {
        match self {
            Self::All => true,
            Self::Only(keys) => keys.contains(&entry.key),
            Self::Listing(list) => {
                list.has_changes |=
                    entry.event.is_some_and(|event| event.effect != RecordEffect::Insert);
                if entry.event.is_some() && !entry.locator.is_empty() {
                    list.locators
                        .entry((entry.table, entry.key))
                        .or_insert_with(|| entry.locator.clone());
                }
                false
            }
        }
    }
}
