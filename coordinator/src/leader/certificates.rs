//! Collects the members' certificate reports on the leader, renews the certificates that are due,
//! and warns about expiring certificates that need an operator.
//!
//! Every member reports every few seconds, so a new leader soon knows all that are running.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use tidewire_coordinator_core::state::revocation::MemberName;
use tidewire_coordinator_core::{CommandKind, RaftCommand};
use tidewire_proto::cluster_id::request_for;
use tidewire_proto::enroll::v1::RenewCertificateRequest;
use tidewire_proto::enroll::v1::enrollment_service_client::EnrollmentServiceClient;
use tidewire_shared::{Fault, NodeName};
use tidewire_tls::issue::{CertificateAuthority, MemberCertificate};
use tidewire_tls::{CertificateExpiry, CertificateRole, EXPIRY_WARNING};
use tonic::Status;

use super::LeaderHandle;
use crate::config::CoordinatorConfig;
use crate::raft::RaftHandle;
use crate::{clock, error};

/// Returns the name under which the replicated state knows a member.
pub(crate) fn member_name(role: CertificateRole, name: NodeName) -> MemberName {
    match role {
        CertificateRole::Coordinator => MemberName::Coordinator(name),
        CertificateRole::Node => MemberName::Node(name),
    }
}

/// The CA certificate and its key. They are read for each use, so they can be replaced at any time.
#[derive(Clone, Debug)]
pub(crate) struct AuthorityFiles(Option<(PathBuf, PathBuf)>);

impl AuthorityFiles {
    pub(crate) fn of(config: &CoordinatorConfig) -> Self {
        Self(config.tls.as_ref().map(|tls| tls.ca.clone()).zip(config.ca_key_file.clone()))
    }

    /// Loads the CA from its files. Returns `None` if this coordinator has no CA key.
    pub(crate) fn load(&self) -> Option<Result<CertificateAuthority, Fault>> {
        self.0.as_ref().map(|(ca, key)| CertificateAuthority::load(ca, key))
    }
}

/// Who renews a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Renewal {
    Automatic,
    /// An operator has to renew the certificate: the leader lacks the key of its CA, or the CA
    /// expires no later than the certificate.
    Manual,
    /// The member runs with a renewed certificate, but its configured file still holds an older
    /// certificate, which an operator has to replace.
    NotStored,
}

/// A member's latest report.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    /// The certificate that the member presented.
    pub(crate) certificate: Arc<MemberCertificate>,
    pub(crate) expiry: CertificateExpiry,
    pub(crate) renewal: Renewal,
    term: u64,
    /// The renewal of `certificate`. It is sent again if the member keeps asking, so that one
    /// member cannot fill the audit log.
    renewed: Option<String>,
}

/// The reports of the current members in the current term.
#[derive(Debug, Default)]
pub(super) struct CertificateReports(Mutex<BTreeMap<MemberName, Report>>);

impl CertificateReports {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<MemberName, Report>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether a coordinator or node belongs to the cluster.
pub(crate) fn is_member(raft: &RaftHandle, member: &MemberName) -> bool {
    match member {
        MemberName::Node(name) => raft.state().node(name).is_some(),
        MemberName::Coordinator(name) => {
            raft.status().members.iter().any(|member| member.name == name.as_str())
        }
    }
}

/// The loop that renews this coordinator's certificate.
pub(crate) struct CertificateRenewer {
    pub(crate) leader: LeaderHandle,
}

impl CertificateRenewer {
    /// Reports this coordinator's certificate to the leader, and installs its renewals.
    pub(crate) async fn run(self, authority: AuthorityFiles) {
        let dialer = self.leader.handle().dialer();
        if let Some(credentials) = dialer.credentials()
            && dialer.uses_tls()
        {
            credentials
                .keep_renewed(|expiry| {
                    self.report_own(&authority, credentials.certificate(), expiry)
                })
                .await;
        }
    }

    async fn report_own(
        &self,
        authority: &AuthorityFiles,
        certificate: Arc<MemberCertificate>,
        expiry: CertificateExpiry,
    ) -> Result<Option<String>, Status> {
        let raft = self.leader.handle();
        let name = self.leader.handle().identity().name.clone();
        let leader = raft.leader().ok_or_else(|| error::not_leader(None))?;
        if leader.name == name {
            let member = MemberName::Coordinator(tidewire_proto::convert::parsed("name", &name)?);
            return self.leader.renew_certificate(authority, member, certificate, expiry).await;
        }
        let channel = raft.dialer().channel(&leader.address);
        let channel = channel.map_err(|fault| Status::unavailable(fault.message))?;
        let CertificateExpiry { certificate: expires_at_s, ca: ca_expires_at_s } = expiry;
        let request = RenewCertificateRequest { name, expires_at_s, ca_expires_at_s };
        let request = request_for(Some(&raft.identity().cluster), request);
        let response = EnrollmentServiceClient::new(channel).renew_certificate(request).await?;
        Ok(response.into_inner().certificate)
    }
}

impl LeaderHandle {
    /// Returns the reports of the current members.
    pub(crate) fn certificate_reports(&self) -> BTreeMap<MemberName, Report> {
        let term = self.handle().leader_term();
        let mut reports = self.certificates.lock().clone();
        reports
            .retain(|member, report| Some(report.term) == term && is_member(self.handle(), member));
        reports
    }

