//! Caches the tables described by Relation messages on one connection, by OID.

mod table_set;

use std::collections::HashMap;
use std::sync::Arc;

use tidewire_shared::documents::spec::{Operations, TableName};
use tidewire_shared::positions::table_catalog::HiddenColumn;
use tidewire_shared::{Catalog, Lsn, TableOid, Xid};

use super::error::InapplicableRule;
use super::prepare::{
    self, ColumnPolicy, ExposureCheck, KeyEvidence, KnownTypes, RelationKeys, StreamType,
};
use super::rows::ImageLocations;
use super::selection::ColumnSelection;
use super::{DecodeError, DecoderOptions};
use crate::snapshot::{StreamedChange, layout_hash};
use crate::stream::batch::ChangeBatch;
use crate::stream::tracker::TableTracker;
use crate::tables::relation::Relation;
use crate::tables::table_rules::{TableMatch, TableRule, TaskTables};
use crate::values::change::{ChangeOperation, ColumnKind, ImageColumn};
use crate::values::data_type::{LogicalType, money};
use crate::values::facts::{RelationKind, ReplicaIdentity, TableFacts, UniqueKey};
use crate::values::pgoutput::{RelationMessage, RelationMessageColumn, TupleCursor};

/// How many versions of a table's keys are remembered. Only changes still in flight need old ones.
const KEY_HISTORY_MAX: usize = 8;

/// How the decoder treats a table's changes.
#[derive(Debug)]
pub(super) enum RelationEntry {
    /// The task replicates the table.
    IncludedTable(IncludedTable),
    /// The task does not replicate the table.
    ExcludedTable,
    /// The table's Relation message has to be processed again before its next change, because the
    /// table set has changed or does not resolve the table. Nothing happens until that change,
    /// because the server also describes partitions whose rows it publishes through their root.
    Unprepared { name: TableName, needs_topic: bool },
    /// The table's changes cannot be delivered, and must not stop the other tables.
    Skipped(SkippedTable),
    /// Tidewire's heartbeat table, which holds no user data.
    Heartbeat,
}

/// A table that the task selects, but whose changes are left out.
#[derive(Debug)]
pub(super) struct SkippedTable {
    pub(super) name: TableName,
    /// Why the changes are left out, as a sentence fragment that follows the table's name.
    pub(super) message: String,
    /// Whether the table has a topic, which now misses those changes.
    pub(super) has_topic: bool,
    /// Whether a skipped change has been reported.
    pub(super) is_reported: bool,
}

/// A table that the task replicates.
#[derive(Debug)]
pub(super) struct IncludedTable {
    pub(super) relation: Arc<Relation>,
    /// The row and column filters; `None` selects everything.
    pub(super) selection: Option<ColumnSelection>,
    pub(super) operations: Operations,
    /// The [`layout_hash`] of the columns that the server sends.
    layout: u64,
    /// Whether the catalog knows that a record with this definition was delivered.
    pub(super) is_recorded: bool,
    /// The output columns whose `money` values need another number of decimal places.
    pub(super) money_columns: Vec<usize>,
    /// Whether an output column has a mask.
    pub(super) has_masks: bool,
    /// The masked and excluded columns, until the catalog gets them with the first row.
    hidden: Option<Box<[HiddenColumn]>>,
    /// The table's index in the last batch that contained it. It is validated before use, so
    /// batches need no ID.
    batch_index: u32,
    /// For a partitioned table with REPLICA IDENTITY FULL, a variant with the default identity.
    /// Partitions created later use it, because they do not inherit FULL.
    default_identity: Option<Box<IncludedTable>>,
    /// Whether this is a `default_identity` variant. Its old rows contain only the key, even if the
    /// server marks them as complete.
    pub(super) key_only: bool,
    /// The table with the key that a later transaction created, and that transaction's ID. The
    /// server sends no further Relation message for the new key if the table's current Relation
    /// message was already sent after the DDL.
    successor: Option<(Xid, Box<IncludedTable>)>,
}

impl IncludedTable {
    /// Returns the variant of the table that applies to this row. Once `xid` has reached the
    /// transaction that created a new key, the `successor` replaces this table for good.
    #[inline]
    pub(super) fn variant_for_row(
        &mut self,
        xid: Xid,
        operation: ChangeOperation,
        rows: TupleCursor<'_>,
    ) -> &mut Self {
        if let Some((_, successor)) = self.successor.take_if(|(from, _)| !xid.precedes(*from)) {
            *self = *successor;
        }
        let is_keyed = self
            .default_identity
            .as_deref()
            .is_some_and(|keyed| super::rows::has_default_identity(operation, rows, keyed));
        if !is_keyed {
            return self;
        }
        match self.default_identity {
            Some(ref mut keyed) => keyed,
            None => self,
        }
    }

