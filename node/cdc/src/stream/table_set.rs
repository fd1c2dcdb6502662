//! The tables and topics that a stream delivers (docs/adr/0076-change-tables-while-streaming.md).
//!
//! A pipeline starts with one [`TableSet`], and gets another whenever the source's tables have been
//! listed again. Both are applied by the same function, so a new set has the effect that a restart
//! at that point of the stream would have.

mod changes;
mod queue;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tidewire_delivery::shard_record::WrittenTopic;
use tidewire_delivery::startup::TopicPin;
use tidewire_shared::documents::spec::{
    Delivery, PartitionPolicy, PostgresTask, Snapshot, TableName,
};
use tidewire_shared::{Lsn, PgPosition, PublicationMark, SnapshotRequest, TableOid};

pub use self::changes::TableSetChanges;
pub(crate) use self::queue::TableSetQueue;
use crate::catalog::compare_rule;
use crate::encode::TopicLimits;
use crate::replication::publish::PublicationPlan;
use crate::snapshot::{AcceptedGaps, ChangelogSelection, TableRoster, TaskTable, UnpublishedTable};
use crate::tables::table_rules::{TableRule, TaskTables};
use crate::tables::table_state::{RestrictionChange, TableEvent, TableStates};
use crate::values::facts::{Hypertable, TypeFacts};

/// A topic that a stream writes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetTopic {
    /// Its name, ID and number of partitions.
    pub pin: TopicPin,
    /// What it accepts.
    pub limits: TopicLimits,
    /// Its end offsets before the task wrote to it, unless the task has created it.
    pub adopted: Option<WrittenTopic>,
}

/// The settings of a task that decide what happens to a table that joins or changes.
#[derive(Clone, Copy, Debug, Default)]
pub struct JoinSettings {
    /// Which tables get a snapshot, and how.
    pub snapshot: Snapshot,
    /// Whether a record's partition depends on the number of partitions.
    pub spreads_records: bool,
    /// Whether the delivery mode allows repairs.
    pub can_repair: bool,
}

impl JoinSettings {
    /// Derives the settings from a task's document.
    #[must_use]
    pub fn of(task: &PostgresTask) -> Self {
        Self {
            snapshot: task.snapshot,
            spreads_records: task.partition != PartitionPolicy::AllToPartition0,
            can_repair: task.delivery == Delivery::ExactlyOnce,
        }
    }
}

/// The requests of a task's user, oldest first.
#[derive(Clone, Debug, Default)]
pub struct TableRequests {
    /// The requests to start or cancel snapshots.
    pub snapshots: Vec<SnapshotRequest>,
    /// The requests to repair tables or dismiss their warnings.
    pub repairs: Vec<SnapshotRequest>,
}

/// The tables that a task selects, but does not deliver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UndeliveredTables {
    /// The tables that wait to be published, or for their topics.
    pub waiting: Vec<UnpublishedTable>,
    /// The tables that the document accepts as unpublished.
    pub left_out: Vec<UnpublishedTable>,
    /// The tables that wait because the document restricts one of their former names.
    pub restricted: Vec<UnpublishedTable>,
}

/// What a stream delivers according to one listing of the source. The large parts are shared, so a
/// clone is cheap.
#[derive(Clone, Debug, Default)]
pub struct TableSet {
    /// Rises with each set of a pipeline, from 0 for that of its startup.
    pub version: u64,
    /// The revision of the task's document.
    pub revision: u64,
    /// The end of the source's WAL after the tables and their keys were read.
    pub listed_at: Lsn,
    /// See [`JoinSettings`].
    pub settings: JoinSettings,
    /// See [`TableRequests`].
    pub requests: TableRequests,

    /// The rule of each table, and the names of the topics.
    pub rules: TaskTables,
    /// The topics, in the order of [`TaskTables::topics`]. In a later set of the same pipeline,
    /// each topic keeps its index.
    pub topics: Arc<[TargetTopic]>,
    /// The published tables that have a rule and a topic, sorted by OID.
    pub tables: Arc<[TaskTable]>,
    /// The names under which all published tables are delivered, whatever the stream calls them.
    pub names: Arc<HashMap<TableOid, TableName>>,
    /// See [`UndeliveredTables`].
    pub undelivered: UndeliveredTables,
    /// The result of [`TaskTables::collisions`].
    pub collisions: Vec<(String, Vec<TableName>)>,
    /// The topics that lose nothing by compaction.
    pub compactable: Arc<BTreeSet<String>>,
    /// The tables that get a changelog.
    pub changelogs: Arc<BTreeSet<TableOid>>,
    /// The column types of the tables by OID, for types that are dropped later.
    pub types: Arc<HashMap<u32, TypeFacts>>,
    /// The TimescaleDB hypertables. The changes of a chunk are delivered under its hypertable's
    /// name.
    pub hypertables: Arc<[Hypertable]>,
    /// What the listing shows about the restricted tables, and the stored state lacks.
    pub restriction_changes: Vec<RestrictionChange>,

