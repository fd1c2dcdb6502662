//! The tables of a task, with the topic and the settings that its `objects` give to each.

use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidewire_shared::documents::spec::{
    ColumnChoice, Format, Mask, MatchError, NamePattern, ObjectRule, Operations, Rename, TableName,
    try_find,
};
use tidewire_shared::positions::table_catalog::HeldColumn;
use tidewire_shared::{Catalog, Fault, FaultKind, TableOid};

use super::filter::FilterCondition;
use super::objects::{
    self, ExcludedPartitions, ListedTable, ResolvedTable, ShadowedPatterns, TopicNames,
};
use super::relation::{OutboxRoute, Relation, RelationPurpose};

/// The replication settings of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableRule {
    /// The table.
    pub table: TableName,
    /// Index of its topic in [`TaskTables::topics`], or [`Self::NO_TOPIC`].
    pub topic: u16,
    /// The partitioning columns. If empty, the key is used.
    pub partition_by: Vec<String>,
    /// The operations to replicate.
    pub operations: Operations,
    /// Overrides for the names written to records.
    pub rename: Rename,
    /// The columns to replicate.
    pub columns: ColumnChoice,
    /// The columns that are left out although `columns` selects them; see [`Self::holding`].
    pub(crate) held_columns: Vec<HeldColumn>,
    /// The row filter, if any.
    pub filter: Option<FilterCondition>,
    /// The text of that filter.
    pub(crate) filter_text: String,
    /// The masks. The first that selects a column applies.
    pub masks: Vec<Mask>,
    /// Whether its rows are table rows, outbox events or logical decoding messages.
    pub purpose: RelationPurpose,
    /// All entries of `objects`, because another entry may have selected the table under an earlier
    /// name.
    objects: Arc<[ObjectRule]>,
}

impl TableRule {
    /// The topic index of an outbox table whose route column decides the topic of each row.
    pub const NO_TOPIC: u16 = u16::MAX;

    fn new(
        rule: &ObjectRule,
        topic: u16,
        tables: &TaskTables,
        table: &TableName,
    ) -> Result<Self, Fault> {
        let database = &tables.database;
        let condition = Some(rule.filter.as_str()).filter(|text| !text.is_empty());
        let filter = condition.map(FilterCondition::parse).transpose().map_err(|message| {
            Fault::new(
                FaultKind::Configuration,
                format!("`where` condition of table {table}"),
                message,
            )
            .remedy("rewrite the condition in the supported syntax, or remove `where`")
        })?;

        let template = rule.routes_rows().then(|| rule.topic_of(database, table)).transpose()?;
        let outbox = rule.outbox.as_deref().map(|columns| OutboxRoute {
            columns: columns.clone(),
            template,
            rewrites: rule.topic_rewrites.clone(),
        });

        Ok(Self {
            table: table.clone(),
            masks: rule.masks.clone(),
            purpose: outbox
                .map_or(RelationPurpose::Table, |outbox| RelationPurpose::Outbox(Arc::new(outbox))),
            topic,
            partition_by: rule.partition_by.clone(),
            operations: rule.operations,
            rename: rule.rename.clone(),
            columns: rule.columns.clone(),
            held_columns: Vec::new(),
            filter,
            filter_text: rule.filter.clone(),
            objects: Arc::clone(&tables.rules),
        })
    }

