//! Finds the catalog's columns in a Relation message that may predate renames and drops.
//!
//! A Relation message has no attribute numbers, but it lists columns in that order, and PostgreSQL
//! never reorders columns or reuses a number. An *alignment* assigns increasing attribute numbers
//! to the message's columns. A column's position is known if all possible alignments agree on it.

use crate::catalog::hidden::NumberedColumn;
use crate::values::facts::{ColumnFacts, POLARDB_ROWID, ReplicaIdentity, TableFacts};
use crate::values::pgoutput::RelationMessage;

/// Where a catalog column is in a Relation message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ColumnPosition {
    At(usize),
    /// The column was not published, or was added later.
    Absent,
    Ambiguous,
}

/// The possible alignments of one message with the current catalog.
pub(super) struct ColumnAlignment<'a> {
    message: &'a RelationMessage<'a>,
    /// The table's columns by attribute number; `None` for a dropped one.
    attributes: Vec<Option<&'a ColumnFacts>>,
    /// Pairs of attribute index and message position that occur in some alignment. Empty if
    /// columns are matched by name.
    pairs: Vec<(usize, usize)>,
}

/// What an alignment may assume about the DDL since the message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Assumption {
    /// Every ordinary column was published, and no name has passed to another column.
    Ordinary,
    /// Any column may have been unpublished.
    ColumnsOmitted,
    /// A name may have passed from one column to another.
    NamesReused,
}

impl<'a> ColumnAlignment<'a> {
    /// Aligns `message` with the table's current columns. If the names differ, the `Ordinary`
    /// assumption is tried first, and the weaker ones only if it fails or the table has a column
    /// list.
    pub(super) fn new(message: &'a RelationMessage<'a>, table: &'a TableFacts) -> Self {
        let mut live = table.columns.iter();
        let attributes = (1..=table.columns.len() + table.dropped_columns.len())
            .map(|number| if table.dropped_columns.contains(&number) { None } else { live.next() })
            .collect();
        let alignment = Self { message, attributes, pairs: Vec::new() };
        if alignment.has_same_names() {
            return alignment;
        }
        let mut pairs =
            if table.has_column_list { Vec::new() } else { alignment.pairs(Assumption::Ordinary) };
        if pairs.is_empty() {
            pairs = alignment.pairs(Assumption::ColumnsOmitted);
            // The message may stem from a column list that has since been removed from the
            // publication. Assume that this is possible, except under REPLICA IDENTITY FULL, where
            // a column list is of little use.
            let listed = table.has_column_list || message.identity != ReplicaIdentity::Full;
            if pairs.is_empty() || !listed {
                pairs.extend(alignment.pairs(Assumption::NamesReused));
            }
        }
        pairs.sort_unstable();
        pairs.dedup();
        Self { pairs, ..alignment }
    }

    /// The position of the column that is now called `name`. Under another name it is recognized
    /// only if it still has the same type.
    pub(super) fn position(&self, name: &str) -> ColumnPosition {
        if self.pairs.is_empty() {
            return self.message.position(name).map_or(ColumnPosition::Absent, ColumnPosition::At);
        }
        let mut positions = self.pairs.iter().filter_map(|&(attribute, position)| {
            let column = self.attributes.get(attribute)?.filter(|column| column.name == name)?;
            let sent = self.message.columns.get(position)?;
            (sent.name == name || sent.type_oid == column.type_oid).then_some(position)
        });
        match (positions.next(), positions.next()) {
            (None, _) => ColumnPosition::Absent,
            (Some(position), None) => ColumnPosition::At(position),
            (Some(_), Some(_)) => ColumnPosition::Ambiguous,
        }
    }

    /// Returns the message's columns with their possible attribute numbers, or `None` if the
    /// message does not align. A catalog column that `may_be_unsent` counts as a candidate for a
    /// message column of another name only if that message column has no other candidate.
    pub(super) fn numbered(
        &self,
        may_be_unsent: impl Fn(&ColumnFacts) -> bool,
    ) -> Option<Vec<NumberedColumn<'a>>> {
        let pairs = if self.has_same_names() {
            (0..self.attributes.len())
                .filter(|attribute| self.attributes[*attribute].is_some())
                .zip(0..)
                .collect()
        } else {
            self.pairs.clone()
        };
        let columns = self.message.columns.iter().enumerate().map(|(position, column)| {
            let candidates =
                pairs.iter().filter(|(_, at)| *at == position).map(|(attribute, _)| *attribute);
            let (unlikely, likely): (Vec<_>, Vec<_>) = candidates.partition(|attribute| {
                self.attributes[*attribute]
                    .is_some_and(|facts| facts.name != column.name && may_be_unsent(facts))
            });
            let attributes = if likely.is_empty() { unlikely } else { likely };
            let numbers: Vec<_> =
                attributes.iter().filter_map(|index| u32::try_from(index + 1).ok()).collect();
            (!numbers.is_empty()).then_some(NumberedColumn { name: column.name, numbers })
        });
        columns.collect()
    }

    /// Returns the positions of the message's columns that may have been dropped since.
    pub(super) fn dropped_positions(&self) -> Vec<usize> {
        let pairs = self.pairs.iter();
        pairs
            .filter(|(attribute, _)| self.attributes.get(*attribute) == Some(&None))
            .map(|(_, position)| *position)
            .collect()
    }

    /// Whether the message may have a column that has been dropped since.
    pub(super) fn has_dropped_column(&self) -> bool {
        !self.dropped_positions().is_empty()
    }

    fn has_same_names(&self) -> bool {
        let names = self.attributes.iter().flatten().map(|column| column.name.as_str());
        names.eq(self.message.columns.iter().map(|column| column.name))
    }

    /// Every pair of attribute index and message position that some alignment contains.
    fn pairs(&self, assumption: Assumption) -> Vec<(usize, usize)> {
        let attributes = &self.attributes;
        let width = self.message.columns.len();
        let namesakes: Vec<_> = attributes
            .iter()
            .map(|attribute| self.message.position(&attribute.as_ref()?.name))
            .collect();
        let has_namesake: Vec<_> = (0..width).map(|at| namesakes.contains(&Some(at))).collect();

        let may_pair = |attribute: usize, position: usize| {
            assumption == Assumption::NamesReused
                || namesakes[attribute].map_or(!has_namesake[position], |same| same == position)
        };
        let may_skip = |attribute: usize| {
            assumption == Assumption::ColumnsOmitted
                || attributes[attribute]
                    .is_none_or(|column| column.generated || column.name == POLARDB_ROWID)
        };

        // `fits[a][p]`: the message from position `p` on aligns with the attributes from `a` on.
        // Attributes that remain at the end of the message were added later.
        let end: Vec<_> = (0..=width).map(|position| position == width).collect();
        let mut fits = vec![end; attributes.len() + 1];
        for a in (0..attributes.len()).rev() {
            for p in 0..width {
                fits[a][p] =
                    (may_pair(a, p) && fits[a + 1][p + 1]) || (may_skip(a) && fits[a + 1][p]);
            }
        }

        // Walk forwards. `reached` has the message positions at which a complete alignment can be
        // when it comes to attribute `a`.
        let mut pairs = Vec::new();
        let mut reached = vec![0];
        for (a, rest_fits) in fits.iter().skip(1).enumerate() {
            for p in std::mem::take(&mut reached).into_iter().filter(|p| *p < width) {
                if may_skip(a) && rest_fits[p] {
                    reached.push(p);
                }
                if may_pair(a, p) && rest_fits[p + 1] {
                    pairs.push((a, p));
                    reached.push(p + 1);
                }
            }
            reached.dedup();
        }
        pairs
    }
}
