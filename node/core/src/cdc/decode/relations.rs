//! Caches the tables described by Relation messages on one connection, by OID.

use std::collections::HashMap;
use std::sync::Arc;

use tidewire_shared::Lsn;
use tidewire_shared::spec::{Operations, TableName};

use super::pgoutput::{RelationMessage, RelationMessageColumn, Rows};
use super::rows::Images;
use super::{DecodeError, Options, Selection};
use crate::cdc::batch::ChangeBatch;
use crate::cdc::change::{ColumnKind, Operation};
use crate::cdc::facts::{TableFacts, TypeFacts, UniqueKey};
use crate::cdc::schema::keys::{KeyEvidence, Keys, precedes, preferred};
use crate::cdc::schema::types::Types;
use crate::cdc::schema::{Relation, StreamType, TableMatch, TableRule, TaskTables};
use crate::cdc::snapshot::{StreamedChange, layout_hash};

/// How many versions of a table's keys are remembered. Only changes still in flight need old ones.
const KEY_HISTORY_MAX: usize = 8;

/// How the decoder treats a table's changes.
#[derive(Debug)]
pub(super) enum RelationEntry {
    /// The task replicates the table.
    IncludedTable(IncludedTable),
    /// The task does not replicate the table.
    ExcludedTable,
    /// The table maps to a topic that the task did not resolve at startup. Only a change to this
    /// table triggers a restart, because the server also describes partitions whose rows it
    /// publishes through their root.
    NewTopic(TableName, String),
    /// Tidewire's heartbeat table, which holds no user data.
    Heartbeat,
}

/// A table that the task replicates.
#[derive(Debug)]
pub(super) struct IncludedTable {
    pub(super) relation: Arc<Relation>,
    /// The row and column filters; `None` selects everything.
    pub(super) selection: Option<Selection>,
    pub(super) operations: Operations,
    /// The [`layout_hash`] of the columns that the server sends.
    layout: u64,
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
    /// server sends no further Relation message if this one already followed the DDL.
    successor: Option<(u32, Box<IncludedTable>)>,
}

impl IncludedTable {
    /// Returns the variant of the table that applies to this row.
    #[inline]
    pub(super) fn variant_for_row(
        &mut self,
        xid: u32,
        operation: Operation,
        rows: Rows<'_>,
    ) -> &mut Self {
        if let Some((_, successor)) = self.successor.take_if(|(from, _)| !precedes(xid, *from)) {
            *self = *successor;
        }
        let is_keyed = |keyed: &Self| super::rows::has_default_identity(operation, rows, keyed);
        if !self.default_identity.as_deref().is_some_and(is_keyed) {
            return self;
        }
        match self.default_identity {
            Some(ref mut keyed) => keyed,
            None => self,
        }
    }

    /// Describes a change of this table for a running snapshot.
    pub(super) fn streamed<'a>(
        &'a self,
        xid: u32,
        operation: Operation,
        tuples: &'a [u8],
    ) -> StreamedChange<'a> {
        let columns = self.selection.as_ref().map_or(&self.relation.columns, |it| &it.sent);
        let (table, layout) = (self.relation.oid, self.layout);
        StreamedChange { table, xid, operation, tuples, columns, layout }
    }

    /// Marks the columns that hold NULL in the batch's last row as nullable: their NOT NULL
    /// constraint is newer than the change, and would contradict the value in a record's schema.
    #[cold]
    pub(super) fn allow_nulls(&mut self, images: Images, batch: &ChangeBatch) {
        let indexes = (0..self.relation.columns.len()).cycle();
        for (value, index) in batch.columns.iter().skip(images.old as usize).zip(indexes) {
            if value.kind == ColumnKind::Null && self.relation.columns[index].detail.not_null {
                Arc::make_mut(&mut self.relation).columns[index].detail.not_null = false;
            }
        }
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
    index: HashMap<u32, usize>,
    /// Caches the last lookup, because consecutive rows often belong to the same table.
    last: Option<(u32, usize)>,
    facts: HashMap<u32, Option<TableFacts>>,
    heartbeat: Option<TableName>,
    /// Each table's unique keys at the start and at later lookups, oldest first.
    key_history: HashMap<u32, Vec<Vec<UniqueKey>>>,
    /// Each table's latest known record key, to report when it changes.
    record_keys: HashMap<u32, Vec<String>>,
    pub(super) types: Types,
    pub(super) warnings: Vec<String>,
}

