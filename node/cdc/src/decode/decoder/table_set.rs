//! Changes the decoder's tables while the stream runs.
//!
//! The server describes a table only once on a connection. The decoder therefore keeps each
//! Relation message, and processes it again at the next change of a table that a new set concerns.

use std::borrow::Cow;
use std::sync::Arc;

use tidewire_shared::{Lsn, TableOid};

use super::super::DecodeError;
use super::super::frames::ReplicationFrame;
use super::super::relations::RelationEntry;
use super::{ChangeDecoder, DecoderNeed, UnresolvedTable};
use crate::stream::table_set::TableSet;
use crate::tables::table_rules::TableMatch;
use crate::values::pgoutput::{self, PgoutputMessage, RelationMessage};

impl ChangeDecoder {
    /// Queues a newer table set. Call [`Self::feed`] afterwards, even without input. The
    /// restrictions that the set shows apply at once, because the stream may be hours behind.
    pub fn queue_tables(&mut self, set: Arc<TableSet>) {
        self.tracker.change_restrictions(&set.restriction_changes);
        self.queued_sets.push(set, &self.options.set);
    }

    /// Puts the sets into force that the stream has reached.
    #[cold]
    pub(super) fn apply_due_sets(&mut self) {
        let is_at_boundary =
            self.resume.is_none() && self.open.as_ref().is_none_or(|open| open.sequence == 0);
        let boundary = is_at_boundary.then(|| self.current_lsn());
        while let Some(set) = self.queued_sets.take_due(boundary) {
            self.change_tables(set);
        }
    }

    fn change_tables(&mut self, set: Arc<TableSet>) {
        self.warnings = self.take_warnings();
        let earlier = std::mem::replace(&mut self.options.set, Arc::clone(&set));
        let changes = self.tracker.change_tables(Arc::clone(&set));
        for (table, message) in self.tracker.take_new_drift() {
            let name = set.names.get(&table);
            self.warnings.extend(name.map(|name| format!("table {name}: {message}")));
        }

        self.relations.change_tables(&earlier, &set, &changes, self.tracker.catalog());
        self.snapshot_table = None;
        self.examined_replacements.retain(|table| !changes.concerns(*table));
        self.new_set = Some(set);
    }

    /// Whether the table in `message` was added to a managed publication after the set in force was
    /// made. Its changes wait for the set with which it joins, so that its snapshot knows them.
    pub(super) fn awaits_join(&self, message: &RelationMessage<'_>, at: Lsn) -> bool {
        let set = &self.options.set;
        if !set.is_managed || at < set.listed_at || set.names.contains_key(&message.oid) {
            return false;
        }
        let name = message.table_name();
        self.options.heartbeat.as_ref() != Some(&name)
            && set.rules.match_table(&name) != Ok(TableMatch::Excluded)
    }

    /// Returns the Relation message that is processed when the decoder reaches `payload`: that
    /// message itself, or the last one of the unprepared table that it changes.
    pub(super) fn message_to_prepare<'a>(&'a self, payload: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        if let [b'R', ..] = payload {
            let charset = self.options.charset.as_ref();
            let converted = charset.and_then(|charset| charset.convert_names(payload));
            return Some(converted.map_or(Cow::Borrowed(payload), Cow::Owned));
        }
        match pgoutput::parse(payload).ok()? {
            PgoutputMessage::Insert { relation, .. }
            | PgoutputMessage::Update { relation, .. }
            | PgoutputMessage::Delete { relation, .. } => {
                self.relations.unprepared_message(relation).map(Cow::Borrowed)
            }
            _ => None,
        }
    }

    /// Prepares the tables that `frame` changes, or returns what that needs.
    #[inline(never)]
    pub(super) fn prepare_tables_of(
        &mut self,
        frame: ReplicationFrame<'_>,
    ) -> Result<Option<DecoderNeed>, DecodeError> {
        let ReplicationFrame::XLogData {
            payload: payload @ [b'I' | b'U' | b'D' | b'T', ..], ..
        } = frame
        else {
            return Ok(None);
        };
        // A malformed message is reported when it is decoded.
        match pgoutput::parse(payload) {
            Ok(
                PgoutputMessage::Insert { relation, .. }
                | PgoutputMessage::Update { relation, .. }
                | PgoutputMessage::Delete { relation, .. },
            ) => self.prepare_table(relation),
            Ok(PgoutputMessage::Truncate(truncate)) => {
                let mut needs = truncate.relations().map(|oid| self.prepare_table(oid).transpose());
                needs.find_map(|need| need).transpose()
            }
            _ => Ok(None),
        }
    }

    /// Processes the last Relation message of a table again if that is necessary, with a newer set
    /// if the one in force does not resolve the table.
    fn prepare_table(&mut self, relation: TableOid) -> Result<Option<DecoderNeed>, DecodeError> {
        while let Some(payload) =
            self.relations.unprepared_message(self.chunks.table_of(relation)).map(<[u8]>::to_vec)
        {
            if let Ok(PgoutputMessage::Relation(message)) = pgoutput::parse(&payload) {
                self.describe_relation(&message, &payload, false)?;
            }
            if let Some(pending) = &self.pending {
                return Ok(Some(DecoderNeed::Table(pending.need.clone())));
            }

            let lsn = self.current_lsn();
            let Some(RelationEntry::Unprepared { name, needs_topic }) =
                self.relations.get(self.chunks.table_of(relation))
            else {
                break;
            };
            let unresolved =
                UnresolvedTable { table: name.clone(), lsn, needs_topic: *needs_topic };
            match self.queued_sets.take_newest() {
                Some(set) => self.change_tables(set),
                None => return Ok(Some(DecoderNeed::Tables(unresolved))),
            }
        }
        Ok(None)
    }
}
