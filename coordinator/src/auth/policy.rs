//! The credentials that each RPC requires. A secure coordinator refuses any RPC that is not listed.

use std::fmt;

use tidewire_coordinator_core::state::token::TokenRole;
use tidewire_shared::Remedy;
use tidewire_tls::CertificateRole;

const VIEWER: Requirement = Requirement::Token(TokenRole::Viewer);
const OPERATOR: Requirement = Requirement::Token(TokenRole::Operator);
const ADMIN: Requirement = Requirement::Token(TokenRole::Admin);
const COORDINATOR: Requirement = Requirement::Certificate(CertificateRole::Coordinator);
const NODE: Requirement = Requirement::Certificate(CertificateRole::Node);

const ADMIN_SERVICE: &str = "tidewire.admin.v1.AdminService";

/// The access policy. Each row has the required credentials, a gRPC service, and the methods of
/// that service that require them.
#[rustfmt::skip]
const POLICY: &[(Requirement, &str, &[&str])] = &[
    (Requirement::Nothing, "grpc.health.v1.Health", &["Check", "Watch"]),
    (Requirement::JoinToken, "tidewire.enroll.v1.EnrollmentService", &["Enroll"]),
    (Requirement::Member, "tidewire.enroll.v1.EnrollmentService", &["RenewCertificate"]),
    (Requirement::ViewerOrMember, "tidewire.raft.v1.MemberService", &["Identify", "CheckQuorum"]),

    (VIEWER, ADMIN_SERVICE, &[
        "GetTask", "ListTasks", "GetSourceEnd", "TaskHistory", "TaskIndicators", "TaskLogs",
        "GetConnection", "ListConnections", "ListSecrets", "GetChannel", "ListAlerts",
        "AlertHistory", "ListNodes", "ClusterStatus", "WaitTask", "GetTaskDocument",
        "ListCopyTopics", "ListCopyGroups",
    ]),
    (VIEWER, "tidewire.caller.v1.CallerService", &["GetCaller"]),
    (VIEWER, "tidewire.drill.v1.DrillService", &["GetDrill", "ListDrills"]),
    (VIEWER, "tidewire.membership.v1.MembershipService", &["ListCertificates"]),
    (VIEWER, "grpc.reflection.v1.ServerReflection", &["ServerReflectionInfo"]),

    (OPERATOR, ADMIN_SERVICE, &[
        "ApplyDocuments", "ApplyTask", "StartTask", "PauseTask", "ResumeTask", "TerminateTask",
        "RecoverTask", "ReleaseSlot", "CountBacklog", "RenameTask", "DeclareFiles",
        "DeleteTask", "RewindTask", "SnapshotTask", "RepairTask", "MoveTask", "ForgetLeftovers",
        "ApplyConnection", "DeleteConnection", "SetSecret", "DeleteSecret", "ApplyChannel",
        "DeleteChannel", "DrainNode", "ResumeNode", "PauseTopics", "ResumeTopics", "CutOverTask",
        "ImportConfiguration", "CatchUpAndReleaseSlot", "CheckDocuments",
        // These return rows, or send secrets to a host that the caller chooses.
        "TailTask", "PrecheckTask", "TestConnection", "DiscoverConnection", "TestChannel",
        "VerifyTask", "CompareTask", "TranslateOffsets", "DiscoverColumns", "GetConsumerDefinitions",
    ]),

    (ADMIN, ADMIN_SERVICE, &["RemoveNode", "FinalizeUpgrade", "AuditLog"]),
    (ADMIN, "tidewire.drill.v1.DrillService", &["RunDrill"]),
    (ADMIN, "tidewire.enroll.v1.EnrollmentService", &["CreateJoinToken"]),
    (ADMIN, "tidewire.membership.v1.MembershipService", &["AddMember", "RemoveMember", "RevokeMember", "TransferLeader"]),
    (ADMIN, "tidewire.recovery.v1.RecoveryService", &["Backup", "ResealSecrets"]),
    (ADMIN, "tidewire.token.v1.TokenService", &["ListTokens"]),
    (Requirement::AdminInEveryMode, "tidewire.token.v1.TokenService", &["CreateToken", "RevokeToken"]),

    (NODE, "tidewire.node.v1.NodeService", &["Session", "Work", "ConfirmOwnership"]),

    (COORDINATOR, "tidewire.peer.v1.PeerService", &["Announce", "EndTerm", "PreVote"]),
    (COORDINATOR, "tidewire.raft.v1.RaftService", &["AppendEntries", "Vote", "InstallSnapshot", "Join"]),
    (COORDINATOR, "tidewire.recovery.v1.SealKeyService", &["ListSealKeys"]),
    (COORDINATOR, "tidewire.token.v1.TokenLookupService", &["LookupToken"]),
];

