//! `EnrollmentService`: creates join tokens, exchanges them for member certificates, and renews
//! certificates.
//!
//! The leader signs, because only it knows which nodes are running. It reads the key files for each
//! request, so they can be replaced without a restart.

use std::path::PathBuf;

use tidewire_coordinator_core::NodeLiveness;
use tidewire_coordinator_core::state::token::TokenRole;
use tidewire_proto::convert::parsed;
use tidewire_proto::enroll::v1 as pb;
use tidewire_proto::enroll::v1::enrollment_service_client::EnrollmentServiceClient;
use tidewire_proto::enroll::v1::enrollment_service_server::EnrollmentService;
use tidewire_shared::{NodeName, Period, Remedy};
use tidewire_tls::issue::CertificateAuthority;
use tidewire_tls::{
    CertificateExpiry, CertificateRole, ConnectionInfo, MemberCredentials, PeerIdentity,
};
use tonic::{Request, Response, Status};

use super::certificate::member_role;
use super::token;
use crate::api::context::with_term;
use crate::api::relay::{CallEffect, at_leader};
use crate::auth::{Caller, is_enforced};
use crate::config::CoordinatorConfig;
use crate::leader::LeaderHandle;
use crate::leader::certificates::{AuthorityFiles, member_name};
use crate::raft::network::is_up;
use crate::startup::ApiContext;
use crate::{clock, error};

#[derive(Debug)]
pub(crate) struct EnrollApi {
    context: ApiContext,
    authority_files: AuthorityFiles,
    secret_key_file: Option<PathBuf>,
}

#[tonic::async_trait]
impl EnrollmentService for EnrollApi {
    async fn create_join_token(
        &self,
        request: Request<pb::CreateJoinTokenRequest>,
    ) -> Result<Response<pb::CreateJoinTokenResponse>, Status> {
        at_leader(
            &self.context,
            CallEffect::Write,
            request,
            |leader, request| self.create_token(leader, request),
            |channel, request| async move {
                EnrollmentServiceClient::new(channel).create_join_token(request).await
            },
        )
        .await
    }

    async fn enroll(
        &self,
        request: Request<pb::EnrollRequest>,
    ) -> Result<Response<pb::EnrollResponse>, Status> {
        // Check that TLS is required on a follower too, which might otherwise relay the token in
        // plaintext.
        credentials(&self.context.leader()?)?;
        let caller = Caller::of(&request);
        at_leader(
            &self.context,
            CallEffect::Write,
            request,
            |leader, request| self.sign(leader, caller, request),
            |channel, request| async move {
                EnrollmentServiceClient::new(channel).enroll(request).await
            },
        )
        .await
    }

    async fn renew_certificate(
        &self,
        request: Request<pb::RenewCertificateRequest>,
    ) -> Result<Response<pb::RenewCertificateResponse>, Status> {
        let connection = request.extensions().get::<ConnectionInfo>();
        let presented = connection.and_then(|connection| connection.certificate.clone());
        let request = request.into_inner();
        let name: NodeName = parsed("name", &request.name)?;
        let Some(presented) =
            presented.filter(|certificate| certificate.identity.may_act_as(name.as_str()))
        else {
            let message = "belongs to another member";
            let remedy = "use the name in the certificate";
            return Err(error::not_allowed("client certificate", message, remedy));
        };
        let leader = self.context.leader()?;
        let member = member_name(presented.identity.role, name);
        let expiry =
            CertificateExpiry { certificate: request.expires_at_s, ca: request.ca_expires_at_s };
        let certificate =
            leader.renew_certificate(&self.authority_files, member, presented, expiry).await?;
        Ok(Response::new(pb::RenewCertificateResponse { certificate }))
    }
}

impl EnrollApi {
    pub(crate) fn new(context: ApiContext, config: &CoordinatorConfig) -> Self {
        let authority_files = AuthorityFiles::of(config);
        Self { context, authority_files, secret_key_file: config.secret_key_file.clone() }
    }

    async fn create_token(
        &self,
        leader: LeaderHandle,
        request: pb::CreateJoinTokenRequest,
    ) -> Result<pb::CreateJoinTokenResponse, Status> {
        let role = member_role(&request.role)?;
        let ca_fingerprint = credentials(&leader)?.ca_fingerprint().to_vec();
        self.authority(&leader, role, "NAME")?;
        let (secret, token) =
            token::issue(&leader, None, token_role(role), Some(Period(request.ttl_ms))).await?;
        let name = token.name.to_string();
        let expires_at_ms = token.expires_at_ms.unwrap_or_default();
        Ok(pb::CreateJoinTokenResponse { name, secret, ca_fingerprint, expires_at_ms })
    }

