//! Detects an imported task that would repeat the records of the Debezium connector that it was
//! imported from.

use tidewire_shared::Fault;
use tidewire_shared::documents::spec::{
    Managed, MatchError, ObjectRule, Outbox, PostgresTask, TopicRewrite, fill, glob_matches,
};
use tidewire_shared::documents::topic_name::REHEARSAL_PREFIX;

use super::TargetInput;
use super::environment::MANAGED_SLOT_PREFIX;
use crate::tables::objects::ResolvedTable;

pub(super) const IMPORT_REMEDY: &str =
    "import the connector with --rehearse to run beside it, or with --take-over to replace it";

/// Whether a task writes the records and topics of a Debezium connector from a slot of its own.
pub(super) fn repeats_connector(spec: &PostgresTask, tables: &[ResolvedTable]) -> bool {
    spec.format.debezium.debezium_version.is_some()
        && spec.source.slot == Managed::Managed
        && (named_topics(spec, tables).any(is_production_topic)
            || routed_tables(tables).any(|table| !is_rehearsed(&spec.objects[table.rule], table)))
}

/// Whether the precheck of a new task needs [`TargetInput::all_topics`].
#[must_use]
pub fn needs_all_topics(spec: &PostgresTask, tables: &[ResolvedTable]) -> bool {
    routed_tables(tables).next().is_some() && repeats_connector(spec, tables)
}

/// Describes a connector that appears to write the topics of the task that was imported from it.
pub(super) fn running_connector(input: &TargetInput<'_>) -> Option<String> {
    if input.positions_in.is_some() || !repeats_connector(input.spec, input.tables) {
        return None;
    }
    let mut slots = input.source?.environment.active_slots.iter();
    let slot = slots.find(|name| !name.starts_with(MANAGED_SLOT_PREFIX))?;
    let evidence = match existing_topic(input) {
        Ok(topic) => format!("{} exists", topic?),
        Err(fault) => format!("the topics of outbox events could not be looked up ({fault})"),
    };
    Some(format!(
        "{evidence} and a client streams from slot {slot}; if that is Debezium, every row would arrive twice"
    ))
}

/// Returns an existing topic that both the task and its connector would write to.
fn existing_topic<'a>(input: &TargetInput<'a>) -> Result<Option<&'a str>, Fault> {
    let TargetInput { spec, tables, observed, all_topics, .. } = *input;
    let named = named_topics(spec, tables).find(|name| {
        is_production_topic(name) && observed.existing_topics().any(|topic| topic.name == *name)
    });
    if named.is_some() {
        return Ok(named);
    }

    let all_topics = all_topics.map_err(Fault::clone)?;
    for topic in all_topics.iter().filter(|topic| is_production_topic(topic)) {
        for table in routed_tables(tables) {
            if may_route_to(&table.topic, &spec.objects[table.rule].topic_rewrites, topic)? {
                return Ok(Some(topic));
            }
        }
    }
    Ok(None)
}

/// Returns the topics that Debezium writes too, except those that outbox rows choose.
fn named_topics<'a>(
    spec: &'a PostgresTask,
    tables: &'a [ResolvedTable],
) -> impl Iterator<Item = &'a str> {
    let options = &spec.format.debezium;
    let others = [
        options.heartbeats.as_ref().map(|heartbeats| &heartbeats.topic),
        options.transactions.as_ref().map(|transactions| &transactions.topic),
        options.messages.as_ref().map(|messages| &messages.topic),
    ];
    let of_tables = tables.iter().filter(|table| table.has_topic()).map(|table| &table.topic);
    of_tables.chain(others.into_iter().flatten()).map(String::as_str)
}

/// Returns the outbox tables whose rows choose their topic.
fn routed_tables(tables: &[ResolvedTable]) -> impl Iterator<Item = &ResolvedTable> {
    tables.iter().filter(|table| !table.has_topic())
}

fn is_production_topic(topic: &str) -> bool {
    !topic.starts_with(REHEARSAL_PREFIX)
}

/// Whether the events of an outbox table go to the topics of a rehearsal, judged by one route.
fn is_rehearsed(rule: &ObjectRule, table: &ResolvedTable) -> bool {
    TopicRewrite::apply_all(&rule.topic_rewrites, table.topic.replace(Outbox::ROUTE, "x"))
        .is_ok_and(|topic| !is_production_topic(&topic))
}

/// Whether some route may lead to `topic`. A rewrite cannot be inverted, but every such topic has
/// the form of the template or of a rewrite's result, and the later rewrites leave it unchanged.
fn may_route_to(
    template: &str,
    rewrites: &[TopicRewrite],
    topic: &str,
) -> Result<bool, MatchError> {
    for rewrite in rewrites.iter().rev() {
        if glob_matches(&fill(&rewrite.to, |_| "*"), topic) {
            return Ok(true);
        }
        if rewrite.from.matches(topic)? {
            return Ok(false);
        }
    }
    Ok(glob_matches(&template.replace(Outbox::ROUTE, "*"), topic))
}
