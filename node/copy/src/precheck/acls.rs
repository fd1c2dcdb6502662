//! Checks that source topic ACLs can be copied to the target topics.

use tidewire_shared::{Remedy, counted};

use super::permissions::AclCommand;
use super::{CopyContext, PrecheckFinding, listed};
use crate::facts::AclFacts;
use crate::missing_acls;

/// Checks that both clusters list their ACLs and that a target topic's first ACL will not lock the
/// task out.
pub(super) fn check(context: &CopyContext<'_>, facts: &AclFacts) -> PrecheckFinding {
    const CONSEQUENCE: &str = "no ACLs will be copied to the target";

    let (at_source, at_target) = match (&facts.source, &facts.target) {
        (Ok(source), Ok(target)) => (source, target),
        (Err(fault), _) | (_, Err(fault)) => {
            let found = format!("{}: {}", fault.object, fault.message);
            return PrecheckFinding::warn(found, CONSEQUENCE, &fault.remedy)
                .fixed_by("syncAcls", false);
        }
    };
    if at_source.is_empty() {
        return PrecheckFinding::warn(
            "the source returned no ACLs: none exist, or the principal may not describe them",
            CONSEQUENCE,
            Remedy::from("remove syncAcls")
                .or(AclCommand::for_source(context.task).allow_describing_cluster()),
        )
        .fixed_by("syncAcls", false);
    }

    let task_principal = context.task.target.security.principal();
    let plan = missing_acls(&context.copies, at_source, at_target, task_principal.as_deref());
    if !plan.skipped.is_empty() {
        return PrecheckFinding::warn(
            format!("no ACLs exist yet for {}", listed(&plan.skipped, ", ")),
            "adding a topic's first ACL could lock the task out \
             (allow.everyone.if.no.acl.found), so none are copied until the task's principal has \
             one",
            AclCommand::for_target(context.task).allow_on_topics(&["Write"], &plan.skipped),
        );
    }

    PrecheckFinding::pass(match plan.rules.len() {
        0 => "target topic ACLs match the source".to_owned(),
        missing => format!("{} will be created on the target", counted(missing, "ACL")),
    })
}
