//! Keeps tables out of each other's topics (docs/guides/tables.md#topic-names).
//!
//! A template can give two tables the same *plain* topic by accident, and compaction then deletes
//! the rows of one for the keys of the other. A table that finds its plain topic taken gets a
//! *suffixed* one.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};
use tidewire_shared::documents::spec::{
    MatchError, NamePattern, ObjectRule, PostgresTask, TableName, TopicRewrite, fill,
};
use tidewire_shared::documents::topic_name::{self, metric_name};
use tidewire_shared::{PgPosition, TableOid};

use super::{ListedTable, ResolvedTable};
use crate::values::hash::murmur2;

/// The number of hexadecimal digits in a suffix.
const SUFFIX_DIGITS: usize = 12;

/// Returns the hash of a table's topic and name, which is called its *destination*. Under another
/// name or in another topic, consumers see a table that has no earlier records.
pub(crate) fn destination(topic: &str, table: &TableName) -> u32 {
    murmur2(format!("{topic} {table}").as_bytes())
}

/// Returns the plain topic from which `topic` may have been derived, or else `topic`.
#[must_use]
pub fn without_suffix(topic: &str) -> &str {
    match topic.rsplit_once('-') {
        Some((plain, suffix)) if is_suffix(suffix) => plain,
        _ => topic,
    }
}

fn is_suffix(text: &str) -> bool {
    text.len() == SUFFIX_DIGITS && u64::from_str_radix(text, 16).is_ok()
}

/// Whether a task whose documented topics match `patterns` may write to `topic`.
#[must_use]
pub fn may_write_to(patterns: &[String], topic: &str) -> bool {
    // A failed match does not prove that the topic is exclusive.
    patterns.iter().map(|pattern| NamePattern::parse_topic(pattern)).any(|pattern| {
        pattern.matches(topic) != Ok(false) || pattern.matches(without_suffix(topic)) != Ok(false)
    })
}

/// Returns the first 64 bits of a SHA-256 hash. Topic names and position records contain the
/// result, so the function must not change.
fn digest(text: &str) -> u64 {
    Sha256::digest(text).iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// What determines a table's topic in an entry of `objects`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Selector {
    /// The entry has one topic for all its tables.
    Literal,
    /// The digest of the names that the template uses.
    Names(u64),
    /// Rewrites, which may be meant to merge tables.
    Rewritten,
}

/// A table's claim to its plain topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TopicClaim {
    selector: Selector,
    /// The digest of the topic's [unaltered name](unaltered_topic).
    origin: u64,
}

impl TopicClaim {
    pub(super) fn new(rule: &ObjectRule, database: &str, table: &TableName, plain: &str) -> Self {
        let used_schema = rule.topic.contains("{schema}").then_some(table.schema.as_str());
        let used_table = rule.topic.contains("{table}").then_some(table.table.as_str());
        let selector = match (used_schema, used_table) {
            (None, None) => Selector::Literal,
            _ if !rule.topic_rewrites.is_empty() => Selector::Rewritten,
            _ => {
                let names = [used_schema, used_table].map(Option::unwrap_or_default);
                Selector::Names(digest(&names.join("\0")))
            }
        };
        Self { selector, origin: digest(&unaltered_topic(rule, database, table, plain)) }
    }

    /// Whether two tables with the same plain topic have it by accident.
    pub(super) fn conflicts_with(self, other: Self) -> bool {
        match (self.selector, other.selector) {
            (Selector::Rewritten, _) | (_, Selector::Rewritten) => self.origin != other.origin,
            (own, other) => own != other,
        }
    }
}

