//! `MembershipService`: adds and removes coordinators and transfers the leadership. Its calls about
//! certificates are in `access::certificate`.

use std::net::SocketAddr;

use http::uri::Authority;
use tidewire_coordinator_core::CommandKind;
use tidewire_coordinator_core::state::revocation::MemberName;
use tidewire_proto::convert::parsed;
use tidewire_proto::membership::v1 as pb;
use tidewire_proto::membership::v1::membership_service_client::MembershipServiceClient;
use tidewire_proto::membership::v1::membership_service_server::MembershipService;
use tidewire_shared::NodeName;
use tonic::Status;

use crate::api::access::certificate;
use crate::api::context::{propose, request_id};
use crate::api::relay::leader_service;
use crate::error;
use crate::leader::LeaderHandle;
use crate::leader::certificates::{is_member, member_name};
use crate::raft::{ChangeError, MembershipPermit, RaftMember};
use crate::startup::ApiContext;

/// The length of the longest DNS name with a port.
const ADDRESS_BYTES_MAX: usize = 259;

/// The `MembershipService` implementation.
#[derive(Debug)]
pub(crate) struct MembershipApi(pub(crate) ApiContext);

leader_service! {
    MembershipService for MembershipApi via MembershipServiceClient;
    unary {
        Write add_member(pb::AddMemberRequest) -> pb::AddMemberResponse = add;
        Keyed remove_member(pb::RemoveMemberRequest) -> pb::RemoveMemberResponse = remove;
        Write transfer_leader(pb::TransferLeaderRequest) -> pb::TransferLeaderResponse = transfer;
        Keyed revoke_member(pb::RevokeMemberRequest) -> pb::RevokeMemberResponse = revoke;
        Read list_certificates(pb::ListCertificatesRequest) -> pb::ListCertificatesResponse =
            certificate::list;
    }
}

async fn add(
    leader: LeaderHandle,
    request: pb::AddMemberRequest,
) -> Result<pb::AddMemberResponse, Status> {
    let name: NodeName = parsed("name", &request.name)?;
    if !can_be_advertised(&request.address) {
        let message = "not a HOST:PORT that other coordinators can connect to";
        return Err(error::invalid("address", message, "use an address like c4.example:7400"));
    }
    let change = begin(&leader).await?;
    let added = change.add(RaftMember { name: request.name, address: request.address }).await;
    Ok(pb::AddMemberResponse { added: finish(&change, name.as_str(), "add", added).await? })
}

async fn remove(
    leader: LeaderHandle,
    request: pb::RemoveMemberRequest,
) -> Result<pb::RemoveMemberResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let name: NodeName = parsed("name", &request.name)?;
    let change = begin(&leader).await?;
    let removed = change.remove(name.as_str(), request_id).await;
    finish(&change, name.as_str(), "remove", removed).await?;
    let members = leader.handle().status().members.into_iter();
    let mut voters: Vec<_> =
        members.filter(|member| member.role.is_voter()).map(|member| member.name).collect();
    voters.sort();
    Ok(pb::RemoveMemberResponse { voters })
}

async fn revoke(
    leader: LeaderHandle,
    request: pb::RevokeMemberRequest,
) -> Result<pb::RevokeMemberResponse, Status> {
    let id = request_id(request.request_id)?;
    let member =
        member_name(certificate::member_role(&request.role)?, parsed("name", &request.name)?);
    let object = member.to_string();
    let state = leader.handle().state();
    let issued_until_ms = certificate::newest_issue_time(&leader, &member)?.as_millis();
    let kind = CommandKind::RevokeMember { member: member.clone(), issued_until_ms };
    state.check_version(&kind).map_err(|rejection| error::rejected(&rejection))?;
    // Hold the membership lock until the revocation is committed, so that the coordinator cannot
    // rejoin in the meantime.
    let change = begin(&leader).await?;
    let was_member = is_member(leader.handle(), &member);
    // Remove a coordinator from the Raft group first, because a voter whose calls are refused would
    // count against the quorum.
    if let MemberName::Coordinator(name) = &member
        && was_member
        && state.outcome_of(&id).is_none()
    {
        let removed = change.remove(name.as_str(), request_id(String::new())?).await;
        finish(&change, name.as_str(), "revoke certificates", removed).await?;
    }
    propose(&leader, id, kind, &object).await?;
    Ok(pb::RevokeMemberResponse { was_member })
}

async fn transfer(
    leader: LeaderHandle,
    request: pb::TransferLeaderRequest,
) -> Result<pb::TransferLeaderResponse, Status> {
    let named = Some(request.name.as_str()).filter(|name| !name.is_empty());
    let to: Option<NodeName> = named.map(|name| parsed("name", name)).transpose()?;
    let previous_leader = leader.handle().identity().name.clone();
    let change = begin(&leader).await?;
    let elected = change.transfer_leadership(to.as_ref().map(NodeName::as_str)).await;
    let action = format!("transfer leadership to {}", named.unwrap_or("another voter"));
    let elected = finish(&change, &previous_leader, &action, elected).await?;
    Ok(pb::TransferLeaderResponse { previous_leader, leader: elected })
}

async fn begin(leader: &LeaderHandle) -> Result<MembershipPermit<'_>, Status> {
    leader.handle().begin_change(leader.caller()).await.map_err(change_failed)
}

/// Audits a change if it failed.
async fn finish<T>(
    change: &MembershipPermit<'_>,
    name: &str,
    action: &str,
    result: Result<T, ChangeError>,
) -> Result<T, Status> {
    if let Err(error) = &result {
        change.audit_failure(name, action, error).await;
    }
    result.map_err(change_failed)
}

/// Converts a failed membership change to a status.
pub(crate) fn change_failed(error: ChangeError) -> Status {
    match error {
        ChangeError::NotLeader(_) => {
            error::unavailable("cluster", "a leader change is in progress", "retry the request")
        }
        ChangeError::Refused(rejection) => error::rejected(&rejection),
        ChangeError::NotCommitted(_) => error::unknown_outcome("cluster"),
    }
}

/// Whether `address` is a `HOST:PORT` that others can connect to, which rules out a wildcard
/// address and port 0. `@` is refused separately, because a URI authority may begin with `user@`.
fn can_be_advertised(address: &str) -> bool {
    if address.len() > ADDRESS_BYTES_MAX || address.contains('@') {
        return false;
    }
    if address.parse::<SocketAddr>().is_ok_and(|socket| socket.ip().is_unspecified()) {
        return false;
    }
    let Ok(authority) = address.parse::<Authority>() else { return false };
    !authority.host().is_empty() && authority.port_u16().is_some_and(|port| port != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_needs_a_specific_host_and_port() {
        for valid in ["c4.example:7400", "192.0.2.4:1", "[::1]:7400"] {
            assert!(can_be_advertised(valid), "{valid}");
        }
        for invalid in ["", "c4", ":7400", "c4:0", "c4:70000", "0.0.0.0:1", "a b:1", "me@c4:1"] {
            assert!(!can_be_advertised(invalid), "{invalid}");
        }
    }
}
