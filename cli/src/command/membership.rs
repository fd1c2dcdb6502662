//! Implements `tidewire cluster members`, `add-member`, `remove-member`, `transfer-leader`, `certs`
//! and `revoke-cert`.

use std::time::{Duration, Instant};

use serde_json::json;
use tidewire_client::{AdminClient, CommandError, Membership, request_id};
use tidewire_proto::membership::v1 as pb;
use tidewire_shared::{NodeName, Remedy};
use tidewire_tls::CertificateRole;

use super::cluster::view;
use super::setup::listen_address;
use crate::args::membership::{AddMemberArgs, MembershipCommand, RevokeArgs};
use crate::output::certificate::{CertificatesView, certificate_tables};
use crate::output::cluster::{MemberView, member_table, quorum_summary};
use crate::output::{OutputFormat, print, progress, warn};

/// Default timeout of `add-member --wait`, which includes the time to start the coordinator.
const JOIN_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(
    client: &AdminClient,
    command: MembershipCommand,
    format: OutputFormat,
) -> Result<(), CommandError> {
    match command {
        MembershipCommand::Members => {
            let members = view(client).await?.members;
            print(format, &members, |_| {
                format!("{}\n\n{}", member_table(&members), quorum_summary(&members))
            })
        }
        MembershipCommand::AddMember(args) => add(client, &args, format).await,
        MembershipCommand::RemoveMember { name } => remove(client, &name, format).await,
        MembershipCommand::TransferLeader { name, to } => {
            transfer(client, name.or(to), format).await
        }
        MembershipCommand::Certs => {
            let request = pb::ListCertificatesRequest {};
            let listed =
                client.call("certificates", request, Membership::list_certificates).await?;
            let view = CertificatesView::from(listed);
            print(format, &view, |_| certificate_tables(&view))
        }
        MembershipCommand::RevokeCert(args) => revoke(client, args, format).await,
    }
}

async fn add(
    client: &AdminClient,
    args: &AddMemberArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let name = args.name.as_str();
    let object = format!("coordinator {}", args.name);
    let address = args.address.trim_start_matches("http://").trim_start_matches("https://");
    let address = address.trim_end_matches('/');
    let request = pb::AddMemberRequest { name: name.to_owned(), address: address.to_owned() };
    let added = client.call(&object, request, Membership::add_member).await?.added;

    let deadline = client.with_default_timeout(JOIN_TIMEOUT).deadline();
    let mut reported = String::new();
    loop {
        let members = view(client).await?.members;
        let member = members.iter().rfind(|member| member.id == name);
        let member =
            member.ok_or_else(|| CommandError::failed(&object, "it was removed meanwhile"))?;

        let state = match (member.is_voter(), member.healthy) {
            (true, true) => "is a voter".to_owned(),
            (true, false) => "is a voter, but is unreachable".to_owned(),
            (false, true) => format!("is catching up: {} entries behind", member.lag),
            (false, false) => format!("is registered; {}", start_instructions(member, &members)),
        };

        if !args.wait || (member.is_voter() && member.healthy) {
            let view =
                json!({"name": name, "address": address, "added": added, "role": member.role});
            return print(format, &view, |_| format!("{object} {state}"));
        }
        if Instant::now() >= deadline {
            let remove = Remedy::run("remove it", format!("tidewire cluster remove-member {name}"));
            return Err(CommandError::failed(object, "timed out waiting for it to become a voter")
                .remedy(Remedy::from("check its log").or(remove)));
        }

        if state != reported {
            progress(format, &format!("{object} {state}"));
            reported = state;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn start_instructions(member: &MemberView, members: &[MemberView]) -> String {
    let MemberView { id, address, .. } = member;
    let listen = listen_address(address);
    let running: Vec<_> =
        members.iter().filter(|other| other.healthy).map(|other| &*other.address).collect();
    let credentials = if members.iter().any(|member| member.tls_mode().is_some()) {
        " --join-token TOKEN\nget TOKEN from `tidewire cluster join-token --role coordinator`, or \
         use --ca, --cert and --key instead"
    } else if listen == *address {
        ""
    } else {
        " --allow-anyone\nthat flag makes anyone who can reach it an administrator; see \
         docs/guides/tls.md to secure the cluster"
    };
    format!(
        "start it with an empty data directory:\n  tidewire coordinator --name {id} --listen \
         {listen} --advertise {address} --data-dir DIR --join {}{credentials}",
        running.join(",")
    )
}

async fn remove(
    client: &AdminClient,
    name: &NodeName,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let object = format!("coordinator {name}");
    let request = pb::RemoveMemberRequest { request_id: request_id(), name: name.to_string() };
    let voters = client.call(&object, request, Membership::remove_member).await?.voters;
    progress(format, "remember to update --coordinators on the nodes and the endpoints of clients");
    if voters.len() < 3 {
        warn(format, "with fewer than three voters, the cluster tolerates no coordinator failure");
    }
    print(format, &json!({"name": name, "voters": voters}), |_| {
        format!("{object} removed; voters: {}", voters.join(", "))
    })
}

async fn revoke(
    client: &AdminClient,
    args: RevokeArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let role =
        if args.node.is_some() { CertificateRole::Node } else { CertificateRole::Coordinator };
    let name = args.node.or(args.coordinator).map(|name| name.to_string()).unwrap_or_default();
    let object = format!("{role} {name}");
    let request = pb::RevokeMemberRequest {
        request_id: request_id(),
        role: role.to_string(),
        name: name.clone(),
    };
    let was_member = client.call(&object, request, Membership::revoke_member).await?.was_member;
    if !was_member {
        warn(format, &format!("{object} is not a member; unless it was removed, check the name"));
    }
    if role == CertificateRole::Coordinator {
        let text = "whoever has a coordinator's ca.key can issue new certificates. If that file \
            may have leaked, replace the CA as docs/guides/tls.md describes";
        warn(format, text);
    }
    let view = json!({"role": role.to_string(), "name": name, "wasMember": was_member});
    print(format, &view, |_| format!("revoked the certificates of {object}"))
}

async fn transfer(
    client: &AdminClient,
    to: Option<NodeName>,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let request =
        pb::TransferLeaderRequest { name: to.map(|name| name.to_string()).unwrap_or_default() };
    let pb::TransferLeaderResponse { previous_leader, leader } =
        client.call_once("cluster", request, Membership::transfer_leader).await?;
    print(format, &json!({"previousLeader": previous_leader, "leader": leader}), |_| {
        if leader == previous_leader {
            format!("coordinator {leader} is already the leader")
        } else {
            format!("leadership transferred from {previous_leader} to {leader}")
        }
    })
}

#[cfg(test)]
mod tests {
    use tidewire_proto::admin::v1::Member;

    use super::*;

    #[test]
    fn new_member_with_a_loopback_address_is_told_to_listen_only_there() {
        for (address, listen) in [
            ("127.0.0.1:7403", "127.0.0.1:7403"),
            ("[::1]:7403", "[::1]:7403"),
            ("c4.example:7400", "0.0.0.0:7400"),
            ("[fd00::4]:7400", "[::]:7400"),
        ] {
            let member = Member { address: address.to_owned(), ..Default::default() };
            let text = start_instructions(&member.into(), &[]);
            assert!(text.contains(&format!("--listen {listen} --advertise {address} ")), "{text}");
            assert_eq!(text.contains("--allow-anyone"), listen != address, "{text}");
        }
    }
}