    fn has_known_key(&self) -> bool {
        self.relation.key_known && !self.relation.key.is_empty()
    }

    /// Describes a change of this table for a running snapshot.
    pub(super) fn streamed<'a>(
        &'a self,
        xid: Xid,
        operation: ChangeOperation,
        tuples: &'a [u8],
    ) -> StreamedChange<'a> {
        let columns =
            self.selection.as_ref().map_or(&self.relation.columns, |selection| &selection.sent);
        let table = self.relation.oid;
        let layout = self.layout;
        StreamedChange { table, xid, operation, tuples, columns, layout }
    }

    /// Marks the columns that hold NULL in the batch's last row as nullable: their NOT NULL
    /// constraint is newer than the change, and would contradict the value in a record's schema.
    #[cold]
    pub(super) fn allow_nulls(&mut self, images: ImageLocations, batch: &ChangeBatch) {
        let indexes = (0..self.relation.columns.len()).cycle();
        for (value, index) in batch.columns.iter().skip(images.old as usize).zip(indexes) {
            if value.kind == ColumnKind::Null && self.relation.columns[index].detail.not_null {
                Arc::make_mut(&mut self.relation).columns[index].detail.not_null = false;
            }
        }
    }

    /// Rewrites the values of `money_columns` in the batch's last row.
    #[cold]
    pub(super) fn rescale_money(&self, images: ImageLocations, batch: &mut ChangeBatch) {
        let columns = &self.relation.columns;
        let mut text = Vec::new();
        for image in batch.columns[images.old as usize..].chunks_mut(columns.len()) {
            for at in &self.money_columns {
                let Some(value) = image.get_mut(*at).filter(|value| value.kind == ColumnKind::Text)
                else {
                    continue;
                };
                let start = value.offset as usize;
                let scale = columns[*at].detail.type_modifier;
                text.clear();
                money::rescale(
                    &batch.bytes[start..start + value.len as usize],
                    scale.unsigned_abs() as usize,
                    &mut text,
                );
                if let Ok(rescaled) = ImageColumn::text(batch.bytes.len(), text.len()) {
                    *value = rescaled;
                    batch.bytes.extend_from_slice(&text);
                }
            }
        }
    }

    /// Tells the catalog which columns are hidden. This happens at the table's first row, even if a
    /// filter drops that row.
    #[inline]
    pub(super) fn note_hidden(&mut self, tracker: &mut TableTracker) {
        if let Some(hidden) = self.hidden.take() {
            tracker.note_hidden(self.relation.oid, hidden.into(), self.sent_columns());
        }
    }

    /// The names of the columns that the server sends, if the task leaves some out or masks them.
    fn sent_columns(&self) -> Vec<String> {
        let sent =
            self.selection.as_ref().map_or(&self.relation.columns, |selection| &selection.sent);
        let hides_any = self.has_masks || sent.len() > self.relation.columns.len();
        if !hides_any {
            return Vec::new();
        }
        sent.iter().map(|column| column.name.clone()).collect()
    }

    /// Returns the table's index in `batch`, adding it if necessary.
    #[inline]
    pub(super) fn index_in(&mut self, batch: &mut ChangeBatch) -> u32 {
        let existing = batch.relations.get(self.batch_index as usize);
        if !existing.is_some_and(|relation| Arc::ptr_eq(relation, &self.relation)) {
            // A batch has no more relations than changes, which are also indexed by u32.
            self.batch_index = u32::try_from(batch.relations.len()).unwrap_or(u32::MAX);
            batch.relations.push(Arc::clone(&self.relation));
        }
        self.batch_index
    }
}

/// The connection's tables, and catalog metadata for upcoming Relation messages.
#[derive(Debug, Default)]
pub(super) struct Relations {
    tables: Vec<RelationEntry>,
    /// The number of tables that are [`RelationEntry::Unprepared`].
    unprepared: usize,
    /// The last Relation message of each table.
    messages: HashMap<TableOid, Box<[u8]>>,
    /// The partitions that have had rows, by their root, until a row of the root is delivered.
    partitions: HashMap<TableOid, Vec<(TableOid, TableName)>>,
    index: HashMap<TableOid, usize>,
    /// Caches the last lookup, because consecutive rows often belong to the same table.
    last: Option<(TableOid, usize)>,
    facts: HashMap<TableOid, Option<TableFacts>>,
    heartbeat: Option<TableName>,
    /// Each table's unique keys at the start and at later lookups, oldest first.
    key_history: HashMap<TableOid, Vec<Vec<UniqueKey>>>,
    /// The LSN from which on the first keys in a table's history are older than its changes. It is
    /// `first_listed_at` for the tables that have no entry.
    history_from: HashMap<TableOid, Lsn>,
    first_listed_at: Lsn,
    pub(super) types: KnownTypes,
}

