//! Keeps what is needed to prepare a connection's tables again under another table set.

use std::collections::HashMap;

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Catalog, Lsn, TableOid};

use super::{RelationEntry, Relations};
use crate::stream::table_set::{TableSet, TableSetChanges};
use crate::values::pgoutput::{self, PgoutputMessage, RelationMessage};

impl Relations {
    #[inline]
    pub(in crate::decode) fn has_unprepared(&self) -> bool {
        self.unprepared > 0
    }

    pub(in crate::decode) fn remember_message(&mut self, oid: TableOid, payload: &[u8]) {
        self.messages.insert(oid, payload.into());
    }

    /// Returns the last Relation message of a table, if it has to be processed again.
    pub(in crate::decode) fn unprepared_message(&self, oid: TableOid) -> Option<&[u8]> {
        match self.tables.get(*self.index.get(&oid)?)? {
            RelationEntry::Unprepared { .. } => self.messages.get(&oid).map(|payload| &**payload),
            _ => None,
        }
    }

    /// Leaves the preparation of a table to its next change.
    pub(in crate::decode) fn postpone(&mut self, message: &RelationMessage<'_>, needs_topic: bool) {
        self.facts.remove(&message.oid);
        self.put(
            message.oid,
            RelationEntry::Unprepared { name: message.table_name(), needs_topic },
        );
    }

    /// Notes that a row of `root` is in `partition`.
    pub(in crate::decode) fn add_partition(
        &mut self,
        root: TableOid,
        partition: (TableOid, TableName),
    ) {
        let partitions = self.partitions.entry(root).or_default();
        partitions.retain(|(oid, _)| *oid != partition.0);
        partitions.push(partition);
    }

    /// Takes the partitions of `root` that have had rows, if the task replicates `root`.
    #[inline]
    pub(in crate::decode) fn take_partitions(
        &mut self,
        root: TableOid,
    ) -> Vec<(TableOid, TableName)> {
        if self.partitions.is_empty()
            || !matches!(self.get(root), Some(RelationEntry::IncludedTable(_)))
        {
            return Vec::new();
        }
        self.partitions.remove(&root).unwrap_or_default()
    }

    /// Begins the history of a table's keys with the `stored` ones and those in `set`, unless it
    /// has one.
    pub(super) fn begin_key_history(&mut self, oid: TableOid, set: &TableSet, stored: &Catalog) {
        if self.key_history.contains_key(&oid) {
            return;
        }
        let entry = stored.get(&oid);
        let listed = set.table(oid).map(|table| &table.keys);
        let history = entry.map(|entry| &entry.keys).into_iter().chain(listed);
        self.key_history.insert(oid, history.cloned().collect());

        let is_observed = entry.is_some_and(|entry| entry.definition.is_some());
        self.history_from.insert(oid, if is_observed { Lsn::ZERO } else { set.listed_at });
    }

    /// Marks the tables as unprepared that `set` treats in another way than the `earlier` one.
    pub(in crate::decode) fn change_tables(
        &mut self,
        earlier: &TableSet,
        set: &TableSet,
        changes: &TableSetChanges,
        stored: &Catalog,
    ) {
        if !changes.joins.is_empty() {
            self.types.remember(HashMap::clone(&set.types));
        }
        for table in &changes.joins {
            self.begin_key_history(*table, set, stored);
        }

        let hypertables_of = |set: &TableSet| -> Vec<TableOid> {
            set.hypertables.iter().map(|hypertable| hypertable.oid).collect()
        };
        let has_new_rules = !earlier.rules.has_same_document(&set.rules)
            || hypertables_of(earlier) != hypertables_of(set);
        if !has_new_rules
            && *changes == TableSetChanges::default()
            && earlier.rules == set.rules
            && earlier.names == set.names
        {
            return;
        }

        let mut outdated = Vec::new();
        for (oid, payload) in &self.messages {
            let is_concerned = has_new_rules || changes.concerns(*oid);
            if !is_concerned && set.table(*oid).is_some() {
                continue;
            }
            let Ok(PgoutputMessage::Relation(message)) = pgoutput::parse(payload) else { continue };
            let name = message.table_name();
            let match_in =
                |set: &TableSet| set.rules.match_table(set.names.get(oid).unwrap_or(&name));
            if is_concerned || match_in(earlier) != match_in(set) {
                outdated.push((*oid, name));
            }
        }
        for (oid, name) in outdated {
            self.facts.remove(&oid);
            self.put(oid, RelationEntry::Unprepared { name, needs_topic: false });
        }
    }
}
