//! Refuses a set of voters whose majority is not reachable at this moment.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{ChangeError, MembershipPermit, refused};
use crate::raft::handle::MemberStatus;
use crate::raft::types::MemberId;

/// Pause before a failed check is repeated. A new leader has not yet heard from every member.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

impl MembershipPermit<'_> {
    /// Checks that both the current voters and `next` have a reachable majority, as joint consensus
    /// requires. `name` is the coordinator that the change is about.
    pub(super) async fn check_quorum(
        &self,
        name: &str,
        next: &BTreeSet<MemberId>,
    ) -> Result<(), ChangeError> {
        let current = self.handle.membership().voter_ids().collect();
        self.with_probed_members(|members| {
            let message = match (shortfall(members, &current), shortfall(members, next)) {
                (Some(cause), _) => format!("the cluster has no quorum: {cause}"),
                (None, Some(cause)) => format!("the cluster would lose its quorum: {cause}"),
                (None, None) => return Ok(()),
            };
            Err(refused(name, &message, "start or remove the unreachable coordinators first"))
        })
        .await
    }

    /// Probes the members and evaluates `check`, a second time if it fails.
    pub(super) async fn with_probed_members<T>(
        &self,
        check: impl Fn(&[MemberStatus]) -> Result<T, ChangeError>,
    ) -> Result<T, ChangeError> {
        if let Ok(passed) = check(&self.handle.probed_status().await.members) {
            return Ok(passed);
        }
        tokio::time::sleep(RECHECK_INTERVAL).await;
        check(&self.handle.probed_status().await.members)
    }
}

/// Explains why `voters` have no reachable majority, or returns `None` if they have one.
fn shortfall(members: &[MemberStatus], voters: &BTreeSet<MemberId>) -> Option<String> {
    let (up, down): (Vec<_>, Vec<_>) = members
        .iter()
        .filter(|member| voters.contains(&member.id))
        .partition(|member| member.healthy);
    let up = up.len();
    let needed = voters.len() / 2 + 1;
    let down: Vec<_> =
        down.iter().map(|member| format!("{} at {}", member.name, member.address)).collect();
    (up < needed).then(|| {
        let all = voters.len();
        let down = down.join(", ");
        format!("{up} of {all} voters reachable, {needed} needed; unreachable: {down}")
    })
}