impl Relations {
    pub(super) fn new(options: &DecoderOptions) -> Self {
        let DecoderOptions { set, table_positions, .. } = options;
        let stored = &table_positions.catalog;
        let heartbeat = options.heartbeat.clone();
        let mut relations = Self { heartbeat, first_listed_at: set.listed_at, ..Self::default() };
        for oid in stored.keys().copied().chain(set.tables.iter().map(|table| table.oid)) {
            relations.begin_key_history(oid, set, stored);
        }
        let columns = stored
            .values()
            .flat_map(|entry| &entry.definition)
            .flat_map(|definition| &definition.columns);
        relations
            .types
            .remember(columns.filter_map(|column| Some((column.type_oid, column.base.clone()?))));
        relations.types.remember(HashMap::clone(&set.types));
        relations.types.money_scale =
            options.table_positions.money_scale.filter(|scale| *scale != money::C_SCALE);
        relations
    }

    /// The column types of `message` that no lookup has described yet.
    pub(super) fn unresolved_types(
        &self,
        message: &RelationMessage<'_>,
    ) -> impl Iterator<Item = &StreamType> {
        message.columns.iter().filter_map(|column| self.types.unresolved(column.type_oid))
    }

    pub(super) fn provide(&mut self, oid: TableOid, facts: Option<TableFacts>) {
        let columns = facts.iter().flat_map(|table| &table.columns);
        self.types.remember(columns.map(|column| (column.type_oid, column.base.clone())));
        self.facts.insert(oid, facts);
    }

    /// The provided metadata of a table that exists, until its Relation message is processed.
    pub(super) fn facts(&self, oid: TableOid) -> Option<&TableFacts> {
        self.facts.get(&oid)?.as_ref()
    }

    /// Whether processing `message` will require a catalog lookup.
    pub(super) fn needs_lookup(&self, message: &RelationMessage<'_>, tables: &TaskTables) -> bool {
        let name = message.table_name();
        let included = matches!(tables.match_table(&name), Ok(TableMatch::Included(_)));
        included && self.heartbeat.as_ref() != Some(&name) && !self.facts.contains_key(&message.oid)
    }

    /// Processes a Relation message. Returns `false` if a catalog lookup is needed first. If
    /// `looked_up` is set, that lookup has run, so types that are still unknown no longer exist.
    pub(super) fn describe(
        &mut self,
        message: &RelationMessage<'_>,
        options: &DecoderOptions,
        catalog: &Catalog,
        lsn: Lsn,
        xid: Xid,
        looked_up: bool,
    ) -> Result<bool, DecodeError> {
        let name = message.table_name();
        if self.heartbeat.as_ref() == Some(&name) {
            self.put(message.oid, RelationEntry::Heartbeat);
            return Ok(true);
        }
        let failed = |fault| DecodeError::from_fault(lsn, fault).with_table(&name);
        let rule = match options.set.rules.match_table(&name).map_err(failed)? {
            TableMatch::Included(rule) => rule,
            TableMatch::Excluded => {
                self.put(message.oid, RelationEntry::ExcludedTable);
                return Ok(true);
            }
            TableMatch::NewTopic(_) => {
                self.postpone(message, true);
                return Ok(true);
            }
            TableMatch::MissingTopic(topic) => {
                self.skip(
                    message,
                    format!("changes are not replicated, because topic {topic} does not exist"),
                    false,
                );
                return Ok(true);
            }
        };
        if !looked_up && self.unresolved_types(message).next().is_some() {
            return Ok(false);
        }
        let Some(facts) = self.facts.remove(&message.oid) else { return Ok(false) };
        let table = facts.as_ref();
        let rule = rule.holding_stored(catalog, message.oid);
        if self.skip_if_uncertain(message, xid, &rule, table, &options.set.rules, catalog) {
            return Ok(true);
        }

        let parent = table.and_then(|table| table.parent);
        match options.set.rules.excludes_new_partition(&name, parent).map_err(failed)? {
            Some(false) => {}
            Some(true) => {
                self.put(message.oid, RelationEntry::ExcludedTable);
                return Ok(true);
            }
            None => {
                // The next listing of the source has the table's parent.
                self.postpone(message, false);
                return Ok(true);
            }
        }
        let hidden = match (ExposureCheck { message, rule: &rule, facts: table, catalog })
            .check(lsn)
        {
            Err(error) if !options.set.rules.stops_task(&name) => {
                self.skip(message, format!("changes were not replicated: {}", error.message), true);
                return Ok(true);
            }
            hidden => hidden?,
        };
        let history = self.key_history.get(&message.oid).map_or(&[][..], Vec::as_slice);
        let history_from = self.history_from.get(&message.oid).unwrap_or(&self.first_listed_at);
        let history_is_older = *history_from <= lsn;
        let deliverable =
            &prepare::without_generated(message, &options.set.rules, &rule, table, catalog);
        let evidence = KeyEvidence { message: deliverable, table, history, history_is_older };
        let policy = ColumnPolicy { format: options.set.rules.format(), catalog, deliverable };
        let prepare =
            |xid| self.prepare(message, &rule, table, evidence.keys(xid), &hidden, policy);
        let mut included = match prepare(xid) {
            Ok(included) => included,
            Err(error) if options.set.rules.stops_task(&name) => {
                return Err(error.at(lsn, &name));
            }
            Err(InapplicableRule { reason, .. }) => {
                self.skip(message, format!("changes were not replicated: {reason}"), true);
                return Ok(true);
            }
        };
        if let Some(from) = evidence.next_change(xid) {
            // If the new key does not fit this message, the DDL is still ahead in the stream.
            let next = prepare(from).ok().filter(IncludedTable::has_known_key);
            included.successor = next.map(|next| (from, Box::new(next)));
        }

        if let Some(table) = facts {
            let history = self.key_history.entry(message.oid).or_default();
            history.push(table.unique_keys);
            history.dedup();
            history.drain(..history.len().saturating_sub(KEY_HISTORY_MAX));
        }
        self.put(message.oid, RelationEntry::IncludedTable(included));
        Ok(true)
    }