    /// Records a member's report. Returns a new certificate once half of its lifetime has passed.
    pub(crate) async fn renew_certificate(
        &self,
        authority: &AuthorityFiles,
        member: MemberName,
        certificate: Arc<MemberCertificate>,
        expiry: CertificateExpiry,
    ) -> Result<Option<String>, Status> {
        let raft = self.handle();
        let term = raft.leader_term().ok_or_else(|| error::not_leader(None))?;
        if !is_member(raft, &member) {
            let message = "is not a member of the cluster";
            let remedy = "let it join first";
            return Err(error::refused(&member.to_string(), message, remedy));
        }

        let authority = authority.load().and_then(Result::ok);
        let authority = authority.filter(|authority| authority.can_extend(&certificate));
        let earlier = self.certificates.lock().get(&member).cloned();
        if earlier.is_none() {
            // Drop the reports of former members. Only a new entry can make the map outgrow the
            // membership.
            self.certificates.lock().retain(|member, _| is_member(raft, member));
        }

        let mut renewed = earlier
            .filter(|report| report.certificate == certificate)
            .and_then(|report| report.renewed);
        let is_due = certificate.expires <= SystemTime::now() + certificate.lifetime / 2;
        if is_due
            && renewed.is_none()
            && let Some(authority) = authority.as_ref()
        {
            let pem = authority.renew(&certificate, certificate.lifetime);
            renewed =
                Some(pem.map_err(|fault| {
                    error::refused(&fault.object, &fault.message, &fault.remedy)
                })?);
            audit_renewal(raft, &member).await?;
        }

        // `expiry` describes the member's configured file, and `certificate` is the one that it
        // runs with.
        let renewal = match authority {
            None => Renewal::Manual,
            Some(_) if time_of(expiry.certificate) < certificate.expires => Renewal::NotStored,
            Some(_) => Renewal::Automatic,
        };
        let report = Report { certificate, expiry, renewal, term, renewed: renewed.clone() };
        self.certificates.lock().insert(member, report);
        Ok(renewed)
    }
}

async fn audit_renewal(raft: &RaftHandle, member: &MemberName) -> Result<(), Status> {
    let object = member.to_string();
    let action = "renew certificate".to_owned();
    let kind = CommandKind::RecordAction { object, action, refused: None };
    match raft.propose(RaftCommand::internal(clock::wall_now(), kind)).await {
        Ok(_) => Ok(()),
        Err(failure) => Err(error::propose_failed(raft, "cluster", failure).await),
    }
}

fn timestamp(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX)
}

fn time_of(seconds: i64) -> SystemTime {
    timestamp(seconds).into()
}

/// Describes the certificates that need an operator, with one warning per remedy.
pub(crate) fn warnings(reports: &BTreeMap<MemberName, Report>, now: SystemTime) -> Vec<String> {
    let mut expiring = BTreeMap::<_, (i64, Vec<String>)>::new();
    let mut note = |advice, member: &MemberName, at: i64, margin: Duration| {
        if time_of(at) < now + margin {
            let (earliest, members) = expiring.entry(advice).or_insert_with(|| (at, Vec::new()));
            *earliest = at.min(*earliest);
            members.push(member.to_string());
        }
    };

    for (member, Report { certificate, expiry, renewal, .. }) in reports {
        let (margin, remedy) = match renewal {
            // The margin shrinks with the lifetime, so that a short-lived certificate is not always
            // warned about.
            Renewal::Automatic => (
                EXPIRY_WARNING.min(certificate.lifetime / 3),
                "its automatic renewal is overdue, so check that the member runs and read its log",
            ),
            Renewal::Manual => (
                EXPIRY_WARNING,
                "the leader cannot renew it, so use `tidewire cluster renew-cert` or your own CA",
            ),
            Renewal::NotStored => (
                EXPIRY_WARNING,
                "its renewal is not in the configured file, so update that file with `tidewire \
                 cluster renew-cert`",
            ),
        };
        note(("certificate", remedy), member, expiry.certificate, margin);
        let remedy = "replace the CA as docs/guides/tls.md describes";
        note(("CA certificate", remedy), member, expiry.ca, EXPIRY_WARNING);
    }

    let mut warnings = Vec::new();
    for ((kind, remedy), (earliest, members)) in expiring {
        let members = members.join(", ");
        let expiry = timestamp(earliest);
        warnings.push(format!("{members}: the {kind} is valid only until {expiry}; {remedy}"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use tidewire_tls::PeerIdentity;

    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    /// Counts the warnings about a certificate with this lifetime and these days left.
    fn count(renewal: Renewal, lifetime_days: u32, days_left: u32, ca_days_left: u32) -> usize {
        let (file, node) = (
            tempfile::NamedTempFile::new().unwrap(),
            PeerIdentity::new(CertificateRole::Node, "n1"),
        );
        let issued = CertificateAuthority::generate()
            .unwrap()
            .issue(&node, &[], DAY * lifetime_days)
            .unwrap();
        std::fs::write(&file, issued.cert).unwrap();
        let certificate = Arc::new(MemberCertificate::read(file.path()).unwrap());
        let [own, ca] = [days_left, ca_days_left].map(|days| i64::from(days) * 86_400);
        let expiry = CertificateExpiry { certificate: own, ca };
        let report = Report { certificate, expiry, renewal, term: 1, renewed: None };
        let reports = BTreeMap::from([(MemberName::Node("n1".parse().unwrap()), report)]);
        warnings(&reports, SystemTime::UNIX_EPOCH).len()
    }

    #[test]
    fn warns_a_month_ahead_unless_a_renewal_is_still_to_come() {
        for renewal in [Renewal::Automatic, Renewal::Manual, Renewal::NotStored] {
            assert_eq!(count(renewal, 365, 31, 31), 0);
            assert_eq!(count(renewal, 365, 29, 31), 1);
            assert_eq!(count(renewal, 365, 29, 29), 2);
        }
        assert_eq!(count(Renewal::Automatic, 9, 4, 99), 0);
        assert_eq!(count(Renewal::Automatic, 9, 2, 99), 1);
        assert_eq!(count(Renewal::Manual, 9, 4, 99), 1);
    }
}
