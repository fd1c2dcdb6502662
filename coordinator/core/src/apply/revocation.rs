//! Applies the command that revokes a member's certificates.

use std::sync::Arc;

use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::revocation::{MAX_REVOCATIONS, MemberName, Revocation};

/// Revokes a member's certificates that were issued until `issued_until_ms`. The stored time never
/// decreases, so no certificate becomes valid again.
pub(super) fn apply(
    state: &mut ClusterState,
    member: &MemberName,
    issued_until_ms: i64,
    by: &str,
) -> ApplyResult {
    match state.revocations.get(member) {
        Some(earlier) if earlier.issued_until_ms >= issued_until_ms => {
            Ok(CommandOutcome::Unchanged)
        }
        None if state.revocations.len() >= MAX_REVOCATIONS => {
            let message =
                format!("the cluster has reached its limit of {MAX_REVOCATIONS} revocations");
            Err(CommandRejection::new(RejectionCode::Refused, member, message)
                .with_remedy("replace the CA instead: see docs/guides/tls.md"))
        }
        _ => {
            let revocation = Revocation { issued_until_ms, by: by.to_owned() };
            Arc::make_mut(&mut state.revocations).insert(member.clone(), revocation);
            Ok(CommandOutcome::Done)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: usize) -> MemberName {
        MemberName::Node(format!("n{number}").parse().expect("a name"))
    }

    #[test]
    fn revocations_are_bounded_and_never_move_backwards() {
        let mut state = ClusterState::default();
        for number in 0..MAX_REVOCATIONS {
            assert_eq!(apply(&mut state, &node(number), 5, ""), Ok(CommandOutcome::Done));
        }
        let refused = apply(&mut state, &node(MAX_REVOCATIONS), 5, "").expect_err("full");
        assert_eq!(refused.code, RejectionCode::Refused);
        assert_eq!(apply(&mut state, &node(0), 6, ""), Ok(CommandOutcome::Done));
        assert_eq!(apply(&mut state, &node(0), 4, ""), Ok(CommandOutcome::Unchanged));
        assert_eq!(state.revocations()[&node(0)].issued_until_ms, 6);
    }
}