/// Returns the client methods that a token with `role` may call. `None` stands for an anonymous
/// caller on a coordinator that does not require tokens.
pub(crate) fn permitted_methods(role: Option<TokenRole>) -> impl Iterator<Item = &'static str> {
    let rows = POLICY.iter().filter(move |(required, ..)| is_permitted(role, *required));
    rows.flat_map(|(.., methods)| methods.iter().copied())
}

fn is_permitted(role: Option<TokenRole>, required: Requirement) -> bool {
    match role {
        Some(role) => required.accepts_token(role),
        None => required.accepts_token(TokenRole::Admin) && !required.holds_in_every_mode(),
    }
}

/// What a caller must present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requirement {
    Nothing,
    /// A join token of either role. The handler compares the role with the request.
    JoinToken,
    /// Any API token, or the certificate of any member.
    ViewerOrMember,
    /// The certificate of any member, required even if the coordinator accepts plaintext.
    Member,
    /// An API token with at least this role.
    Token(TokenRole),
    /// An admin token, required even if the coordinator accepts plaintext, because the call decides
    /// who has access later.
    AdminInEveryMode,
    /// A client certificate with this role.
    Certificate(CertificateRole),
}

impl Requirement {
    /// Returns the requirement of an RPC, or `None` if no one may call it.
    pub(super) fn of(service: &str, method: &str) -> Option<Self> {
        let row = POLICY
            .iter()
            .find(|(_, listed, methods)| *listed == service && methods.contains(&method));
        row.map(|(requirement, ..)| *requirement)
    }

    /// Returns whether the requirement also holds on a coordinator that accepts plaintext.
    pub(super) fn holds_in_every_mode(self) -> bool {
        matches!(self, Self::JoinToken | Self::Member | Self::AdminInEveryMode)
    }

    pub(super) fn accepts_token(self, role: TokenRole) -> bool {
        match self {
            Self::Nothing => true,
            Self::JoinToken => role.is_join(),
            Self::ViewerOrMember => role.includes(TokenRole::Viewer),
            Self::Token(required) => role.includes(required),
            Self::AdminInEveryMode => role == TokenRole::Admin,
            Self::Member | Self::Certificate(_) => false,
        }
    }

    pub(super) fn accepts_certificate(self, role: CertificateRole) -> bool {
        match self {
            Self::Nothing | Self::ViewerOrMember | Self::Member => true,
            Self::JoinToken | Self::Token(_) | Self::AdminInEveryMode => false,
            Self::Certificate(required) => role == required,
        }
    }

    /// Returns the advice for a caller that does not meet the requirement.
    pub(super) fn remedy(self) -> Remedy {
        match self {
            Self::JoinToken => Remedy::run("create one", "tidewire cluster join-token"),
            Self::AdminInEveryMode => {
                "pass one with --token, TIDEWIRE_TOKEN or a profile; the first one comes from \
                 `tidewire cluster init` or `tidewire token generate`"
                    .into()
            }
            Self::Member | Self::Certificate(_) => {
                "start the process with its own --ca, --cert and --key".into()
            }
            Self::Nothing | Self::ViewerOrMember | Self::Token(_) => Remedy::from(
                "pass such a token with --token, TIDEWIRE_TOKEN or a profile",
            )
            .or(Remedy::run(
                "ask an administrator to create one",
                "tidewire token create NAME --role ROLE",
            )),
        }
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("no credentials"),
            Self::JoinToken => f.write_str("a join token"),
            Self::ViewerOrMember => f.write_str("an API token or a member certificate"),
            Self::Member => f.write_str("a member certificate"),
            Self::Token(TokenRole::Viewer) => f.write_str("an API token"),
            Self::Token(TokenRole::Operator) => f.write_str("an operator or admin token"),
            Self::Token(_) | Self::AdminInEveryMode => f.write_str("an admin token"),
            Self::Certificate(role) => write!(f, "a {role} certificate"),
        }
    }
}
