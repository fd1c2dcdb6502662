//! Applies a table's column selection and row filter.
//!
//! As in PostgreSQL's row filters, an update becomes an insert if only its new row matches, and a
//! delete if only its old row matches.
//! <https://www.postgresql.org/docs/current/logical-replication-row-filter.html>

use super::rows::ImageLocations;
use crate::stream::batch::ChangeBatch;
use crate::tables::filter::{BoundCondition, FilterColumn, FilterCondition};
use crate::tables::relation::RelationColumn;
use crate::values::change::{ChangeOperation, ImageColumn, OldRow, RowDefect};

/// The column selection and row filter of one table.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ColumnSelection {
    /// The columns as the server sends them.
    pub(super) sent: Vec<RelationColumn>,
    /// Indexes of the selected columns; `None` selects all.
    selected: Option<Vec<usize>>,
    /// The row filter, if any.
    pub(super) filter: Option<BoundCondition>,
    /// Indexes of the columns that the filter reads.
    filter_columns: Vec<usize>,
    /// A filter column outside the replica identity, if any.
    outside_identity: Option<String>,
}

impl ColumnSelection {
    /// Keeps the `selected` columns and the rows that match `condition`. Returns `None` if nothing
    /// is filtered.
    pub(super) fn new(
        sent: Vec<RelationColumn>,
        selected: &[RelationColumn],
        condition: Option<&FilterCondition>,
    ) -> Result<Option<Self>, String> {
        let columns: Vec<_> = sent
            .iter()
            .map(|column| FilterColumn {
                name: &column.name,
                type_oid: column.type_oid,
                type_kind: column.type_kind,
                domain: false,
            })
            .collect();
        let filter = condition
            .map(|condition| condition.bind(&columns))
            .transpose()
            .map_err(|what| format!("the `where` condition {what}"))?;

        let names = condition.map(FilterCondition::columns).unwrap_or_default();
        let filter_columns = indexes_where(&sent, |column| names.contains(&column.name.as_str()));
        let outside_identity = names
            .iter()
            .copied()
            .find(|name| sent.iter().any(|column| column.name == *name && !column.in_identity))
            .map(str::to_owned);

        let selected = (selected.len() < sent.len()).then(|| {
            indexes_where(&sent, |column| selected.iter().any(|other| other.name == column.name))
        });

        if selected.is_none() && filter.is_none() {
            return Ok(None);
        }
        Ok(Some(Self { sent, selected, filter, filter_columns, outside_identity }))
    }

    /// Returns the defect of a row that has invalid UTF-8 in the given columns. Ignores columns
    /// that are neither selected nor read by the filter.
    pub(super) fn encoding_defect(&self, invalid_columns: &[usize]) -> Option<RowDefect> {
        let position = |column: usize| {
            let position = match &self.selected {
                Some(selected) => selected.iter().position(|index| *index == column)?,
                None => column,
            };
            u16::try_from(position).ok()
        };
        let in_filter = invalid_columns.iter().find(|column| self.filter_columns.contains(column));
        match in_filter {
            Some(column) => Some(RowDefect::FilterUndecidable(position(*column))),
            None => invalid_columns
                .iter()
                .find_map(|column| position(*column))
                .map(RowDefect::InvalidUtf8),
        }
    }

    /// Returns the operation after applying the row filter, or `None` if the row is filtered out.
    ///
    /// An update without an old row did not change the replica identity. If the identity covers all
    /// filter columns, the new row determines the result; otherwise this fails.
    pub(super) fn operation(
        &self,
        operation: ChangeOperation,
        images: ImageLocations,
        batch: &ChangeBatch,
    ) -> Result<Option<ChangeOperation>, String> {
        let Some(filter) = &self.filter else { return Ok(Some(operation)) };
        let matches = |from: u32| {
            filter.matches(&|at| batch.value(from, at)).map_err(|unavailable| {
                let name = self.sent.get(unavailable.0).map_or("", |column| column.name.as_str());
                format!("the `where` condition needs column {name}, whose value was not sent")
            })
        };

        Ok(match operation {
            ChangeOperation::Insert => matches(images.new)?.then_some(operation),
            ChangeOperation::Delete => matches(images.old)?.then_some(operation),
            ChangeOperation::Update if images.old_row == OldRow::Absent => {
                if let Some(name) = &self.outside_identity {
                    return Err(format!(
                        "the `where` condition needs the old value of column {name}, which is \
                         not in the replica identity"
                    ));
                }
                matches(images.new)?.then_some(operation)
            }
            ChangeOperation::Update => match (matches(images.old)?, matches(images.new)?) {
                (true, true) => Some(ChangeOperation::Update),
                (true, false) => Some(ChangeOperation::Delete),
                (false, true) => Some(ChangeOperation::Insert),
                (false, false) => None,
            },
            ChangeOperation::Truncate => Some(operation),
        })
    }

    /// Removes unselected columns from the images at the end of `columns`.
    pub(super) fn project(&self, images: &mut ImageLocations, columns: &mut Vec<ImageColumn>) {
        let Some(selected) = &self.selected else { return };
        let old = images.old as usize;
        let new = images.new as usize;
        let end = columns.len();
        let has_old_image = new > old;
        let has_new_image = end > new;
        let mut kept_end = old;
        if has_old_image {
            kept_end = move_selected(columns, selected, old, kept_end);
        }
        // The index can only have decreased, so it fits in u32.
        images.new = u32::try_from(kept_end).unwrap_or(images.new);
        if has_new_image {
            kept_end = move_selected(columns, selected, new, kept_end);
        }
        columns.truncate(kept_end);
    }
}

/// Moves the `selected` columns of the image that begins at `from` to consecutive positions from
/// `to` on. Returns the position after the last of them.
#[inline]
fn move_selected(
    columns: &mut [ImageColumn],
    selected: &[usize],
    from: usize,
    mut to: usize,
) -> usize {
    for index in selected {
        if let Some(column) = columns.get(from + index).copied()
            && let Some(position) = columns.get_mut(to)
        {
            *position = column;
            to += 1;
        }
    }
    to
}

fn indexes_where(
    columns: &[RelationColumn],
    is_wanted: impl Fn(&RelationColumn) -> bool,
) -> Vec<usize> {
    columns.iter().enumerate().filter(|(_, column)| is_wanted(column)).map(|(at, _)| at).collect()
}
