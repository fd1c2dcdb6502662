//! Checks that consumer group offsets can be synchronized to the target.

use tidewire_shared::documents::spec::NamePattern;
use tidewire_shared::{Remedy, counted};

use super::permissions::AclCommand;
use super::{CopyContext, PrecheckFinding, listed};
use crate::facts::GroupSyncFacts;

/// Checks that the groups exist and can be described on both clusters. Only warns, because copying
/// records does not depend on it.
pub(super) fn check(context: &CopyContext<'_>, facts: &GroupSyncFacts) -> PrecheckFinding {
    const CONSEQUENCE: &str =
        "consumers that move to the target would not resume from their committed offsets";
    let known = match &facts.listed {
        Ok(known) => known,
        Err(fault) => return PrecheckFinding::warn(&fault.object, &fault.message, &fault.remedy),
    };

    let sync = &context.task.sync_groups;
    let absent: Vec<&NamePattern> = sync
        .groups
        .iter()
        .filter(|pattern| !known.iter().any(|group| pattern.matches(group) == Ok(true)))
        .collect();
    if !absent.is_empty() {
        let names: Vec<String> = absent.iter().map(ToString::to_string).collect();
        let exact = absent.iter().filter(|pattern| matches!(pattern, NamePattern::Exact(_)));
        let exact: Vec<String> = exact.map(ToString::to_string).collect();
        let grant = AclCommand::for_source(context.task).allow_on_groups(&["Describe"], &exact);
        let remedy = Remedy::from("correct syncGroups.match").or(grant);
        let found = format!("no visible consumer group matches {}", listed(&names, ", "));
        return PrecheckFinding::warn(found, CONSEQUENCE, remedy);
    }

    let hidden = match &facts.hidden {
        Ok(hidden) => hidden,
        Err(fault) => {
            return PrecheckFinding::unknown(
                fault,
                "whether the target accepts the groups' offsets",
            );
        }
    };
    if !hidden.is_empty() {
        return PrecheckFinding::warn(
            format!("cannot read the committed offsets of {} on the target", listed(hidden, ", ")),
            CONSEQUENCE,
            AclCommand::for_target(context.task).allow_on_groups(&["Describe", "Read"], hidden),
        );
    }

    let selected = known.iter().filter(|group| sync.selects(group)).count();
    PrecheckFinding::pass(format!("{} can be synchronized", counted(selected, "consumer group")))
}
