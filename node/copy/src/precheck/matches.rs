//! Checks which source topics the rules select and validates their target names.

use std::collections::BTreeMap;

use tidewire_delivery::precheck::topics::topics_command;
use tidewire_shared::documents::spec::{MatchError, NamePattern, is_internal, try_any};
use tidewire_shared::documents::topic_name;
use tidewire_shared::{FaultKind, Remedy, counted};

use super::{CopyContext, PrecheckFinding, listed};
use crate::CopiedTopic;

/// Checks that the rules select topics and that each has a distinct, valid target name.
pub(super) fn topics_match(context: &CopyContext<'_>) -> PrecheckFinding {
    if let Err(fault) = &context.facts.listed {
        return PrecheckFinding::from_fault(fault);
    }
    let (absent_names, unused_patterns) = match unmatched(context) {
        Ok(unmatched) => unmatched,
        Err(error) => return PrecheckFinding::from_fault(&error.into()),
    };
    let copies = &context.copies;
    if copies.is_empty() {
        return no_topics_selected(context, &[absent_names, unused_patterns].concat());
    }
    if let Some(finding) =
        illegal(copies).or_else(|| name_collisions(copies)).or_else(|| changed_targets(context))
    {
        return finding;
    }

    if !absent_names.is_empty() {
        return PrecheckFinding::fail(
            format!("{} at the source", count_of(&absent_names, "does not exist", "do not exist")),
            "a missing topic is skipped until it is created, then copied from the beginning",
            "correct topics.match, or create the topic",
        )
        .overridable();
    }
    if !unused_patterns.is_empty() {
        return PrecheckFinding::warn(
            format!("no topic matches {}", listed(&unused_patterns, ", ")),
            "topics that appear later are copied from their beginning",
            format!(
                "correct topics.match if an existing topic should match{}",
                regex_hint(&unused_patterns)
            ),
        );
    }
    if let Err(fault) = context.previous_targets {
        // A warning is enough, because the task stops instead of writing to another target topic.
        return PrecheckFinding::unknown(fault, "whether a copied topic gets a new target name");
    }
    let partitions: u32 = copies.iter().map(|copied| copied.source.partitions).sum();
    PrecheckFinding::pass(format!(
        "{}, {}",
        counted(copies.len(), "topic"),
        counted(partitions as usize, "partition")
    ))
}

/// Returns the failure for rules that select no topics.
fn no_topics_selected(context: &CopyContext<'_>, requested: &[String]) -> PrecheckFinding {
    let visible = context.facts.listed.as_ref().map_or(0, Vec::len);

    let separator = if requested.is_empty() { "" } else { " by " };
    let visible = counted(visible, "topic");
    let source = &context.task.source;
    let list = match &source.connection {
        Some(connection) => format!("tidewire connection discover {connection}"),
        None => topics_command(&source.brokers, "--list"),
    };
    let finding = PrecheckFinding::fail(
        format!("{visible} visible, none selected{separator}{}", listed(requested, ", ")),
        "there is nothing to copy",
        Remedy::run("list the topics", list)
            .then(format!("correct topics.match and topics.exclude{}", regex_hint(requested))),
    );
    // A task with `syncGroups` may override this finding. It can return consumer groups to their
    // original cluster without copying any topic.
    if context.task.sync_groups.is_off() { finding } else { finding.overridable() }
}

/// Returns a hint if a pattern resembles a regular expression.
fn regex_hint(patterns: &[String]) -> &'static str {
    let has_regex =
        patterns.iter().any(|pattern| pattern.contains(".*") && !pattern.starts_with('/'));
    if has_regex {
        " (patterns are globs: write *, not .*, or put a regular expression between slashes)"
    } else {
        ""
    }
}

fn count_of(names: &[String], one: &str, many: &str) -> String {
    format!("{} {}", listed(names, ", "), if names.len() == 1 { one } else { many })
}

