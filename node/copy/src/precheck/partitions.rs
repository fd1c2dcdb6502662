//! Checks that target topics exist or can be created, and compares partition counts.

use tidewire_shared::{Fault, FaultKind, counted};

use super::{CopyContext, PrecheckFinding, count, data, lines, listed, topics};

/// Topics that the principal is not authorized to create or add partitions to.
pub(super) struct DeniedTopics {
    pub(super) create: Vec<String>,
    pub(super) add_partitions: Vec<String>,
}

pub(super) fn denied_topics(context: &CopyContext<'_>) -> DeniedTopics {
    let facts = context.facts;
    DeniedTopics {
        create: denied_names(&facts.creatable),
        add_partitions: denied_names(&facts.expandable),
    }
}

fn denied_names(results: &[(String, Result<(), Fault>)]) -> Vec<String> {
    let denied = results.iter().filter(|(_, result)| result.as_ref().is_err_and(is_denied));
    denied.map(|(name, _)| name.clone()).collect()
}

fn is_denied(fault: &Fault) -> bool {
    fault.kind == FaultKind::TargetDenied
}

/// Returns all errors except authorization errors, which `topic_rights` reports.
fn errors(results: &[(String, Result<(), Fault>)]) -> Vec<(&String, &Fault)> {
    let failed = results.iter().filter_map(|(name, result)| Some((name, result.as_ref().err()?)));
    failed.filter(|(_, fault)| !is_denied(fault)).collect()
}

/// Lists the failed topics with the remedy of the first error.
fn failed(errors: &[(&String, &Fault)], message: &str) -> Option<PrecheckFinding> {
    let (_, first) = errors.first()?;
    let found: Vec<String> =
        errors.iter().map(|(name, fault)| format!("{name}: {}", fault.message)).collect();
    Some(PrecheckFinding::fail(lines(&found), message, &first.remedy))
}

/// Checks that every target topic exists or can be created.
pub(super) fn exist(context: &CopyContext<'_>) -> PrecheckFinding {
    let lookups = context.copies.iter().filter_map(|copied| {
        let topic = context.facts.target.topics.get(&copied.target)?;
        Some((&copied.target, topic.as_ref().err().filter(|fault| !is_denied(fault))?))
    });
    let mut failures: Vec<_> = lookups.collect();
    failures.extend(errors(&context.facts.creatable));
    if let Some(finding) = failed(&failures, "these target topics cannot be found or created") {
        return finding;
    }

    let missing = context.missing().count();
    let existing = count(context.pairs().count(), "target topic exists", "target topics exist");
    if missing == 0 {
        return PrecheckFinding::pass(existing);
    }

    let to_create: Vec<String> =
        context.missing().map(|(copied, _)| copied.target.clone()).collect();
    let found = format!("{existing}, {missing} will be created: {}", listed(&to_create, ", "));
    let brokers = context.target_brokers();
    let fewer =
        context.missing().filter(|(copied, _)| copied.source.replicas as usize > brokers).count();
    if brokers > 0 && fewer > 0 {
        return PrecheckFinding::warn(
            found,
            format!(
                "{} with fewer replicas than at the source: the target has {}",
                count(fewer, "topic will be created", "topics will be created"),
                counted(brokers, "broker")
            ),
            "add brokers to the target, or create the target topics manually",
        );
    }
    match &context.facts.mutation_quota {
        Some(quota) => {
            let message = format!("the target brokers {}", quota.message);
            PrecheckFinding::warn(found, message, &quota.remedy)
        }
        None => PrecheckFinding::pass(found),
    }
}

/// Checks that every target topic is writable and has as many partitions as its source.
pub(super) fn partition_counts(context: &CopyContext<'_>) -> PrecheckFinding {
    let problems: Vec<String> = context
        .pairs()
        .filter_map(|(_, _, copy)| {
            let needed = copy.number("min.insync.replicas").unwrap_or(1);
            let needed = u32::try_from(needed).unwrap_or(1);
            topics::blocked_reason(&copy.health, needed, copy.replicas)
        })
        .collect();
    if !problems.is_empty() {
        return topics::unwritable(&problems, &context.task.target.brokers);
    }

    let failures = errors(&context.facts.expandable);
    if let Some(finding) = failed(&failures, "these target topics have too few partitions") {
        return finding;
    }

    let mut too_few = Vec::new();
    let mut too_many = Vec::new();
    for (copied, _, copy) in context.pairs() {
        let has = copy.partitions();
        let wanted = copied.source.partitions;
        let partitions = counted(has as usize, "partition");
        let source = &copied.source.name;
        let found = format!("{} has {partitions}, {source} has {wanted}", copied.target);
        match has.cmp(&wanted) {
            std::cmp::Ordering::Less => too_few.push((copied.target.clone(), found)),
            std::cmp::Ordering::Greater => too_many.push(found),
            std::cmp::Ordering::Equal => {}
        }
    }

    if !too_many.is_empty() {
        return PrecheckFinding::warn(
            lines(&too_many),
            "records keep their partition number, so the task leaves the extra partitions empty, \
             and consumers that locate a key by its hash may read the wrong partition",
            "rename the target topics, or delete them if they are unused",
        );
    }

    let filled = data::non_empty(context);
    let expands_filled_topic =
        too_few.iter().any(|(name, _)| filled.iter().any(|topic| topic.topic == *name));
    let found: Vec<String> = too_few.iter().map(|(_, found)| found.clone()).collect();
    if expands_filled_topic {
        return PrecheckFinding::warn(
            lines(&found),
            "partitions will be added to match the source, so the keys of existing records may \
             hash to different partitions",
            "if this is not acceptable, rename the target topics to start with empty ones",
        );
    }
    if !too_few.is_empty() {
        return PrecheckFinding::pass(format!(
            "{}: partitions will be added",
            listed(&found, "; ")
        ));
    }

    let partitions: u32 = context.copies.iter().map(|copied| copied.source.partitions).sum();
    PrecheckFinding::pass(counted(partitions as usize, "partition"))
}