/// Returns the name that the topic would have if Kafka allowed all characters. If that name does
/// not show where the schema and the table meet, whichever of the two comes first in the template
/// is appended. For most tables, the result equals `plain`.
fn unaltered_topic(rule: &ObjectRule, database: &str, table: &TableName, plain: &str) -> String {
    let schema = rule.escaped(&table.schema);
    let table = rule.escaped(&table.table);
    let mut topic = fill(&rule.topic, |variable| match variable {
        "schema" => schema.clone(),
        "table" => table.clone(),
        _ => topic_name::sanitize(&rule.escaped(database)),
    });

    if !rule.topic_rewrites.is_empty() {
        let rewrite = |name: String| TopicRewrite::apply_all(&rule.topic_rewrites, name);
        match rewrite(topic.clone()) {
            Ok(rewritten) if topic_name::sanitize(&rewritten) == plain => topic = rewritten,
            // The expressions of `topicRewrites` expect a name whose illegal characters were
            // replaced, so they get a name in which those characters are spelled in letters. If an
            // expression fails, use the topic without rewrites, because nothing then shows that the
            // table is meant to share a topic.
            _ => return rewrite(spell_illegal_characters(&topic)).unwrap_or(topic),
        }
    }

    for (first, second, name) in [("{schema}", "{table}", schema), ("{table}", "{schema}", table)] {
        if let Some((_, rest)) = rule.topic.split_once(first)
            && let Some((separator, _)) = rest.split_once(second)
            && (separator.is_empty() || name.contains(|character| separator.contains(character)))
            && topic.contains(&format!("{name}{separator}"))
        {
            return format!("{topic}\0{name}");
        }
    }
    topic
}

/// Replaces each character that Kafka rejects with `_` and two lower-case letters for each of its
/// bytes.
fn spell_illegal_characters(name: &str) -> String {
    let mut spelled = String::new();
    for (original, replaced) in name.chars().zip(topic_name::sanitize(name).chars()) {
        spelled.push(replaced);
        if original != replaced {
            for byte in original.to_string().bytes() {
                spelled.extend([byte >> 4, byte & 15].map(|half| char::from(b'a' + half)));
            }
        }
    }
    spelled
}

/// A table that needs a topic.
struct Candidate {
    table: TableName,
    plain: String,
    claim: TopicClaim,
}

impl Candidate {
    fn new(rule: &ObjectRule, database: &str, table: &TableName, plain: String) -> Self {
        Self { table: table.clone(), claim: TopicClaim::new(rule, database, table, &plain), plain }
    }

    fn destination(&self) -> u32 {
        destination(&self.plain, &self.table)
    }

    /// Whether the plain topic differs from its unaltered name, so that a table with another name
    /// could map to the same topic.
    fn is_ambiguous(&self) -> bool {
        self.claim.origin != digest(&self.plain)
    }

    /// Returns the plain topic, shortened if necessary, with the leading digits of a hash appended.
    fn suffixed(&self) -> String {
        let hash = match self.claim.selector {
            Selector::Names(names) => names,
            Selector::Literal | Selector::Rewritten => self.claim.origin,
        };
        let kept = topic_name::MAX_LENGTH - SUFFIX_DIGITS - 1;
        format!("{:.kept$}-{:0SUFFIX_DIGITS$x}", self.plain, hash >> (64 - 4 * SUFFIX_DIGITS))
    }
}

/// Which topics of a task are taken, and by which tables. The default is that of a new task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicNames {
    /// The topics that the task has used or assigned, by [`metric_name`].
    taken: BTreeMap<String, BTreeSet<String>>,
    /// The task's topics that hold other records than the changes of tables.
    auxiliary: BTreeSet<String>,
    /// The origin of each taken topic, unless it is the digest of the topic's own name.
    origins: BTreeMap<String, u64>,
    /// The claims of the tables that have been assigned each plain topic.
    claims: BTreeMap<String, BTreeSet<TopicClaim>>,
    /// The tables in the stored position that have not been assigned yet, by [`destination`].
    delivered: BTreeMap<u32, BTreeSet<TableOid>>,
    /// The destinations of tables that have left the task.
    departed: BTreeSet<u32>,
    /// Whether [`Self::assign`] gives no table a new suffix.
    keeps_topics: bool,
}