    /// Returns this rule without the `held` columns, apart from those that the document has come to
    /// name or to hide.
    pub(crate) fn holding(&self, held: &[HeldColumn]) -> Cow<'_, Self> {
        let mut rule = Cow::Borrowed(self);
        for column in held.iter().filter(|column| self.may_hold(&column.name)) {
            rule.to_mut().held_columns.push(column.clone());
        }
        rule
    }

    /// Like [`Self::holding`], with the columns that `catalog` has for the table `oid`.
    pub(crate) fn holding_stored(&self, catalog: &Catalog, oid: TableOid) -> Cow<'_, Self> {
        self.holding(catalog.get(&oid).map_or(&[], |entry| &entry.held_columns))
    }

    /// Whether `column` would be delivered whole, although the document does not name it.
    pub(crate) fn may_hold(&self, column: &str) -> bool {
        !self.hides(column) && !self.names_column(column)
    }

    /// Whether the document asks for `column` by its name, in `include` or in `rename`.
    pub(crate) fn names_column(&self, column: &str) -> bool {
        self.columns.include.iter().any(|name| name == column)
            || self.rename.columns.contains_key(column)
    }

    /// Whether the document lists the table by its name.
    pub(crate) fn is_listed(&self) -> bool {
        ObjectRule::is_listed(&self.objects, &self.table)
    }

    /// Returns the schema and the table name that records use.
    #[must_use]
    pub fn out_name(&self) -> TableName {
        TableName {
            schema: self.rename.schema.as_ref().unwrap_or(&self.table.schema).clone(),
            table: self.rename.table.as_ref().unwrap_or(&self.table.table).clone(),
        }
    }

    /// Returns the output name of the source column `name`.
    pub(crate) fn out_column(&self, name: &str) -> String {
        self.rename.columns.get(name).map_or(name, String::as_str).to_owned()
    }

    /// Whether `column` is replicated.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn includes_column(&self, column: &str) -> Result<bool, MatchError> {
        let is_held = self.held_columns.iter().any(|held| held.name == column);
        Ok(!is_held && self.columns.selects(&self.table, column)?)
    }

    /// Returns the mask that selects `column`.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn mask(&self, column: &str) -> Result<Option<&Mask>, MatchError> {
        try_find(&self.masks, |mask| mask.selects(&self.table, column))
    }

    /// Whether `column` is masked or left out. A column for which an expression fails counts as
    /// hidden.
    #[must_use]
    pub fn hides(&self, column: &str) -> bool {
        self.hides_in(&self.table, column)
    }

    /// Whether any entry of the task's `objects` masks or leaves out columns.
    pub(crate) fn task_hides_any(&self) -> bool {
        self.objects.iter().any(|ObjectRule { columns, masks, .. }| {
            !masks.is_empty() || *columns != ColumnChoice::default()
        })
    }

    /// Like [`Self::hides`], if the table were called `table`.
    #[must_use]
    pub fn hides_in(&self, table: &TableName, column: &str) -> bool {
        self.includes_column(column) != Ok(true)
            || hides(&self.columns, &self.masks, table, column)
            || (*table != self.table && self.rule_of_name_hides(table, column))
    }

    /// Whether the document's rule for `table`, which may be another rule, hides `column`.
    fn rule_of_name_hides(&self, table: &TableName, column: &str) -> bool {
        match ObjectRule::find(&self.objects, table) {
            Ok(rule) => rule.is_some_and(|rule| {
                rule.columns.selects(table, column) != Ok(true)
                    || hides(&rule.columns, &rule.masks, table, column)
            }),
            Err(_) => true,
        }
    }

    /// Whether `column` is replicated or decides which rows are. A column for which an expression
    /// fails counts as needed; the decoder reports the failure.
    #[must_use]
    pub fn needs_column(&self, column: &str) -> bool {
        self.includes_column(column) != Ok(false)
            || self.filter.iter().any(|condition| condition.columns().contains(&column))
    }
}

fn hides(columns: &ColumnChoice, masks: &[Mask], table: &TableName, column: &str) -> bool {
    columns.excludes(table, column) != Ok(false)
        || masks.iter().any(|mask| mask.selects(table, column) != Ok(false))
}

/// A task's tables and their target topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskTables {
    rules: Arc<[ObjectRule]>,
    database: String,
    tables: Arc<BTreeMap<TableName, Arc<TableRule>>>,
    topics: Arc<Vec<String>>,
    /// Topics that tables map to, but that do not exist.
    missing_topics: BTreeSet<String>,
    excluded_partitions: ExcludedPartitions,
    shadowed: ShadowedPatterns,
    topic_names: Arc<TopicNames>,
    format: Arc<Format>,
    omits_generated: bool,
    /// The listed tables that a repair can deliver again.
    repairable: Arc<BTreeSet<TableName>>,
}

/// The result of matching a table in the stream against a task's rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableMatch {
    /// The table is replicated.
    Included(Arc<TableRule>),
    /// The table is not replicated.
    Excluded,
    /// The table maps to a topic that the task has not looked for yet.
    NewTopic(String),
    /// The table maps to a topic that does not exist.
    MissingTopic(String),
}

impl TaskTables {
    /// Resolves only the tables that `rules` name explicitly.
    ///
    /// # Errors
    /// See [`TaskTables::resolve`].
    pub fn new(rules: &[ObjectRule]) -> Result<Self, Fault> {
        Self::resolve(rules, "", &[])
    }

