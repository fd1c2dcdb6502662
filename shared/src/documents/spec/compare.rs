//! Compares what two documents deliver, without knowing the tables or topics of their source.
//!
//! One rule *covers* another if it selects at least the same tables or topics, and delivers the
//! same values from them.

use super::{ObjectRule, PostgresTask, TableName, TaskSpec, TopicRule};
use crate::ConnectionName;

impl TaskSpec {
    /// Whether this spec may deliver a value that `other` leaves out or masks. It is `false` only
    /// if `other` certainly treats all of these tables or topics in the same way.
    #[must_use]
    pub fn may_reveal_more_than(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::PostgresToKafka(own), Self::PostgresToKafka(other)) => !is_covered(own, other),
            (Self::KafkaToKafka(own), Self::KafkaToKafka(other)) => !own
                .topics
                .iter()
                .all(|rule| other.topics.iter().any(|other_rule| covers_topics(other_rule, rule))),
            _ => true,
        }
    }

    /// Whether both specs appear to deliver the same table or topic to the same place, as a
    /// document does before and after its name is edited.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        let sources = [self, other].map(Self::source_connection);
        let targets = [self, other].map(|task| task.target().connection.as_ref());
        if !may_be_same(targets, &self.target().brokers, &other.target().brokers) {
            return false;
        }
        match (self, other) {
            (Self::PostgresToKafka(own), Self::PostgresToKafka(other)) => {
                let databases = [&own.source.database, &other.source.database];
                may_be_same(sources, &own.source.hosts, &other.source.hosts)
                    && (databases[0] == databases[1]
                        || databases.iter().any(|database| database.is_empty()))
                    && any_pair(&own.objects, &other.objects, shares_table)
            }
            (Self::KafkaToKafka(own), Self::KafkaToKafka(other)) => {
                may_be_same(sources, &own.source.brokers, &other.source.brokers)
                    && any_pair(&own.topics, &other.topics, shares_topic)
            }
            _ => false,
        }
    }
}

/// Whether `wider` certainly delivers every value that `task` delivers.
fn is_covered(task: &PostgresTask, wider: &PostgresTask) -> bool {
    let mut named_tables = task.objects.iter().chain(&wider.objects).flat_map(|rule| &rule.tables);
    // Each of the two flags delivers more when it is set, so `wider` must have it if `task` does.
    task.format.debezium.messages == wider.format.debezium.messages
        && (!task.format.debezium.unknown_types || wider.format.debezium.unknown_types)
        && task.source.publication == wider.source.publication
        && (!task.source.hypertables || wider.source.hypertables)
        && named_tables.all(|table| covers_table(&wider.objects, &task.objects, table))
        && covers_patterns(&wider.objects, &task.objects)
}

/// Whether `wider` delivers `table` with the same output as `rules`. It is `false` if an expression
/// cannot be evaluated.
fn covers_table(wider: &[ObjectRule], rules: &[ObjectRule], table: &TableName) -> bool {
    match (ObjectRule::find(rules, table), ObjectRule::find(wider, table)) {
        (Ok(Some(rule)), Ok(Some(other))) => has_same_output(rule, other),
        // Only `wider` selects this table, but a pattern in `rules` may select its partitions.
        (Ok(None), Ok(Some(other))) => {
            with_patterns(rules).all(|rule| has_same_output(rule, other))
        }
        _ => false,
    }
}

/// Whether `wider` delivers every table that the patterns of `rules` select, with the same output.
/// The first matching pattern decides, so only the last rule with patterns can safely grow.
fn covers_patterns(wider: &[ObjectRule], rules: &[ObjectRule]) -> bool {
    let mut others = with_patterns(wider);
    let mut rules = with_patterns(rules).peekable();
    while let Some(rule) = rules.next() {
        let Some(other) = others.next() else { return false };
        let is_last = rules.peek().is_none();
        let is_kept = selects_all_of(other, rule) && (is_last || selects_all_of(rule, other));
        if !is_kept || !has_same_output(rule, other) {
            return false;
        }
    }
    true
}

fn with_patterns(rules: &[ObjectRule]) -> impl Iterator<Item = &ObjectRule> {
    rules.iter().filter(|rule| !rule.patterns.is_empty())
}

fn selects_all_of(wider: &ObjectRule, rule: &ObjectRule) -> bool {
    is_subset(&rule.patterns, &wider.patterns) && is_subset(&wider.exclude, &rule.exclude)
}

/// Whether two rules deliver the same rows and values of a table, under whatever names and topics.
fn has_same_output(rule: &ObjectRule, other: &ObjectRule) -> bool {
    // Destructure every field, so that a new field does not compile until it is compared or ignored
    // here.
    let ObjectRule {
        columns,
        filter,
        operations,
        masks,
        outbox,
        tables: _,
        patterns: _,
        exclude: _,
        topic: _,
        escape_names: _,
        topic_rewrites: _,
        rename: _,
        partition_by: _,
    } = rule;
    (columns, filter, operations, masks, outbox)
        == (&other.columns, &other.filter, &other.operations, &other.masks, &other.outbox)
}

/// Whether `wider` selects every topic that `rule` selects. A rule without patterns selects all
/// topics but the internal ones, which must be named.
fn covers_topics(wider: &TopicRule, rule: &TopicRule) -> bool {
    wider.topics.is_empty() == rule.topics.is_empty()
        && is_subset(&rule.topics, &wider.topics)
        && is_subset(&wider.exclude, &rule.exclude)
}

fn is_subset<T: PartialEq>(part: &[T], whole: &[T]) -> bool {
    part.iter().all(|element| whole.contains(element))
}

/// Whether two endpoints may be the same server. The addresses behind a connection are unknown
/// here, so a connection may be the same as any inline address.
fn may_be_same(
    connections: [Option<&ConnectionName>; 2],
    own: &[String],
    other: &[String],
) -> bool {
    match connections {
        [Some(own), Some(other)] => own == other,
        [None, None] => own.iter().any(|address| other.contains(address)),
        _ => true,
    }
}

/// Tries `test` on each pair of items, in both orders.
fn any_pair<T>(left: &[T], right: &[T], test: fn(&T, &T) -> bool) -> bool {
    left.iter().any(|a| right.iter().any(|b| test(a, b) || test(b, a)))
}

/// Whether both rules have the same topic template, and `other` selects a table that `rule` names
/// or has one of its patterns.
fn shares_table(rule: &ObjectRule, other: &ObjectRule) -> bool {
    (&rule.topic, &rule.topic_rewrites) == (&other.topic, &other.topic_rewrites)
        && (rule.tables.iter().any(|table| may_select(other, table))
            || rule.patterns.iter().any(|pattern| other.patterns.contains(pattern)))
}

/// Whether `rule` selects `table`, or matching fails.
fn may_select(rule: &ObjectRule, table: &TableName) -> bool {
    ObjectRule::index_of(std::slice::from_ref(rule), table) != Ok(None)
}

/// Whether both rules rename topics alike, and `other` selects a sample name for one of the
/// patterns of `rule`.
fn shares_topic(rule: &TopicRule, other: &TopicRule) -> bool {
    rule.rename == other.rename && rule.examples().iter().any(|topic| other.may_select(topic))
}
