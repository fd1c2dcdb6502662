//! Decides when the records that describe no change are due: heartbeats, and the boundaries of
//! transactions.

use tidewire_shared::{Lsn, TableOid, Xid};

use crate::tables::relation::{Relation, RelationPurpose};
use crate::values::change::{ChangeIdentity, Transaction};

/// A record that describes no change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MarkerRecord<'a> {
    Heartbeat,
    /// The start of a transaction or, with its counts, the end.
    Boundary {
        transaction: &'a Transaction,
        lsn: Lsn,
        counts: Option<&'a EventCounts>,
    },
}

impl MarkerRecord<'_> {
    /// Returns an identity that orders the markers of one topic. `position` is the stream's
    /// position.
    pub(super) fn identity(&self, position: Lsn) -> ChangeIdentity {
        match self {
            Self::Heartbeat => {
                ChangeIdentity { commit_lsn: position, sequence: 0, xid: Xid::INVALID }
            }
            Self::Boundary { transaction, counts, .. } => ChangeIdentity {
                commit_lsn: transaction.final_lsn,
                sequence: counts.map_or(0, |counts| counts.total),
                xid: transaction.xid,
            },
        }
    }
}

/// The 1-based numbers of a record in its transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventOrder {
    pub(crate) total: u64,
    pub(crate) in_table: u64,
}

/// The records of the open transaction so far, without tombstones.
#[derive(Clone, Debug, Default)]
pub(crate) struct EventCounts {
    pub(crate) total: u64,
    pub(crate) tables: Vec<TableEvents>,
}

#[derive(Clone, Debug)]
pub(crate) struct TableEvents {
    oid: TableOid,
    pub(crate) name: String,
    pub(crate) events: u64,
}

impl EventCounts {
    pub(super) fn count(&mut self, relation: &Relation) -> EventOrder {
        let index =
            self.tables.iter().rposition(|table| table.oid == relation.oid).unwrap_or_else(|| {
                let name = match relation.purpose {
                    RelationPurpose::Messages => "LOGICAL_DECODING_MESSAGE".to_owned(),
                    _ => relation.out_name.to_string(),
                };
                self.tables.push(TableEvents { oid: relation.oid, name, events: 0 });
                self.tables.len() - 1
            });
        self.total += 1;
        self.tables[index].events += 1;
        EventOrder { total: self.total, in_table: self.tables[index].events }
    }
}
