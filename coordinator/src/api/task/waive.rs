//! Precheck waivers: ignored warnings and overridden failures.

use tidewire_coordinator_core::{CommandKind, RaftCommand, RequestId};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::documents::spelling;
use tidewire_shared::status::precheck::{Waiver, WaiverKind, Waivers, item_rule, item_rules};
use tidewire_shared::{Remedy, TaskId};
use tonic::Status;

use crate::api::context::propose;
use crate::leader::LeaderHandle;
use crate::{clock, error};

/// The validated waivers of a request. Every item exists, and every override is permitted.
#[derive(Debug, Default)]
pub(super) struct RequestedWaivers {
    ignore: Vec<String>,
    overrides: Vec<String>,
}

impl RequestedWaivers {
    /// Validates the waivers of a request.
    ///
    /// # Errors
    /// `invalid` for an unknown item, suggesting the most similar name; `refused` for a failure
    /// that cannot be overridden.
    pub(super) fn parse(waive: Option<pb::Waive>) -> Result<Self, Status> {
        let pb::Waive { mut ignore, r#override: mut overrides } = waive.unwrap_or_default();
        ignore.iter().chain(&overrides).try_for_each(|item| require_known(item))?;
        overrides.iter().try_for_each(|item| require_overridable(item))?;
        // Deduplicate, because the items are stored in the Raft log, audit log and task history.
        for items in [&mut ignore, &mut overrides] {
            items.sort();
            items.dedup();
        }
        Ok(Self { ignore, overrides })
    }

    fn is_empty(&self) -> bool {
        self.ignore.is_empty() && self.overrides.is_empty()
    }

    fn command(self, task: TaskId) -> CommandKind {
        CommandKind::Waive { task, ignore: self.ignore, overrides: self.overrides }
    }

    /// Merges these waivers with existing ones for display in a report, without storing them.
    pub(super) fn merged_with(&self, mut waivers: Waivers, by: &str) -> Waivers {
        let at_ms = clock::wall_now().as_millis();
        let mut add = |item: &String, kind| {
            waivers.add(item, Waiver { kind, by: by.to_owned(), at_ms });
        };
        self.ignore.iter().for_each(|item| add(item, WaiverKind::Ignored));
        self.overrides.iter().for_each(|item| add(item, WaiverKind::Overridden));
        waivers
    }

    /// Stores the waivers with a task, as part of request `request_id`.
    ///
    /// # Errors
    /// Fails if the cluster rejects the waivers or does not respond.
    pub(super) async fn store(
        self,
        leader: &LeaderHandle,
        request_id: &RequestId,
        task: &TaskId,
        object: &str,
    ) -> Result<(), Status> {
        if self.is_empty() {
            return Ok(());
        }
        let derived_id = format!("{request_id}/waive").parse().map_err(|_| {
            error::invalid("request_id", "is too long", "use at most 58 characters")
        })?;
        propose(leader, derived_id, self.command(task.clone()), object).await.map(drop)
    }

    /// Stores the waivers of a precheck request, which has no request ID.
    ///
    /// # Errors
    /// Same as [`Self::store`].
    pub(super) async fn store_for_precheck(
        self,
        leader: &LeaderHandle,
        task: &TaskId,
        object: &str,
    ) -> Result<(), Status> {
        if self.is_empty() {
            return Ok(());
        }
        let kind = self.command(task.clone());
        let command = RaftCommand::internal(clock::wall_now(), kind).requested_by(leader.caller());
        match leader.handle().propose(command).await {
            Ok(_) => Ok(()),
            Err(error) => Err(error::propose_failed(leader.handle(), object, error).await),
        }
    }
}

fn require_known(item: &str) -> Result<(), Status> {
    if item_rule(item).is_some() {
        return Ok(());
    }
    let nearest = spelling::nearest(item, item_rules().iter().map(|rule| rule.name));
    let hint = nearest.map(|name| format!("did you mean {name}? If not, ")).unwrap_or_default();
    Err(error::invalid(
        &format!("precheck item {item}"),
        "there is no such item",
        Remedy::run(format!("{hint}list the items"), "tidewire task precheck NAME"),
    ))
}

fn require_overridable(item: &str) -> Result<(), Status> {
    match item_rule(item).and_then(|rule| rule.mandatory_reason) {
        None => Ok(()),
        Some(reason) => Err(error::refused(
            &format!("precheck item {item}"),
            &format!("its failure cannot be overridden: {reason}"),
            "apply the item's remedy, then start the task again",
        )),
    }
}

#[cfg(test)]
mod tests {
    use tidewire_proto::convert::detail_of;
    use tonic::Code;

    use super::*;

    fn refused(ignore: &[&str], r#override: &[&str]) -> (Code, String, String, String) {
        let names = |items: &[&str]| items.iter().map(|item| (*item).to_owned()).collect();
        let waive = pb::Waive { ignore: names(ignore), r#override: names(r#override) };
        let status = RequestedWaivers::parse(Some(waive)).expect_err("refused");
        let detail = detail_of(&status).expect("detail");
        (status.code(), detail.object, detail.message, detail.remedy)
    }

    #[test]
    fn an_unknown_item_is_refused_with_the_nearest_name() {
        let expected = (
            Code::InvalidArgument,
            "precheck item topic_polcy".to_owned(),
            "there is no such item".to_owned(),
            "did you mean topic_policy? If not, list the items:\n     tidewire task precheck NAME"
                .to_owned(),
        );
        assert_eq!(refused(&["topic_polcy"], &[]), expected);
        assert_eq!(refused(&[], &["topic_polcy"]), expected);
    }

    #[test]
    fn unsafe_failures_cannot_be_overridden() {
        let expected = |item: &str, reason: &str| {
            let object = format!("precheck item {item}");
            let message = format!("its failure cannot be overridden: {reason}");
            let remedy = "apply the item's remedy, then start the task again".to_owned();
            (Code::FailedPrecondition, object, message, remedy)
        };
        let harms_source = expected("tables_keyed", "it would harm the source database");
        assert_eq!(refused(&[], &["tables_keyed"]), harms_source);
        let loses_data = expected("publication", "changes would be lost silently");
        assert_eq!(refused(&[], &["publication"]), loses_data);
        let names = |items: &[&str]| items.iter().map(|item| (*item).to_owned()).collect();
        let allowed =
            pb::Waive { ignore: names(&["tables_keyed"]), r#override: names(&["topic_policy"]) };
        assert!(RequestedWaivers::parse(Some(allowed)).is_ok());
    }
}