    /// Whether the task alters its publications itself.
    pub is_managed: bool,
    /// The name and the plan of each publication.
    pub publications: Arc<[(String, PublicationPlan)]>,
    /// The state of the publications, in which no gap was found.
    pub marks: Arc<Vec<PublicationMark>>,
    /// Whether the user has accepted a gap in a publication, for which no table has a warning yet.
    pub has_accepted_gap: bool,
}

/// The sets of one pipeline are equal if they have the same version.
impl PartialEq for TableSet {
    fn eq(&self, other: &Self) -> bool {
        self.version == other.version
    }
}

impl Eq for TableSet {}

impl TableSet {
    /// Returns a published table that has a rule and a topic.
    #[must_use]
    pub fn table(&self, oid: TableOid) -> Option<&TaskTable> {
        let index = self.tables.binary_search_by_key(&oid, |table| table.oid).ok()?;
        self.tables.get(index)
    }

    /// Returns the rule of a published table.
    #[must_use]
    pub fn rule(&self, oid: TableOid) -> Option<&TableRule> {
        self.rules.rule(self.names.get(&oid)?)
    }

    /// Returns the topic of a published table, unless its rows choose their topics.
    #[must_use]
    pub fn topic(&self, oid: TableOid) -> Option<&TargetTopic> {
        self.topics.get(usize::from(self.rule(oid)?.topic))
    }

    /// The names of the publications.
    #[must_use]
    pub fn publication_names(&self) -> Vec<&str> {
        self.publications.iter().map(|(name, _)| name.as_str()).collect()
    }

    /// Returns the state of the tables for a stream that starts at `position` with this set.
    #[must_use]
    pub fn resume(&self, position: &PgPosition) -> TableStates {
        let mut state = TableStates::new(self.roster().reconnected(position));
        state.change_restrictions(&self.restriction_changes);
        self.apply(&self.tables, &mut state);
        state
    }

    fn roster(&self) -> TableRoster<'_> {
        TableRoster { tables: &self.tables, mode: self.settings.snapshot.mode }
    }

    /// Makes the tables of this set join in `state`, and all others leave, and applies the user's
    /// new requests. Then gives the `changed` tables the warnings that their rules and topics call
    /// for.
    pub(crate) fn apply(&self, changed: &[TaskTable], state: &mut TableStates) {
        let before = Arc::clone(state.stored());
        let roster = self.roster();
        roster.update(&self.requests, state);
        state.set_topic_origins(self.rules.topic_names().origins());

        let topics: Vec<_> = changed.iter().filter_map(|table| self.topic(table.oid)).collect();
        let pins: Vec<_> = topics.iter().map(|topic| topic.pin.clone()).collect();
        let adopted = topics.iter().filter(|topic| {
            topic.adopted.as_ref().is_some_and(|ends| !ends.first_offsets.is_empty())
        });
        let changelogs = ChangelogSelection {
            snapshot: self.settings.snapshot,
            eligible: &self.changelogs,
            before: &before,
            topics: &pins,
            adopted_topics: &adopted.map(|topic| topic.pin.name.as_str()).collect(),
        };
        changelogs.update(changed, state);
        roster.note_collisions(&self.collisions, state);
        for table in changed {
            if let Some(rule) = self.rules.rule(&table.name) {
                compare_rule(table.oid, rule, state);
            }
        }

        let gaps = AcceptedGaps {
            topics: &pins,
            spreads_records: self.settings.spreads_records,
            has_publication_gap: self.has_accepted_gap,
            can_repair: self.settings.can_repair,
        };
        gaps.warn(changed, state);
    }

    /// Like [`Self::apply`], while the stream runs.
    pub(crate) fn apply_changes(&self, changes: &TableSetChanges, state: &mut TableStates) {
        for table in &changes.altered {
            state.apply(*table, TableEvent::Reconfigured);
        }
        let changed: BTreeSet<_> = changes.present().chain(changes.neighbours.clone()).collect();
        let changed = changed.into_iter().filter_map(|oid| self.table(oid).cloned());
        self.apply(&changed.collect::<Vec<_>>(), state);
    }
}

impl From<TaskTables> for TableSet {
    /// Creates a set that has only rules, which suffice to decode a table.
    fn from(rules: TaskTables) -> Self {
        Self { rules, ..Self::default() }
    }
}
