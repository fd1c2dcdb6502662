//! Turns logical decoding messages into inserts into a table with the columns `prefix` and
//! `content`, so that they are partitioned, limited and rejected like rows.

use std::sync::Arc;

use tidewire_shared::TableOid;
use tidewire_shared::documents::spec::{MessageRecords, TableName};

use super::super::DecodeError;
use super::super::rows::{self, ImageLocations};
use super::changes::append;
use super::{ChangeDecoder, IncomingTransaction};
use crate::stream::batch::ChangeBatch;
use crate::tables::relation::{ColumnDetail, Relation, RelationColumn, RelationPurpose};
use crate::values::change::{
    ChangeOperation, ImageColumn, RowDefect, Transaction, TransactionKind,
};
use crate::values::facts::ReplicaIdentity;
use crate::values::oversized::omitted_bytes;
use crate::values::pgoutput::LogicalMessage;

const TEXT: u32 = 25;
const BYTEA: u32 = 17;
const CONTENT_COLUMN: u16 = 1;

impl ChangeDecoder {
    /// Appends a logical decoding message to `batch` if the task selects its prefix. A
    /// transactional message counts as a row of its transaction. Any other message gets a
    /// transaction of its own and advances the position, unless the stream is within a transaction
    /// or has passed the message.
    pub(super) fn logical_message(
        &mut self,
        message: LogicalMessage<'_>,
        length: u64,
        batch: &mut ChangeBatch,
    ) -> Result<(), DecodeError> {
        let Some((selection, topic)) = &self.options.messages else { return Ok(()) };
        let is_selected = selection
            .selects(message.prefix)
            .map_err(|error| DecodeError::from_fault(message.lsn, error.into()))?;

        let topic = *topic;
        let mut own_transaction;
        let relation =
            Arc::clone(self.message_relation.get_or_insert_with(|| Arc::new(relation(topic))));

        let open = if message.is_transactional {
            let Some(open) = self.count_row_message(length)? else { return Ok(()) };
            open.heartbeats += u64::from(message.prefix == MessageRecords::HEARTBEAT_PREFIX);
            open
        } else if self.open.is_none() && self.resume.is_none() && message.lsn > self.lsn {
            self.lsn = message.lsn;
            self.previous_commit = Some(message.lsn);
            if is_selected {
                self.taken = message.lsn;
            }
            // The message's identity must differ from the identity of a commit record that starts
            // where the message ends, so it uses the LSN one byte earlier.
            let before = tidewire_shared::Lsn(message.lsn.0 - 1);
            own_transaction = IncomingTransaction::new(Transaction::new(
                TransactionKind::Message,
                before,
                self.last_commit_time_us,
                self.previous_commit,
            ));
            own_transaction.lsn = message.lsn;
            &mut own_transaction
        } else {
            return Ok(());
        };

        if is_selected {
            let images = copy(message, batch)
                .map_err(|reason| DecodeError::malformed(message.lsn, reason))?;
            let known = batch.relations.iter().position(|known| Arc::ptr_eq(known, &relation));
            let index = known.unwrap_or_else(|| {
                batch.relations.push(relation);
                batch.relations.len() - 1
            });
            append(
                ChangeOperation::Insert,
                images,
                u32::try_from(index).unwrap_or(u32::MAX),
                open,
                batch,
            );
        }
        Ok(())
    }
}

fn copy(message: LogicalMessage<'_>, batch: &mut ChangeBatch) -> Result<ImageLocations, String> {
    let start = rows::end_of(&batch.columns)?;
    batch.columns.push(ImageColumn::text(batch.bytes.len(), message.prefix.len())?);
    batch.bytes.extend_from_slice(message.prefix.as_bytes());

    let omitted = omitted_bytes(message.content);
    batch.columns.push(match omitted {
        Some(length) => rows::append_placeholder(length, &mut batch.bytes)?,
        None => rows::append_hex(message.content, &mut batch.bytes)?,
    });
    let defect = omitted.is_some().then_some(RowDefect::Oversized(CONTENT_COLUMN));
    Ok(ImageLocations { old: start, new: start, defect, ..ImageLocations::NONE })
}

fn relation(topic: u16) -> Relation {
    Relation {
        oid: TableOid::INVALID,
        name: TableName {
            schema: "pg_catalog".to_owned(),
            table: "pg_logical_emit_message".to_owned(),
        },
        out_name: TableName { schema: String::new(), table: String::new() },
        out_database: None,
        topic,
        purpose: RelationPurpose::Messages,
        identity: ReplicaIdentity::Full,
        columns: vec![message_column("prefix", TEXT), message_column("content", BYTEA)],
        key: vec![0],
        debezium_key: None,
        key_known: true,
        partition_columns: vec![0],
        unique_keys: Vec::new(),
    }
}

fn message_column(name: &str, type_oid: u32) -> RelationColumn {
    RelationColumn {
        name: name.to_owned(),
        out_name: name.to_owned(),
        type_oid,
        type_kind: 'b',
        type_name: String::new(),
        in_identity: true,
        detail: ColumnDetail::default(),
    }
}
