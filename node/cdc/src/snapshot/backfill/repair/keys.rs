//! The keys that a repair looks up in its table.

use tidewire_shared::documents::spec::Format;
use tidewire_shared::{Fault, Remedy};

use crate::compare::{Correction, DifferingKey};
use crate::encode::source_text;
use crate::snapshot::Chunk;
use crate::tables::changelog::DeliveredRow;
use crate::tables::relation::{Relation, RelationColumn};
use crate::values::data_type::LogicalType;

/// The groups in which a round writes its keys, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum RepairPass {
    /// The keys that only the topic has.
    Extra,
    /// The other keys that differ.
    Different,
    /// The keys of a changelog that changed during the previous round. If a key is still withheld
    /// when this pass runs, the topic has no row for that key.
    Listed,
}

/// The keys that a comparison has found. There can be more than fit into memory.
pub trait RepairKeyStore {
    /// Starts reading from the beginning.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn rewind(&mut self) -> Result<(), Fault>;

    /// Returns the next key of a pass.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn next_key(&mut self, pass: RepairPass) -> Result<Option<LookupKey>, Fault>;
}

/// The keys to look up.
#[derive(Clone, Copy, Debug)]
pub struct KeyLookup<'a> {
    /// The columns of the record key, followed by any others that a delete needs.
    pub columns: &'a [String],
    /// The keys. One lookup may read only a prefix of this list.
    pub keys: &'a [LookupKey],
}

/// One key of a [`KeyLookup`].
#[derive(Clone, bincode::Encode, bincode::Decode)]
pub struct LookupKey {
    /// For each column, text that the server accepts, or `None` for NULL.
    pub values: Vec<Option<String>>,
    /// The topic's row, if the repair needs it.
    pub delivered: Option<DeliveredRow>,
    /// Whether the comparison found this key only in the topic.
    pub is_extra: bool,
}

impl LookupKey {
    /// A key whose row is written if the table has one.
    #[must_use]
    pub fn new(values: Vec<Option<String>>) -> Self {
        Self { values, delivered: None, is_extra: false }
    }

    /// Returns the key that corrects a difference. A value that its column can no longer hold
    /// becomes NULL. No row has such a key, so the record is deleted by its address.
    ///
    /// # Errors
    /// Why an extra row has to stay, and the remedy.
    pub fn for_difference(
        format: &Format,
        relation: &Relation,
        difference: DifferingKey,
    ) -> Result<Self, (&'static str, Remedy)> {
        match difference.correction {
            Correction::Write | Correction::Overwrite => {
                return Ok(Self {
                    delivered: difference.delivered,
                    ..Self::new(difference.locator)
                });
            }
            Correction::Keep(caveat) => return Err(caveat.explain()),
            Correction::Delete { .. } => {}
        }

        let mut values = Vec::new();
        let mut has_earlier_type = false;
        for (value, at) in difference.locator.iter().zip(relation.locating_columns()) {
            let column = &relation.columns[at];
            values.push(match value {
                Some(text) if cannot_hold(column, text) => {
                    has_earlier_type = true;
                    None
                }
                Some(text) => {
                    Some(source_text(format, column, text).ok_or_else(lossy_key_refusal)?)
                }
                None => None,
            });
        }

        let delivered =
            if has_earlier_type { difference.into_old_row(relation) } else { difference.delivered };
        Ok(Self { values, delivered, is_extra: true })
    }

    /// Returns the size in bytes of the topic's row, or 0 without one.
    pub(super) fn delivered_size(&self) -> usize {
        self.delivered.as_ref().map_or(0, DeliveredRow::size)
    }

    /// Returns the key that a record has, given its values in the terms of the format. Returns
    /// `None` if no row can be looked up with them.
    #[must_use]
    pub fn of_record(
        format: &Format,
        relation: &Relation,
        locator: &[Option<String>],
    ) -> Option<Self> {
        let values = locator.iter().zip(&relation.key).map(|(value, at)| {
            let column = &relation.columns[*at];
            let text = value.as_deref().filter(|text| !cannot_hold(column, text))?;
            source_text(format, column, text).map(Some)
        });
        values.collect::<Option<_>>().map(Self::new)
    }

    /// Returns the pass that writes the key of a difference.
    #[must_use]
    pub fn pass(&self) -> RepairPass {
        if self.is_extra { RepairPass::Extra } else { RepairPass::Different }
    }
}

/// Returns why a row whose key cannot be reconstructed has to stay, and the remedy.
fn lossy_key_refusal() -> (&'static str, Remedy) {
    ("the format does not preserve the values of its key", "delete them in the consumer".into())
}

/// Whether a delivered value is certainly invalid for the column's type. Only integers and UUIDs
/// are checked here. PostgreSQL validates the values of other types.
fn cannot_hold(column: &RelationColumn, text: &str) -> bool {
    match column.logical_type() {
        LogicalType::Int2 => text.parse::<i16>().is_err(),
        LogicalType::Int4 => text.parse::<i32>().is_err(),
        LogicalType::Int8 => text.parse::<i64>().is_err(),
        LogicalType::Uuid => uuid::Uuid::try_parse(text).is_err(),
        _ => false,
    }
}

impl std::fmt::Debug for LookupKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LookupKey(…)")
    }
}

/// What a [`KeyLookup`] found.
#[derive(Debug)]
pub struct LookupResult {
    /// The rows, with the keys as the server prints them.
    pub chunk: Chunk,
    /// The number of keys that were looked up. It is 0 if their rows were too large.
    pub consumed: usize,
    /// The number of looked-up keys for which only another comparison can show that the chunk
    /// corrects the topic: the table's row was not found, or the server spells an extra key
    /// differently.
    pub doubtful: usize,
}