    /// Skips the changes of a table if later DDL has left too little evidence to rule out that they
    /// have hidden rows or values. Returns whether it did. `table` is `None` if it has been
    /// dropped.
    fn skip_if_uncertain(
        &mut self,
        message: &RelationMessage<'_>,
        xid: Xid,
        rule: &TableRule,
        table: Option<&TableFacts>,
        tables: &TaskTables,
        catalog: &Catalog,
    ) -> bool {
        if table.is_none()
            && !catalog.contains_key(&message.oid)
            && tables.may_exclude_dropped(&message.table_name())
        {
            let reason = "changes are not replicated, because it has been dropped, and may have been a \
                          partition of an excluded table";
            self.skip(message, reason.to_owned(), false);
            return true;
        }

        if prepare::has_ambiguous_column(message, xid, tables, rule, table, catalog) {
            let reason = "changes were not replicated, because they have a column that may have been \
                          dropped since, and that may have been generated from a hidden one";
            self.skip(message, reason.to_owned(), true);
            return true;
        }
        false
    }

    /// Prepares a table for rows that were read together with its `facts`, after all transactions
    /// before `xid`. Returns `None` if the task does not replicate it.
    pub(super) fn describe_current(
        &mut self,
        message: &RelationMessage<'_>,
        facts: &TableFacts,
        tables: &TaskTables,
        catalog: &Catalog,
        lsn: Lsn,
        xid: Xid,
    ) -> Result<Option<IncludedTable>, DecodeError> {
        let name = message.table_name();
        let Some(rule) = tables.rule(&name) else { return Ok(None) };
        let rule = &*rule.holding_stored(catalog, message.oid);
        let hidden = ExposureCheck { message, rule, facts: Some(facts), catalog }.check(lsn)?;
        self.types
            .remember(facts.columns.iter().map(|column| (column.type_oid, column.base.clone())));
        let table = Some(facts);
        let deliverable = &prepare::without_generated(message, tables, rule, table, catalog);
        let evidence =
            KeyEvidence { message: deliverable, table, history: &[], history_is_older: true };
        let policy = ColumnPolicy { format: tables.format(), catalog, deliverable };
        let prepared = self.prepare(message, rule, table, evidence.keys(xid), &hidden, policy);
        prepared.map(Some).map_err(|error| error.at(lsn, &name))
    }