    /// Resolves `rules` against `listed`, the tables currently in the database.
    ///
    /// # Errors
    /// `Configuration` if a table is named twice, a topic name or condition is invalid, or there
    /// are more than 65,535 topics.
    pub fn resolve(
        rules: &[ObjectRule],
        database: &str,
        listed: &[ListedTable],
    ) -> Result<Self, Fault> {
        Self::resolve_after(TopicNames::default(), &[], rules.into(), database, listed)
    }

    /// Like [`Self::resolve`], for a task that has already given out `topic_names`. The topics
    /// `in_use` keep their indexes.
    ///
    /// # Errors
    /// See [`Self::resolve`].
    pub fn resolve_after(
        mut topic_names: TopicNames,
        in_use: &[String],
        shared_rules: Arc<[ObjectRule]>,
        database: &str,
        listed: &[ListedTable],
    ) -> Result<Self, Fault> {
        let rules = &*shared_rules;
        let mut named = BTreeSet::new();
        if let Some(duplicate) =
            rules.iter().flat_map(|rule| &rule.tables).find(|table| !named.insert(*table))
        {
            return Err(Fault::new(
                FaultKind::Configuration,
                format!("table {duplicate}"),
                "is listed twice under `objects` in the task document",
            )
            .remedy("list the table only once"));
        }

        let mut result = Self {
            rules: Arc::clone(&shared_rules),
            database: database.to_owned(),
            topics: Arc::new(in_use.to_vec()),
            ..Self::default()
        };
        let mut resolved = objects::resolve(rules, database, listed)?;
        topic_names.assign(rules, database, listed, &mut resolved);
        result.topic_names = Arc::new(topic_names);
        result.shadowed = ShadowedPatterns::find(rules, &resolved)?;

        let mut indexes: BTreeMap<_, _> = in_use.iter().cloned().zip(0..).collect();
        for table in resolved {
            objects::validate_topic(&table)?;
            let Some(rule) = rules.get(table.rule) else { continue };
            let topic = match indexes.entry(table.topic.clone()) {
                _ if !table.has_topic() => TableRule::NO_TOPIC,
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(new) => *new.insert(result.push_topic(&table.topic)?),
            };
            let rule = TableRule::new(rule, topic, &result, &table.name)?;
            Arc::make_mut(&mut result.tables).insert(table.name, Arc::new(rule));
        }
        Ok(result)
    }

    /// Sets the task's record format, on which the delivered columns and their types depend.
    #[must_use]
    pub fn with_format(self, format: Arc<Format>) -> Self {
        Self { format, ..self }
    }

    /// Sets whether the server sends generated columns that records are to leave out.
    #[must_use]
    pub fn omitting_generated(self, omits_generated: bool) -> Self {
        Self { omits_generated, ..self }
    }

    pub(crate) fn omits_generated(&self) -> bool {
        self.omits_generated
    }

    /// The entries of the task's `objects`.
    #[must_use]
    pub fn rules(&self) -> &[ObjectRule] {
        &self.rules
    }

    /// The name of the source database.
    #[must_use]
    pub fn database(&self) -> &str {
        &self.database
    }

    pub(crate) fn format(&self) -> &Format {
        &self.format
    }

    /// Lets the other tables continue if one of these listed tables cannot be delivered.
    pub(crate) fn with_repairable(self, repairable: BTreeSet<TableName>) -> Self {
        Self { repairable: Arc::new(repairable), ..self }
    }

    /// The topics that are taken, including those of the resolved tables.
    #[must_use]
    pub fn topic_names(&self) -> &TopicNames {
        &self.topic_names
    }

    /// Assigns a topic to a table in the stream, which may no longer exist. Returns `None` if the
    /// table has no topic.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn reserve_topic(&mut self, table: &TableName) -> Result<Option<String>, MatchError> {
        let Some(rule) = ObjectRule::index_of(&self.rules, table)? else { return Ok(None) };
        let topic = self.rules[rule].topic_of(&self.database, table)?;
        let mut tables = [ResolvedTable { name: table.clone(), rule, topic }];
        Arc::make_mut(&mut self.topic_names).assign(&self.rules, &self.database, &[], &mut tables);