/// Reports invalid or reserved target names.
fn illegal(copies: &[CopiedTopic]) -> Option<PrecheckFinding> {
    let problems: Vec<String> = copies
        .iter()
        .filter_map(|copied| {
            let why = topic_name::check_target(&copied.target).err()?;
            Some(format!("{} to {} ({why})", copied.source.name, copied.target))
        })
        .collect();
    (!problems.is_empty()).then(|| {
        PrecheckFinding::fail(
            format!("would copy {}", listed(&problems, ", ")),
            "the target topic name is invalid or reserved",
            "change topics.rename, for example rename: \"dr.{topic}\"",
        )
    })
}

/// Reports source topics whose target names are equal or differ only in `.` and `_`.
fn name_collisions(copies: &[CopiedTopic]) -> Option<PrecheckFinding> {
    let mut by_name: BTreeMap<String, Vec<&CopiedTopic>> = BTreeMap::new();
    for copied in copies {
        by_name.entry(copied.target.replace('.', "_")).or_default().push(copied);
    }
    let collisions: Vec<String> = by_name
        .values()
        .filter(|together| together.len() > 1)
        .map(|together| {
            let topics: Vec<&str> =
                together.iter().map(|copied| copied.source.name.as_str()).collect();
            let mut copies: Vec<&str> =
                together.iter().map(|copied| copied.target.as_str()).collect();
            copies.dedup();
            format!("{} to {}", topics.join(" and "), copies.join(" and "))
        })
        .collect();
    (!collisions.is_empty()).then(|| {
        PrecheckFinding::fail(
            format!("would copy {}", listed(&collisions, "; ")),
            "the target names collide, so records from different topics would mix (Kafka treats \
             `.` and `_` as colliding)",
            "give each target topic a unique name, for example rename: \"{topic}\"",
        )
    })
}

/// Reports previously copied topics whose target name has changed.
fn changed_targets(context: &CopyContext<'_>) -> Option<PrecheckFinding> {
    let previous_targets = context.previous_targets.ok()??;
    let mut changes = Vec::new();
    let mut from_begin = Vec::new();
    for copied in &context.copies {
        let source = &copied.source.name;
        if let Some(Some(before)) = previous_targets.get(source)
            && *before != copied.target
        {
            changes.push(format!("{source} to {before} so far, now to {}", copied.target));
            from_begin.push(format!("{source}=earliest"));
        }
    }
    (!changes.is_empty()).then(|| {
        let commands = [
            format!("tidewire task rewind <task> --to {} --yes", from_begin.join(",")),
            "tidewire task resume <task>".to_owned(),
        ];
        PrecheckFinding::fail(
            format!("copied {}", listed(&changes, "; ")),
            "the new target topics would be missing the records already copied, so the task \
             would stop",
            Remedy::from("restore the previous target names")
                .or(Remedy::run("override this check", "tidewire task apply -f FILE --override topics_match"))
                .then("after an override, wait until the task has stopped, and copy from the beginning")
                .commands(commands),
        )
        .overridable()
    })
}

/// Whether the source topic does not exist or its name is invalid.
fn is_absent(context: &CopyContext<'_>, name: &str) -> bool {
    match context.facts.source.topics.get(name) {
        Some(Ok(topic)) => topic.is_none(),
        Some(Err(fault)) => fault.kind == FaultKind::SourceState,
        None => false,
    }
}

/// Returns the exact names that do not exist and the patterns that match no topic.
fn unmatched(context: &CopyContext<'_>) -> Result<(Vec<String>, Vec<String>), MatchError> {
    let listed = context.facts.listed.as_deref().unwrap_or_default();
    let mut absent_names = Vec::new();
    let mut unused_patterns = Vec::new();
    for pattern in context.task.topics.iter().flat_map(|rule| &rule.topics) {
        match pattern {
            // `source_rights` reports topics that the principal may not describe.
            NamePattern::Exact(name) if is_absent(context, name) => absent_names.push(name.clone()),
            NamePattern::Exact(_) => {}
            NamePattern::Glob(_) | NamePattern::Regex(_)
                if try_any(listed, |topic| {
                    Ok(!is_internal(&topic.name) && pattern.matches(&topic.name)?)
                })? => {}
            NamePattern::Glob(_) | NamePattern::Regex(_) => {
                unused_patterns.push(pattern.to_string())
            }
        }
    }
    Ok((absent_names, unused_patterns))
}