impl Relations {
    pub(super) fn new(
        heartbeat: Option<TableName>,
        keys: HashMap<u32, Vec<UniqueKey>>,
        types: HashMap<u32, TypeFacts>,
    ) -> Self {
        let key_history = keys.into_iter().map(|(oid, keys)| (oid, vec![keys])).collect();
        let mut relations = Self { heartbeat, key_history, ..Self::default() };
        relations.types.remember(types);
        relations
    }

    /// The column types of `message` that no lookup has described yet.
    pub(super) fn unresolved_types(
        &self,
        message: &RelationMessage<'_>,
    ) -> impl Iterator<Item = &StreamType> {
        message.columns.iter().filter_map(|column| self.types.unresolved(column.type_oid))
    }

    pub(super) fn provide(&mut self, oid: u32, facts: Option<TableFacts>) {
        let columns = facts.iter().flat_map(|table| &table.columns);
        self.types.remember(columns.map(|column| (column.type_oid, column.base.clone())));
        self.facts.insert(oid, facts);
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
        options: &Options,
        (lsn, xid): (Lsn, u32),
        looked_up: bool,
    ) -> Result<bool, DecodeError> {
        let name = message.table_name();
        if self.heartbeat.as_ref() == Some(&name) {
            self.put(message.oid, RelationEntry::Heartbeat);
            return Ok(true);
        }
        let configuration = |reason: String| DecodeError::configuration(lsn, &name, reason);
        let rule = match options
            .tables
            .match_table(&name)
            .map_err(|fault| configuration(fault.message))?
        {
            TableMatch::Included(rule) => rule,
            TableMatch::Excluded => {
                self.put(message.oid, RelationEntry::ExcludedTable);
                return Ok(true);
            }
            TableMatch::NewTopic(topic) => {
                self.put(message.oid, RelationEntry::NewTopic(name, topic));
                return Ok(true);
            }
        };
        if !looked_up && self.unresolved_types(message).next().is_some() {
            return Ok(false);
        }
        let Some(facts) = self.facts.remove(&message.oid) else { return Ok(false) };
        self.check_exclusions(message, &rule, None, lsn)?;
        let table = facts.as_ref();
        let history = self.key_history.get(&message.oid).map_or(&[][..], Vec::as_slice);
        let (history_is_older, acknowledged) = (options.catalog_lsn <= lsn, &options.acknowledged);
        let evidence = KeyEvidence { message, table, history, history_is_older, acknowledged };
        let prepare = |xid| self.prepare(message, &rule, table, evidence.keys(xid));
        let mut included = prepare(xid).map_err(configuration)?;
        if let Some(from) = evidence.next_change(xid) {
            // If the new key does not fit this message, the DDL is still ahead in the stream.
            let fits = |next: &IncludedTable| !next.relation.key.is_empty();
            included.successor = prepare(from).ok().filter(fits).map(|next| (from, Box::new(next)));
        }
        if included.successor.is_none() || !self.record_keys.contains_key(&message.oid) {
            self.report_key_change(&included.relation, table, lsn);
        }
        if let Some((_, next)) = &included.successor {
            self.report_key_change(&next.relation, table, lsn);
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

    /// Prepares a table for rows that were read together with its `facts`, after all transactions
    /// before `xid`. `earlier` is its previous description. Returns `None` if the task does not
    /// replicate it.
    pub(super) fn describe_current(
        &mut self,
        message: &RelationMessage<'_>,
        facts: &TableFacts,
        tables: &TaskTables,
        earlier: Option<&IncludedTable>,
        (lsn, xid): (Lsn, u32),
    ) -> Result<Option<IncludedTable>, DecodeError> {
        let name = message.table_name();
        let Some(rule) = tables.rule(&name) else { return Ok(None) };
        self.check_exclusions(message, rule, earlier, lsn)?;
        self.types.remember(facts.columns.iter().map(|it| (it.type_oid, it.base.clone())));
        let table = Some(facts);
        let evidence =
            KeyEvidence { message, table, history: &[], history_is_older: true, acknowledged: &[] };
        let prepared = self.prepare(message, rule, table, evidence.keys(xid));
        prepared.map(Some).map_err(|reason| DecodeError::configuration(lsn, &name, reason))
    }

    fn prepare(
        &self,
        message: &RelationMessage<'_>,
        rule: &TableRule,
        table: Option<&TableFacts>,
        keys: Keys,
    ) -> Result<IncludedTable, String> {
        let included = |message: &RelationMessage<'_>, keys, key_only| -> Result<_, String> {
            let (relation, selection) = Relation::prepare(message, rule, table, &self.types, keys)?;
            let (relation, operations) = (Arc::new(relation), rule.operations);
            Ok(IncludedTable {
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
        let keyed = keyed.map(|it| included(&it, keys.clone(), true).map(Box::new)).transpose()?;
        Ok(IncludedTable { default_identity: keyed, ..included(message, keys, false)? })
    }

    /// Warns if `relation` has another record key than the table had before on this connection.
    fn report_key_change(&mut self, relation: &Relation, table: Option<&TableFacts>, lsn: Lsn) {
        if !relation.key_known {
            return;
        }
        let key: Vec<_> =
            relation.key.iter().map(|at| relation.columns[*at].name.clone()).collect();
        let at_start = || {
            let keys = self.key_history.get(&relation.oid)?.first()?;
            let (then, now) = (preferred(keys), preferred(&table?.unique_keys));
            (then != now).then(|| then.map(|key| key.columns.clone()).unwrap_or_default())
        };
        let before = self.record_keys.remove(&relation.oid).or_else(at_start);
        if let Some(before) = before.filter(|before| *before != key) {
            self.warnings.push(format!(
                "the key of table {} changes from ({}) to ({}) at or after {lsn}: later records of \
                 a row can have another record key and partition than earlier ones",
                relation.name,
                before.join(", "),
                key.join(", ")
            ));
        }
        self.record_keys.insert(relation.oid, key);
    }

    /// Fails if an excluded column was renamed and would now be replicated. Compares with the table
    /// in the stream and, if given, with `earlier`.
    fn check_exclusions(
        &mut self,
        message: &RelationMessage<'_>,
        rule: &TableRule,
        earlier: Option<&IncludedTable>,
        lsn: Lsn,
    ) -> Result<(), DecodeError> {
        let streamed = match self.get(message.oid) {
            Some(RelationEntry::IncludedTable(table)) => Some(&*table),
            _ => None,
        };
        let mut known = streamed.into_iter().chain(earlier);
        let renamed =
            known.find_map(|table| table.selection.as_ref()?.renamed_exclusion(message, rule));
        let Some((before, now)) = renamed else { return Ok(()) };
        let reason = format!("excluded column {before} appears to have been renamed to {now}");
        Err(DecodeError::configuration(lsn, &message.table_name(), reason).remedy(format!(
            "exclude {now} as well, with `--override column_types` because {before} no longer \
             exists; to replicate the column instead, remove {before} from columns.exclude"
        )))
    }

    /// Stores a table's entry. An identical existing entry is kept, so that encoders can reuse its
    /// plan.
    fn put(&mut self, oid: u32, entry: RelationEntry) {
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
        if let Some(table) = self.index.get(&oid).and_then(|at| self.tables.get_mut(*at)) {
            *table = entry;
        } else {
            self.index.insert(oid, self.tables.len());
            self.tables.push(entry);
        }
    }

    /// Returns the table with this OID, if the server has described it.
    #[inline]
    pub(super) fn get(&mut self, oid: u32) -> Option<&mut RelationEntry> {
        let at = match self.last {
            Some((last, at)) if last == oid => at,
            _ => *self.index.get(&oid)?,
        };
        self.last = Some((oid, at));
        self.tables.get_mut(at)
    }
}

/// Adapts the message of a partitioned table with REPLICA IDENTITY FULL to partitions that have the
/// default identity. Returns `None` for other tables, or if there is no primary key.
fn with_default_identity<'a>(
    message: &RelationMessage<'a>,
    facts: &TableFacts,
    keys: &Keys,
) -> Option<RelationMessage<'a>> {
    if message.identity != 'f' || facts.kind != 'p' {
        return None;
    }
    let key = &keys.unique.iter().find(|key| key.primary)?.columns;
    let columns = message.columns.iter().map(|column| RelationMessageColumn {
        in_identity: key.iter().any(|name| name == column.name),
        ..*column
    });
    let columns = columns.collect();
    Some(RelationMessage { identity: 'd', columns, ..message.clone() })
}
