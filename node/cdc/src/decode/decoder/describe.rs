//! Processes Relation messages, and takes the catalog metadata that they need.

use std::collections::HashMap;
use std::sync::Arc;

use tidewire_shared::{TableOid, Xid};

use super::super::DecodeError;
use super::super::frames::{self, FrameParse, ReplicationFrame};
use super::restrictions::{self, SourceName};
use super::review::RelationReview;
use super::{ChangeDecoder, TableLookup};
use crate::values::facts::{TableFacts, TypeFacts};
use crate::values::pgoutput::{self, PgoutputMessage, RelationMessage};

/// The maximum number of tables in one catalog lookup.
const MAX_TABLES_AHEAD: usize = 500;

#[derive(Debug)]
pub(super) struct PendingRelation {
    payload: Vec<u8>,
    pub(super) need: TableLookup,
    looked_up: bool,
}

impl ChangeDecoder {
    /// Supplies the catalog metadata for a [`TableLookup`], or `None` if the table was dropped.
    /// Metadata may also be supplied in advance. The table's next Relation message consumes it.
    pub fn provide(&mut self, oid: TableOid, facts: Option<TableFacts>) {
        if let Some(pending) = &mut self.pending {
            pending.looked_up |= pending.need.oid == oid;
        }
        self.relations.provide(oid, facts);
    }

    /// Supplies the types of [`TableLookup::types`] that PostgreSQL's catalog still has, by
    /// declared OID.
    pub fn provide_types(&mut self, types: HashMap<u32, TypeFacts>) {
        self.relations.types.remember(types);
    }

    /// Scans the unconsumed input `bytes` and returns the OIDs of up to 500 tables whose metadata
    /// will be needed, so that the caller can fetch them in one lookup.
    #[must_use]
    pub fn tables_ahead(&self, mut bytes: &[u8]) -> Vec<TableOid> {
        let mut ahead = Vec::new();
        while let FrameParse::Frame(frame, length) = frames::next(bytes) {
            bytes = bytes.get(length..).unwrap_or_default();
            let ReplicationFrame::XLogData { payload, .. } = frame else { continue };
            let Some(payload) = self.message_to_prepare(payload) else { continue };
            let Ok(PgoutputMessage::Relation(relation)) = pgoutput::parse(&payload) else { break };
            let included = self.relations.needs_lookup(&relation, &self.options.set.rules);
            if included && !ahead.contains(&relation.oid) {
                ahead.push(relation.oid);
            }
            if ahead.len() == MAX_TABLES_AHEAD {
                break;
            }
        }
        ahead
    }

    /// Processes a Relation message. A TimescaleDB chunk stands for its hypertable, and a renamed
    /// table keeps its name in the table set. If the table needs a catalog lookup, `payload`
    /// is kept for a retry, in which `looked_up` is set.
    pub(super) fn describe_relation(
        &mut self,
        message: &RelationMessage<'_>,
        payload: &[u8],
        looked_up: bool,
    ) -> Result<(), DecodeError> {
        let at = self.current_lsn();
        let set = Arc::clone(&self.options.set);
        let hypertable = self.chunks.describe(message, &set.hypertables);
        let message = hypertable.as_ref().unwrap_or(message);
        let sent_name = message.table_name();
        self.relations.remember_message(message.oid, payload);
        let renamed = set.names.get(&message.oid).map(|name| RelationMessage {
            schema: &name.schema,
            name: &name.table,
            ..message.clone()
        });
        let message = renamed.as_ref().unwrap_or(message);

        let source_name = if at < self.options.set.listed_at {
            SourceName::BeforeListing(&sent_name)
        } else {
            SourceName::SinceListing(&sent_name)
        };
        let tables = &self.options.set.rules;
        RelationReview { tables, relations: &self.relations, tracker: &mut self.tracker }
            .inherit_names(message);
        let refusal = self.restriction_of(message, source_name);
        if self.must_store_name(message, &sent_name, refusal.is_some()) {
            restrictions::store_name(&mut self.tracker, message, &sent_name);
        }
        if let Some(reason) = refusal {
            let warning = self.needs_its_changes(message.oid).then_some(reason);
            self.relations.restrict(message, warning);
            return Ok(());
        }
        if self.awaits_join(message, at) {
            self.relations.postpone(message, false);
            return Ok(());
        }

        let xid = self.open.as_ref().map_or(Xid::INVALID, |open| open.transaction.xid);
        RelationReview { tables, relations: &self.relations, tracker: &mut self.tracker }
            .review_streamed_columns(message, xid);
        let catalog = self.tracker.catalog();
        let is_described =
            self.relations.describe(message, &self.options, catalog, at, xid, looked_up)?;
        if !is_described {
            let need = TableLookup {
                oid: message.oid,
                schema: message.schema.to_owned(),
                name: message.name.to_owned(),
                xid,
                types: self.relations.unresolved_types(message).cloned().collect(),
            };
            self.pending =
                Some(PendingRelation { payload: payload.to_vec(), need, looked_up: false });
        }
        Ok(())
    }

    /// Processes the pending Relation message, or returns the lookup that it still needs.
    #[inline]
    pub(super) fn retry_pending(&mut self) -> Result<Option<TableLookup>, DecodeError> {
        let Some(pending) = self.pending.take() else { return Ok(None) };
        if let Ok(PgoutputMessage::Relation(message)) = pgoutput::parse(&pending.payload) {
            self.describe_relation(&message, &pending.payload, pending.looked_up)?;
        }
        Ok(self.pending.as_ref().map(|pending| pending.need.clone()))
    }
}