    async fn sign(
        &self,
        leader: LeaderHandle,
        caller: Caller,
        request: pb::EnrollRequest,
    ) -> Result<pb::EnrollResponse, Status> {
        let role = member_role(&request.role)?;
        let name: NodeName = parsed("name", &request.name)?;
        let identity = PeerIdentity::new(role, name.as_str());
        if is_running(&leader, role, &name).await? {
            let remedy =
                "choose another name, or stop that member and wait until it is shown as down";
            let message = "a running member has this name";
            return Err(error::already_exists(&identity.to_string(), message, remedy));
        }

        let state = leader.handle().state();
        // Refuse a join token that is older than the revocation, because the revoked host may still
        // have the token with which it enrolled.
        if let Some(revocation) = state.revocations().get(&member_name(role, name.clone()))
            && let Caller::Bearer(bearer) = &caller
            && bearer.token.created_at_ms <= revocation.issued_until_ms
        {
            let message = "it was revoked after this join token was created";
            let remedy = Remedy::run(
                "create a new one",
                format!("tidewire cluster join-token --role {role}"),
            );
            return Err(error::not_allowed(&identity.to_string(), message, remedy));
        }

        let authority = self.authority(&leader, role, name.as_str())?;
        let certificate = authority
            .sign(&request.signing_request, &identity, &[request.host])
            .map_err(|fault| error::invalid(&fault.object, &fault.message, &fault.remedy))?;
        let (ca_key, secret_key) = match role {
            CertificateRole::Coordinator => (Some(authority.key_pem()), self.secret_key()?),
            CertificateRole::Node => (None, None),
        };
        let ca_certificates = credentials(&leader)?.ca_pem();

        // Checks the token's role. It comes last so that only completed enrollments are audited.
        token::redeem(&leader, &caller, token_role(role), &name).await?;
        Ok(pb::EnrollResponse { certificate, ca_certificates, ca_key, secret_key })
    }

    fn authority(
        &self,
        leader: &LeaderHandle,
        role: CertificateRole,
        name: &str,
    ) -> Result<CertificateAuthority, Status> {
        let object = format!("coordinator {}", leader.handle().identity().name);
        let issue = Remedy::run(
            "issue the certificate offline",
            format!("tidewire cluster issue-cert --ca-dir CA_DIR --{role} {name} --out DIR"),
        );
        let remedy = Remedy::from("set caKeyFile on every coordinator")
            .or(issue)
            .or("issue it with your own CA");
        let refused = |reason: &str| error::refused(&object, reason, &remedy);
        let loaded = self.authority_files.load().ok_or_else(|| refused("has no CA key"))?;
        loaded.map_err(|fault| refused(&format!("{}: {}", fault.object, fault.message)))
    }

    fn secret_key(&self) -> Result<Option<String>, Status> {
        self.secret_key_file.as_ref().map(std::fs::read_to_string).transpose().map_err(|cause| {
            error::refused("secretKeyFile", &cause.to_string(), "restore the file on the leader")
        })
    }
}

/// Returns whether a member with this role and name is running. A node that has not yet reconnected
/// to a new leader counts as running.
async fn is_running(
    leader: &LeaderHandle,
    role: CertificateRole,
    name: &NodeName,
) -> Result<bool, Status> {
    let raft = leader.handle();
    if role == CertificateRole::Node {
        let liveness =
            with_term(leader, |term| term.observed.liveness(name, clock::monotonic_now()))?;
        return Ok(raft.state().node(name).is_some() && liveness != NodeLiveness::Gone);
    }
    match raft.status().members.into_iter().find(|member| member.name == name.as_str()) {
        // Probe the coordinator, because heartbeats would show it as healthy for a while after it
        // lost its disk.
        Some(member) => {
            Ok(member.id == raft.identity().id || is_up(raft.dialer(), &member.address).await)
        }
        None => Ok(false),
    }
}

/// Returns this coordinator's TLS credentials. Refuses enrollment while plaintext is accepted,
/// because anyone could then create a join token.
fn credentials(leader: &LeaderHandle) -> Result<&MemberCredentials, Status> {
    let raft = leader.handle();
    if let Some(credentials) = raft.dialer().credentials()
        && is_enforced(raft)
    {
        return Ok(credentials);
    }
    Err(error::refused(
        "cluster",
        "enrollment is available only if the coordinators require TLS",
        "start the member without a join token, or secure the cluster: see docs/guides/tls.md",
    ))
}

fn token_role(role: CertificateRole) -> TokenRole {
    match role {
        CertificateRole::Coordinator => TokenRole::Coordinator,
        CertificateRole::Node => TokenRole::Node,
    }
}