        let [table] = tables;
        Ok(table.has_topic().then_some(table.topic))
    }

    /// Makes the task ignore the changes of these partitions. The stream has such changes if the
    /// publication is not managed.
    #[must_use]
    pub fn excluding(self, excluded_partitions: ExcludedPartitions) -> Self {
        Self { excluded_partitions, ..self }
    }

    /// Whether `table` is a partition of an excluded table, and was created after the rules were
    /// resolved. Returns `None` if the rules must be resolved again to tell.
    pub(crate) fn excludes_new_partition(
        &self,
        table: &TableName,
        parent: Option<TableOid>,
    ) -> Result<Option<bool>, Fault> {
        match parent {
            Some(parent) if !self.tables.contains_key(table) => {
                Ok(self.excluded_partitions.contains_new(&self.rules, table, parent)?)
            }
            _ => Ok(Some(false)),
        }
    }

    /// Whether `table`, which has been dropped, may have been a partition of a table that the rules
    /// exclude.
    pub(crate) fn may_exclude_dropped(&self, table: &TableName) -> bool {
        self.excluded_partitions.may_contain_unseen() && !self.names_explicitly(table)
    }

    /// Describes a column that may be delivered only because of the order of the rules.
    pub(crate) fn exposure(&self, table: &TableName, columns: &[&str]) -> Option<String> {
        let exposure = self.shadowed.exposure(&self.rules, table, columns);
        exposure.unwrap_or_else(|error| Some(error.to_string()))
    }

    /// Adds a new topic, and returns its index.
    fn push_topic(&mut self, topic: &str) -> Result<u16, Fault> {
        let index = self.topics.len();
        Arc::make_mut(&mut self.topics).push(topic.to_owned());
        u16::try_from(index).ok().filter(|index| *index != TableRule::NO_TOPIC).ok_or_else(|| {
            Fault::new(
                FaultKind::Configuration,
                format!("topic {topic}"),
                "exceeds the limit of 65,535 topics per task",
            )
            .remedy("split the tables across several tasks")
        })
    }

    /// Adds a topic that the task used earlier, because the stream may still contain changes of
    /// dropped tables that map to it.
    ///
    /// # Errors
    /// `Configuration` if there are more than 65,535 topics.
    pub fn add_topic(&mut self, topic: &str) -> Result<(), Fault> {
        if !self.topics.iter().any(|name| name == topic) {
            self.push_topic(topic)?;
        }
        Ok(())
    }

    /// Removes the topics that are `missing` or `unneeded`, and their tables. Later topics get
    /// other indexes.
    pub fn remove_topics(&mut self, missing: BTreeSet<String>, unneeded: &BTreeSet<String>) {
        let removed = &missing | unneeded;
        self.missing_topics = missing;
        if removed.is_empty() {
            return;
        }

        // For each old index, the new index, or `None` if the topic is removed.
        let mut new_indexes = Vec::with_capacity(self.topics.len());
        let mut unused_indexes = 0..=u16::MAX;
        for topic in self.topics.iter() {
            new_indexes.push(if removed.contains(topic) { None } else { unused_indexes.next() });
        }
        Arc::make_mut(&mut self.tables).retain(|_, rule| {
            let new_index = match new_indexes.get(usize::from(rule.topic)) {
                Some(Some(index)) => *index,
                Some(None) => return false,
                None => TableRule::NO_TOPIC,
            };
            Arc::make_mut(rule).topic = new_index;
            true
        });
        Arc::make_mut(&mut self.topics).retain(|topic| !removed.contains(topic));
    }

    /// The topics that do not exist.
    #[must_use]
    pub fn missing_topics(&self) -> &BTreeSet<String> {
        &self.missing_topics
    }

    /// Returns the topic of a resolved table, or `None` if a route column decides the topic of each
    /// row.
    #[must_use]
    pub fn topic_of(&self, rule: &TableRule) -> Option<&str> {
        self.topics.get(usize::from(rule.topic)).map(String::as_str)
    }

    /// Removes tables, but not their topics.
    pub fn remove(&mut self, is_removed: impl Fn(&TableName) -> bool) {
        Arc::make_mut(&mut self.tables).retain(|name, _| !is_removed(name));
    }

    /// The topics, in the order of their indexes.
    #[must_use]
    pub fn topics(&self) -> &[String] {
        &self.topics
    }

    /// The resolved tables, sorted by name.
    pub fn names(&self) -> impl Iterator<Item = &TableName> {
        self.tables.keys()
    }

    /// The resolved tables and their settings, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&TableName, &TableRule)> {
        self.tables.iter().map(|(name, rule)| (name, &**rule))
    }

    /// Whether a rule names `table` explicitly, as opposed to matching it by pattern.
    #[must_use]
    pub fn names_explicitly(&self, table: &TableName) -> bool {
        ObjectRule::is_listed(&self.rules, table)
    }

    /// Whether the document lists `table`, and a repair could not restore the changes that it
    /// misses. The task stops rather than continuing without such a table.
    #[must_use]
    pub fn is_essential(&self, table: &TableName) -> bool {
        !self.repairable.contains(table) && self.names_explicitly(table)
    }

    /// Whether the task stops at a change of `table` that it cannot deliver, so that the slot
    /// retains the change. Skipping gains nothing if the task can have no other table.
    #[must_use]
    pub fn stops_task(&self, table: &TableName) -> bool {
        let is_only_table = matches!(&*self.rules, [rule] if rule.patterns.is_empty()
            && rule.tables == std::slice::from_ref(table));
        is_only_table || self.is_essential(table)
    }

    /// Whether both were resolved from the same revision of the task's `objects`.
    #[must_use]
    pub fn has_same_document(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.rules, &other.rules)
    }

    /// Whether the entry that selects `table` could give its topic to a later table. It cannot if
    /// it has no patterns, or if its template has every name in which its tables can differ and no
    /// rewrite merges topics.
    pub(crate) fn may_share_topic(&self, table: &TableName) -> bool {
        let Ok(Some(rule)) = ObjectRule::find(&self.rules, table) else { return true };
        let [first, others @ ..] = &rule.patterns[..] else { return false };
        let has_one_schema = matches!(first.schema, NamePattern::Exact(_))
            && others.iter().all(|other| other.schema == first.schema);
        let names_table =
            rule.topic.contains("{table}") && (has_one_schema || rule.topic.contains("{schema}"));
        !names_table || !rule.topic_rewrites.is_empty()
    }

    /// Returns the topics that several tables share unintentionally; see [`objects::collisions`].
    #[must_use]
    pub fn collisions(&self) -> Vec<(String, Vec<TableName>)> {
        let resolved = self.tables.iter().filter_map(|(name, rule)| {
            let topic = self.topics.get(usize::from(rule.topic))?.clone();
            // This has already succeeded for every resolved table.
            let rule = ObjectRule::index_of(&self.rules, name).ok()??;
            Some(ResolvedTable { name: name.clone(), rule, topic })
        });
        objects::collisions(&self.rules, &self.database, &resolved.collect::<Vec<_>>())
    }

    /// Whether another table's records have the same name in the same topic.
    #[must_use]
    pub fn has_namesake(&self, relation: &Relation) -> bool {
        self.iter().any(|(name, rule)| {
            rule.topic == relation.topic
                && *name != relation.name
                && rule.out_name() == relation.out_name
        })
    }

    /// Returns the settings of `table`, or `None` if it was not resolved.
    #[must_use]
    pub fn rule(&self, table: &TableName) -> Option<&TableRule> {
        self.tables.get(table).map(|rule| &**rule)
    }

    /// Matches a table in the stream against the rules, even if it did not exist when they were
    /// resolved.
    ///
    /// # Errors
    /// Fails if an expression cannot be evaluated, or the matching rule has an invalid condition.
    pub fn match_table(&self, table: &TableName) -> Result<TableMatch, Fault> {
        if let Some(rule) = self.tables.get(table) {
            return Ok(TableMatch::Included(Arc::clone(rule)));
        }
        if self.excluded_partitions.contains(table) {
            return Ok(TableMatch::Excluded);
        }
        let Some(rule) = ObjectRule::find(&self.rules, table)? else {
            return Ok(TableMatch::Excluded);
        };
        let topic = self.topic_names.topic_of(rule, &self.database, table)?;
        let existing = self
            .topics
            .iter()
            .position(|name| *name == topic)
            .and_then(|index| u16::try_from(index).ok());
        match existing.or_else(|| rule.routes_rows().then_some(TableRule::NO_TOPIC)) {
            Some(index) => {
                Ok(TableMatch::Included(Arc::new(TableRule::new(rule, index, self, table)?)))
            }
            None if self.missing_topics.contains(&topic) => Ok(TableMatch::MissingTopic(topic)),
            None => Ok(TableMatch::NewTopic(topic)),
        }
    }
}