impl TopicNames {
    /// Continues from a task's stored position and its pinned topics.
    #[must_use]
    pub fn resume<'a>(
        task: &PostgresTask,
        position: Option<&PgPosition>,
        pinned: impl IntoIterator<Item = &'a String>,
    ) -> Self {
        let mut names = Self::reported(pinned);
        names.auxiliary = task.auxiliary_topics().map(str::to_owned).collect();
        task.auxiliary_topics().for_each(|topic| names.mark_taken(topic));
        // Add no suffixes after Debezium or release 0.1.0, because neither has left a list of the
        // tables that it delivered.
        names.keeps_topics = match position {
            Some(position) => position.tables.is_none(),
            None => task.format.debezium.debezium_version.is_some(),
        };
        let Some(tables) = position.and_then(|position| position.tables.as_ref()) else {
            return names;
        };

        let origins = tables.topic_origins.iter().filter(|(topic, _)| names.is_taken(topic));
        names.origins = origins.map(|(topic, origin)| (topic.clone(), *origin)).collect();
        names.departed = tables.departed.iter().copied().collect();
        let entries = tables.catalog.iter();
        let streamed =
            entries.filter_map(|(oid, entry)| Some((oid, &entry.layout.as_ref()?.destination)));
        for (oid, destination) in tables.known.iter().chain(streamed) {
            names.delivered.entry(*destination).or_default().insert(*oid);
        }
        names
    }

    /// Lets `tables` keep the topics that `earlier` has given them, although no position has these
    /// tables yet.
    pub(crate) fn keep<'a>(
        &mut self,
        earlier: &Self,
        tables: impl IntoIterator<Item = (TableOid, &'a TableName, &'a str)>,
    ) {
        let origins = earlier.origins.iter().filter(|(topic, _)| self.is_taken(topic));
        let origins: Vec<_> = origins.map(|(topic, origin)| (topic.clone(), *origin)).collect();
        self.origins.extend(origins);
        for (oid, name, topic) in tables {
            self.delivered.entry(destination(topic, name)).or_default().insert(oid);
        }
    }

    /// Creates a state that reproduces the topic assignments of a running task, which has reported
    /// `topics` for its tables.
    #[must_use]
    pub fn reported<'a>(topics: impl IntoIterator<Item = &'a String>) -> Self {
        let mut names = Self { keeps_topics: true, ..Self::default() };
        topics.into_iter().for_each(|topic| names.mark_taken(topic));
        names
    }

    /// Returns the origins of the topics, which the position stores as `topic_origins`.
    #[must_use]
    pub fn origins(&self) -> &BTreeMap<String, u64> {
        &self.origins
    }

    /// Gives a suffixed topic to each of `tables` that cannot have its plain topic.
    pub fn assign(
        &mut self,
        rules: &[ObjectRule],
        database: &str,
        listed: &[ListedTable],
        tables: &mut [ResolvedTable],
    ) {
        // Tables that were delivered keep their topics. `"a.b".c` and `a."b.c"` have the same
        // destination, so the OID decides which of them that is.
        let oids: BTreeMap<_, _> = listed.iter().map(|table| (&table.name, table.oid)).collect();
        let mut kept = BTreeSet::new();
        let mut joining = Vec::new();
        for table in tables.iter_mut().filter(|table| table.has_topic()) {
            let candidate =
                Candidate::new(&rules[table.rule], database, &table.name, table.topic.clone());
            let delivered = self.delivered.get(&candidate.destination());
            if delivered.zip(oids.get(&table.name)).is_some_and(|(all, own)| all.contains(own)) {
                kept.insert(candidate.destination());
                self.note_assignment(&candidate, &candidate.plain);
            } else {
                joining.push((candidate, table));
            }
        }
        self.delivered.retain(|destination, _| !kept.contains(destination));

        // If ambiguous names join together, none gets the plain topic. A task that replaces another
        // would otherwise have to guess whose rows it holds.
        let mut rivals = BTreeMap::<String, BTreeSet<u64>>::new();
        for (candidate, _) in &joining {
            rivals.entry(candidate.plain.clone()).or_default().insert(candidate.claim.origin);
        }
        // Earlier candidates get the plain topic. `false` sorts first, so the order is:
        // destinations that were delivered, then topics from templates, then unambiguous names.
        joining.sort_by_cached_key(|(candidate, _)| {
            let is_new = !self.delivered.contains_key(&candidate.destination());
            (is_new, candidate.claim.selector == Selector::Literal, candidate.is_ambiguous())
        });
        for (candidate, table) in joining {
            let is_tied = candidate.is_ambiguous()
                && rivals[&candidate.plain].len() > 1
                && !self.is_taken(&candidate.plain);
            let must_yield = !self.keeps_topics && (is_tied || self.is_contested(&candidate));
            table.topic = self.choose(&candidate, must_yield);
            self.note_assignment(&candidate, &table.topic);
        }
    }

    /// Returns the topic that a table would get if it joined now.
    pub(crate) fn topic_of(
        &self,
        rule: &ObjectRule,
        database: &str,
        table: &TableName,
    ) -> Result<String, MatchError> {
        let plain = rule.topic_of(database, table)?;
        if rule.routes_rows() {
            return Ok(plain);
        }

        let candidate = Candidate::new(rule, database, table, plain);
        Ok(self.choose(&candidate, self.is_contested(&candidate)))
    }

    /// Returns the candidate's plain topic if it has a right to it: the document names that topic
    /// literally, the task has delivered the table there, or an equal claim has been granted.
    /// Otherwise returns the suffixed topic if the candidate `must_yield`, or if the task already
    /// uses that suffixed topic.
    fn choose(&self, candidate: &Candidate, must_yield: bool) -> String {
        let Candidate { plain, claim, .. } = candidate;
        let has_right_to_plain = claim.selector == Selector::Literal
            || self.delivered.contains_key(&candidate.destination())
            || self.claims.get(plain).is_some_and(|claims| claims.contains(claim));
        let suffixed = candidate.suffixed();
        if !has_right_to_plain && (must_yield || self.is_taken(&suffixed)) {
            suffixed
        } else {
            plain.clone()
        }
    }

    /// Whether the candidate's plain topic is reserved for other records, or has the same metric
    /// name as such a topic, so that both cannot exist.
    fn is_contested(&self, candidate: &Candidate) -> bool {
        let Candidate { table, plain, claim } = candidate;
        let had_this_table = |topic: &String| {
            let destination = destination(topic, table);
            self.departed.contains(&destination) || self.delivered.contains_key(&destination)
        };
        let Some(similar) = self.taken.get(&metric_name(plain)) else { return false };
        if !similar.contains(plain) {
            return !similar.iter().any(had_this_table);
        }

        let has_other_origin = match self.origins.get(plain) {
            Some(origin) => *origin != claim.origin,
            // Earlier releases stored no origins.
            None => candidate.is_ambiguous() && !had_this_table(plain),
        };
        let has_rival = self.claims.get(plain).into_iter().flatten().any(|other| {
            claim.conflicts_with(*other)
                && !(other.selector == Selector::Literal && had_this_table(plain))
        });
        has_other_origin || has_rival || self.auxiliary.contains(plain)
    }

    /// Records that the candidate has got `topic`. Its claim and origin are kept only for a plain
    /// topic, with which later candidates are compared.
    fn note_assignment(&mut self, candidate: &Candidate, topic: &str) {
        self.mark_taken(topic);
        if topic != candidate.plain {
            return;
        }

        self.claims.entry(topic.to_owned()).or_default().insert(candidate.claim);
        if candidate.is_ambiguous() {
            self.origins.entry(topic.to_owned()).or_insert(candidate.claim.origin);
        }
    }

    fn mark_taken(&mut self, topic: &str) {
        self.taken.entry(metric_name(topic)).or_default().insert(topic.to_owned());
    }

    fn is_taken(&self, topic: &str) -> bool {
        self.taken.get(&metric_name(topic)).is_some_and(|similar| similar.contains(topic))
    }
}

#[cfg(test)]
mod tests;
