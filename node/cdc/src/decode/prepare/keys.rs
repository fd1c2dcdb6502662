//! Determines the key that a table had when a change was written.
//!
//! The evidence, strongest first: the replica identity flags of the Relation message, current
//! indexes that are older than the change, and indexes seen earlier, starting with those in the
//! task's catalog.
//!
//! A column is *flagged* if the Relation message marks it as part of the replica identity.

use tidewire_shared::Xid;

use super::alignment::{ColumnAlignment, ColumnPosition};
use crate::values::facts::{POLARDB_ROWID, ReplicaIdentity, TableFacts, UniqueKey, record_key};
use crate::values::pgoutput::RelationMessage;

/// The keys of a table at the time of a change, with columns named as in the Relation message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RelationKeys {
    /// The columns of the record key, empty if the table had none. `None`: it cannot be determined.
    pub(crate) record: Option<Vec<String>>,
    /// The unique keys whose columns are all published: the primary key first, then by name.
    pub(crate) unique: Vec<UniqueKey>,
    /// Whether `record` is only the replica identity, because the key cannot be determined.
    pub(crate) is_guess: bool,
}

/// What is known about the keys of one table.
pub(crate) struct KeyEvidence<'a> {
    pub(crate) message: &'a RelationMessage<'a>,
    /// The current catalog; `None` if the table has been dropped.
    pub(crate) table: Option<&'a TableFacts>,
    /// The table's unique keys at earlier lookups, oldest first.
    pub(crate) history: &'a [Vec<UniqueKey>],
    /// Whether `history` begins before the change was committed.
    pub(crate) history_is_older: bool,
}