    /// Builds the table for `message`, together with its `default_identity` variant if it needs
    /// one.
    fn prepare(
        &self,
        message: &RelationMessage<'_>,
        rule: &TableRule,
        table: Option<&TableFacts>,
        keys: RelationKeys,
        hidden: &[HiddenColumn],
        policy: ColumnPolicy<'_>,
    ) -> Result<IncludedTable, InapplicableRule> {
        prepare::check_held_keys(rule, &keys)?;
        let included =
            |message: &RelationMessage<'_>, keys, key_only| -> Result<_, InapplicableRule> {
                let (relation, selection) =
                    prepare::relation(message, rule, table, &self.types, keys, policy)?;
                let hidden = prepare::check_types(&relation, rule, hidden, policy.catalog)?;
                let relation = Arc::new(relation);
                let operations = rule.operations;
                Ok(IncludedTable {
                    money_columns: rescaled_money_columns(&relation),
                    is_recorded: false,
                    hidden: Some(hidden.into()),
                    has_masks: relation.columns.iter().any(|column| column.detail.mask.is_some()),
                    relation,
                    selection,
                    operations,
                    layout: layout_hash(message),
                    batch_index: 0,
                    default_identity: None,
                    key_only,
                    successor: None,
                })
            };

        let keyed = table.and_then(|table| with_default_identity(message, table, &keys));
        let keyed = keyed
            .map(|message| included(&message, keys.clone(), true).map(Box::new))
            .transpose()?;
        Ok(IncludedTable { default_identity: keyed, ..included(message, keys, false)? })
    }

    /// Leaves out the changes of a table that the document restricts under another name. The first
    /// of them raises `warning`, if there is one.
    pub(super) fn restrict(&mut self, message: &RelationMessage<'_>, warning: Option<String>) {
        self.facts.remove(&message.oid);
        match warning {
            Some(reason) => self.skip(message, reason, true),
            None => self.put(message.oid, RelationEntry::ExcludedTable),
        }
    }

    /// Leaves out the changes of a table. `message` and `has_topic` are those of [`SkippedTable`].
    fn skip(&mut self, relation: &RelationMessage<'_>, message: String, has_topic: bool) {
        let name = relation.table_name();
        let table = SkippedTable { name, message, has_topic, is_reported: false };
        self.put(relation.oid, RelationEntry::Skipped(table));
    }

    /// Stores a table's entry. An identical existing entry is kept, so that encoders can reuse its
    /// plan.
    fn put(&mut self, oid: TableOid, entry: RelationEntry) {
        let existing = self.get(oid);
        if let (Some(RelationEntry::IncludedTable(old)), RelationEntry::IncludedTable(new)) =
            (existing, &entry)
            && (&old.relation, old.operations) == (&new.relation, new.operations)
            && (&old.selection, old.layout) == (&new.selection, new.layout)
            && old.successor.is_none()
            && new.successor.is_none()
        {
            return;
        }
        self.unprepared += usize::from(matches!(entry, RelationEntry::Unprepared { .. }));
        if let Some(table) = self.index.get(&oid).and_then(|at| self.tables.get_mut(*at)) {
            self.unprepared -= usize::from(matches!(table, RelationEntry::Unprepared { .. }));
            *table = entry;
        } else {
            self.index.insert(oid, self.tables.len());
            self.tables.push(entry);
        }
    }

    /// Returns the table with this OID, if the server has described it.
    #[inline]
    pub(super) fn get(&mut self, oid: TableOid) -> Option<&mut RelationEntry> {
        let at = match self.last {
            Some((last, at)) if last == oid => at,
            _ => *self.index.get(&oid)?,
        };
        self.last = Some((oid, at));
        self.tables.get_mut(at)
    }
}

/// Returns the indexes of the columns whose `money` values need another number of decimal places.
fn rescaled_money_columns(relation: &Relation) -> Vec<usize> {
    let mut indexes = Vec::new();
    for (at, column) in relation.columns.iter().enumerate() {
        let element =
            column.element_type().map_or_else(|| column.logical_type(), |(element, _)| element);
        // A `money` column has a type modifier only if its decimal places are not two.
        if element == LogicalType::Money && column.detail.type_modifier >= 0 {
            indexes.push(at);
        }
    }
    indexes
}

/// Adapts the message of a partitioned table with REPLICA IDENTITY FULL to partitions that have the
/// default identity. Returns `None` for other tables, or if there is no primary key.
fn with_default_identity<'a>(
    message: &RelationMessage<'a>,
    facts: &TableFacts,
    keys: &RelationKeys,
) -> Option<RelationMessage<'a>> {
    if message.identity != ReplicaIdentity::Full || facts.kind != RelationKind::Partitioned {
        return None;
    }
    let key = &keys.unique.iter().find(|key| key.primary)?.columns;
    let columns = message.columns.iter().map(|column| RelationMessageColumn {
        in_identity: key.iter().any(|name| name == column.name),
        ..*column
    });
    let columns = columns.collect();
    Some(RelationMessage { identity: ReplicaIdentity::Default, columns, ..message.clone() })
}
