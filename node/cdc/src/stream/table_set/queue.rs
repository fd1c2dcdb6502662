//! Decides at which point of the stream a new [`TableSet`] takes effect.

use std::sync::Arc;

use tidewire_shared::Lsn;

use super::TableSet;
use crate::tables::table_rules::TableMatch;

/// The sets that are not in force yet. Only the oldest and the newest are kept: the oldest so that
/// frequent DDL cannot postpone it for ever, and the newest because it includes those in between.
#[derive(Debug, Default)]
pub(crate) struct TableSetQueue {
    oldest: Option<(Arc<TableSet>, Due)>,
    newest: Option<Arc<TableSet>>,
}

/// When a set takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    /// Even within a source transaction.
    AtOnce,
    /// Between two source transactions, once the stream has reached this LSN.
    At(Lsn),
}

impl TableSetQueue {
    /// Queues a `set` that follows the one `in_force`.
    pub(crate) fn push(&mut self, set: Arc<TableSet>, in_force: &TableSet) {
        let due = due(&set, in_force);
        if self.oldest.is_none() || due == Due::AtOnce {
            *self = Self { oldest: Some((set, due)), newest: None };
        } else {
            self.newest = Some(set);
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.oldest.is_none()
    }

    /// Takes the oldest set if it is due. `boundary` is the stream's LSN, unless that is within a
    /// transaction.
    pub(crate) fn take_due(&mut self, boundary: Option<Lsn>) -> Option<Arc<TableSet>> {
        let (set, _) = self.oldest.take_if(|(_, due)| match due {
            Due::AtOnce => true,
            Due::At(lsn) => boundary >= Some(*lsn),
        })?;
        if let Some(newest) = self.newest.take() {
            self.push(newest, &set);
        }
        Some(set)
    }

    /// Takes the newest set, because the stream cannot continue with the one in force.
    pub(crate) fn take_newest(&mut self) -> Option<Arc<TableSet>> {
        let Self { oldest, newest } = std::mem::take(self);
        newest.or_else(|| oldest.map(|(set, _)| set))
    }
}

/// What the user has asked for takes effect at once, as does a new restriction. A table that DDL
/// has renamed or removed first delivers its pending changes under its former name.
fn due(set: &TableSet, in_force: &TableSet) -> Due {
    let last_request = |set: &TableSet| {
        let requests = set.requests.snapshots.iter().chain(&set.requests.repairs);
        requests.map(|request| request.id).max()
    };
    if set.revision != in_force.revision || last_request(set) != last_request(in_force) {
        return Due::AtOnce;
    }

    let mut due = Due::At(Lsn::ZERO);
    let gone = in_force
        .tables
        .iter()
        .filter(|table| set.table(table.oid).is_none_or(|now| now.name != table.name));
    for table in gone {
        let mut restricted = set.undelivered.restricted.iter();
        if restricted.any(|waiting| waiting.oid == table.oid && waiting.name == table.name)
            || set.rules.match_table(&table.name) == Ok(TableMatch::Excluded)
        {
            return Due::AtOnce;
        }
        due = Due::At(set.listed_at);
    }
    due
}
