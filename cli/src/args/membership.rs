//! Arguments of the `tidewire cluster` commands that list and change members and their
//! certificates.

use clap::{ArgGroup, Args, Subcommand};
use tidewire_shared::NodeName;

#[derive(Debug, Subcommand)]
pub(crate) enum MembershipCommand {
    /// List the coordinators with their role, health and lag.
    #[command(after_help = "Example:
  tidewire cluster members -o json")]
    Members,
    /// Register a new coordinator and show how to start it.
    ///
    /// It is a learner, which does not count towards the quorum, until it has started with --join
    /// and caught up.
    #[command(after_help = "Example:
  tidewire cluster add-member c4 c4.example:7400 --wait")]
    AddMember(AddMemberArgs),
    /// Remove a coordinator, whether it is running, dead or the leader.
    ///
    /// Refused unless a majority of the remaining voters is reachable. A running coordinator stops
    /// after its removal. Its certificate stays valid until `revoke-cert`.
    #[command(after_help = "Example:
  tidewire cluster remove-member c2")]
    RemoveMember {
        /// The coordinator's name.
        name: NodeName,
    },
    /// Make another coordinator the leader, without interrupting tasks.
    #[command(after_help = "Examples:
  tidewire cluster transfer-leader
  tidewire cluster transfer-leader c2")]
    TransferLeader {
        /// The new leader; by default, the reachable voter with the least lag.
        name: Option<NodeName>,
        /// The same as NAME.
        #[arg(long, value_name = "NAME", conflicts_with = "name")]
        to: Option<NodeName>,
    },
    /// List the members' certificates with their expiry, and the revoked members.
    #[command(after_help = "Example:
  tidewire cluster certs")]
    Certs,
    /// Revoke all certificates that a node or coordinator has been issued so far.
    ///
    /// The member may be running or already removed. It is disconnected and stops. A coordinator is
    /// removed first, as by `remove-member`. The name can enroll again with a new join token.
    #[command(after_help = "Examples:
  tidewire cluster revoke-cert --node node-1
  tidewire cluster revoke-cert --coordinator c2")]
    RevokeCert(RevokeArgs),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("member").required(true))]
pub(crate) struct RevokeArgs {
    /// Revoke this node.
    #[arg(long, group = "member", value_name = "NAME")]
    pub(crate) node: Option<NodeName>,
    /// Remove and revoke this coordinator.
    #[arg(long, group = "member", value_name = "NAME")]
    pub(crate) coordinator: Option<NodeName>,
}

#[derive(Debug, Args)]
pub(crate) struct AddMemberArgs {
    /// The name that the coordinator will be started with.
    pub(crate) name: NodeName,
    /// The HOST:PORT that it will advertise.
    pub(crate) address: String,
    /// Wait until it is a voter, for 10 minutes or --timeout.
    #[arg(long)]
    pub(crate) wait: bool,
}