impl KeyEvidence<'_> {
    /// Returns the keys for changes of transaction `xid`. They come from the current catalog if
    /// that determines the record key, or else from the newest earlier lookup that does. The
    /// flagged columns are the last resort.
    pub(crate) fn keys(&self, xid: Xid) -> RelationKeys {
        let flagged = self.flagged_columns();
        let mut earlier = self
            .history
            .iter()
            .rev()
            .filter(|keys| self.table.is_none_or(|table| table.unique_keys != **keys))
            .map(|keys| self.choose(keys, &flagged, xid, |name| self.position_by_name(name)))
            .filter(|keys| keys.record.is_some());

        let Some(table) = self.table else {
            // The replica identity flags give the primary key's columns, but not their order, so
            // only a key of one column is certain.
            let is_key = self.message.identity == ReplicaIdentity::Default && flagged.len() == 1;
            return earlier
                .next()
                .unwrap_or_else(|| RelationKeys { is_guess: !is_key, ..self.guess() });
        };

        let alignment = ColumnAlignment::new(self.message, table);
        let current =
            self.choose(&table.unique_keys, &flagged, xid, |name| alignment.position(name));
        let determined = match current.record.as_deref() {
            // The table may have lost its key with a dropped column, whose indexes are dropped too.
            // Under FULL the message does not flag key columns, so search the earlier keys.
            Some([])
                if self.message.identity == ReplicaIdentity::Full
                    && alignment.has_dropped_column() =>
            {
                let dropped_key = earlier.find(|keys| {
                    let mut names = keys.record.iter().flatten();
                    names.any(|name| table.columns.iter().all(|column| column.name != *name))
                });
                dropped_key.or_else(|| {
                    (self.history_is_older || !table.lost_last_index).then_some(current)
                })
            }
            Some(_) => Some(current),
            None => earlier.next(),
        };
        determined.unwrap_or_else(|| self.guess())
    }

    /// Finds a column of an earlier lookup. A name that the message lacks may have been renamed, so
    /// its position is ambiguous.
    fn position_by_name(&self, name: &str) -> ColumnPosition {
        self.message.position(name).map_or(ColumnPosition::Ambiguous, ColumnPosition::At)
    }

    fn guess(&self) -> RelationKeys {
        RelationKeys { record: Some(self.flagged_columns()), unique: Vec::new(), is_guess: true }
    }

    /// The transaction that created the table's current record key, if that follows `xid`.
    pub(crate) fn next_change(&self, xid: Xid) -> Option<Xid> {
        record_key(&self.table?.unique_keys)?.created_by.filter(|created| xid.precedes(*created))
    }

    /// Chooses the record key from one catalog snapshot, whose columns `locate` finds.
    fn choose(
        &self,
        snapshot: &[UniqueKey],
        flagged: &[String],
        xid: Xid,
        locate: impl Fn(&str) -> ColumnPosition,
    ) -> RelationKeys {
        let identity = self.message.identity;
        let is_flagged = |columns: &[String]| {
            columns.len() == flagged.len() && columns.iter().all(|name| flagged.contains(name))
        };

        // A key that cannot be traced back to the change is kept without columns.
        let mut unique = Vec::new();
        let mut partly_published = false;
        for key in snapshot {
            let is_newer = key.created_by.is_some_and(|created| xid.precedes(created));
            let positions: Vec<_> = key.columns.iter().map(|name| locate(name)).collect();
            let mut columns = self.message_names(&positions);
            // An index that is newer than the change still counts if it only recreates an earlier
            // key: after a change of type, or on exactly the flagged columns.
            if is_newer && (self.was_retyped(key) || is_flagged(&key.columns)) {
                columns.clone_from(&key.columns);
            } else if is_newer || positions.contains(&ColumnPosition::Ambiguous) {
                columns.clear();
            } else if positions.contains(&ColumnPosition::Absent) {
                partly_published |= (key.primary || key.replica_identity) && is_flagged(&columns);
                continue;
            }

            // Under REPLICA IDENTITY DEFAULT, the flagged columns are the primary key at the time
            // of the change, so a primary key that disagrees with them did not exist then.
            let contradicted = if flagged.is_empty() { is_newer } else { !is_flagged(&columns) };
            if identity == ReplicaIdentity::Default && key.primary && contradicted {
                continue;
            }

            let replica_identity = identity == ReplicaIdentity::Index
                && if flagged.is_empty() { key.replica_identity } else { is_flagged(&columns) };
            unique.push(UniqueKey {
                name: key.name.clone(),
                columns,
                replica_identity,
                created_by: None,
                ..*key
            });
        }

        // Of several indexes on the flagged columns, the catalog knows which one is the identity.
        let named = snapshot.iter().find(|key| key.replica_identity).map(|key| &key.name);
        if unique.iter().any(|key| key.replica_identity && Some(&key.name) == named) {
            for key in &mut unique {
                key.replica_identity = Some(&key.name) == named;
            }
        }

        // Without a matching index, the flagged columns are the key. The flags do not give the
        // order of several columns, so those are used only if the key is partly published.
        let record = match record_key(&unique) {
            Some(key) if key.primary || flagged.is_empty() || is_flagged(&key.columns) => {
                Some(key.columns.clone()).filter(|columns| !columns.is_empty())
            }
            _ => (flagged.len() <= 1 || partly_published).then(|| flagged.to_vec()),
        };

        unique.retain(|key| !key.columns.is_empty());
        unique.sort_by(|a, b| (!a.primary, &a.name).cmp(&(!b.primary, &b.name)));
        RelationKeys { record, unique, is_guess: false }
    }

    /// Whether the Relation message has all columns of `key`, and the type of at least one of those
    /// columns has changed since the message. `ALTER COLUMN TYPE` recreates the key's index, so the
    /// index looks newer than the message although the key already existed.
    fn was_retyped(&self, key: &UniqueKey) -> bool {
        let Some(table) = self.table else { return false };
        let mut has_retyped_column = false;
        for name in &key.columns {
            let now = table.columns.iter().find(|column| column.name == *name);
            let then = self.message.columns.iter().find(|column| column.name == name);
            let (Some(now), Some(then)) = (now, then) else { return false };
            let modifier = now.base.domain_modifier.unwrap_or(then.type_modifier);
            has_retyped_column |= (then.type_oid, modifier) != (now.type_oid, now.type_modifier);
        }
        has_retyped_column
    }

    /// The message's names for those of `positions` that are known.
    fn message_names(&self, positions: &[ColumnPosition]) -> Vec<String> {
        positions
            .iter()
            .filter_map(|position| match position {
                ColumnPosition::At(at) => self.message.columns.get(*at),
                ColumnPosition::Absent | ColumnPosition::Ambiguous => None,
            })
            .map(|column| column.name.to_owned())
            .collect()
    }

    /// The columns of the replica identity index. FULL flags every column and names no index, and
    /// the index of PolarDB's row ID is not accepted as a key.
    fn flagged_columns(&self) -> Vec<String> {
        let columns = self.message.columns.iter().filter(|column| column.in_identity);
        if self.message.identity == ReplicaIdentity::Full
            || (self.message.identity == ReplicaIdentity::Index
                && columns.clone().any(|column| column.name == POLARDB_ROWID))
        {
            return Vec::new();
        }
        columns.map(|column| column.name.to_owned()).collect()
    }
}
