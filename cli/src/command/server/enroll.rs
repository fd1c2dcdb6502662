//! Obtains a server's certificate with a join token at its first start, and reuses it afterwards.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use tidewire_client::{CommandError, Enrollment, ExitStatus};
use tidewire_coordinator::CoordinatorConfig;
use tidewire_node::NodeConfig;
use tidewire_proto::enroll::v1::{EnrollRequest, EnrollResponse};
use tidewire_shared::Remedy;
use tidewire_tls::issue::{IssuedCertificate, MemberCertificate, SigningRequest};
use tidewire_tls::{CertificateRole, MemberCredentials, TlsConfig};

use crate::cert_dir::{self, CA_KEY, CERT, SECRET_KEY};
use crate::command::block_on;
use crate::connect;
use crate::join_token::{self, JoinToken};
use crate::private_file;
use crate::target::TokenText;

/// How long to retry while the cluster is unreachable.
const ENROLL_TIMEOUT: Duration = Duration::from_mins(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The settings of either server that concern enrollment.
struct Applicant<'a> {
    role: CertificateRole,
    name: &'a str,
    host: &'a str,
    coordinators: &'a [String],
    dir: &'a Path,
    data_dir: Option<&'a Path>,
    token: Option<&'a TokenText>,
    token_file: Option<&'a Path>,
}

/// Enrolls the coordinator if necessary, and points `config` at its stored credentials.
pub(crate) fn coordinator(
    config: &mut CoordinatorConfig,
    token: Option<&TokenText>,
) -> Result<(), CommandError> {
    let token_file = config.join_token_file.as_deref();
    let requested =
        is_requested(config.tls.as_ref(), config.cert_dir.as_deref(), token, token_file)?;
    let dir = config.cert_dir.clone().unwrap_or_else(|| config.data_dir.join("tls"));
    // A restart without the token must not fall back to plaintext.
    let enrolled = config.tls.is_none() && dir.join(CERT).exists();
    if !requested && !enrolled {
        return Ok(());
    }

    let address = config.advertise.as_ref().unwrap_or(&config.listen);
    let (host, _) = address.rsplit_once(':').unwrap_or_default();
    let coordinators: Vec<_> = config.join.iter().chain(config.peers.values()).cloned().collect();
    if !enrolled && matches!(host, "0.0.0.0" | "[::]") {
        return Err(super::missing("coordinator", "advertise"));
    }

    let role = CertificateRole::Coordinator;
    let name = &config.name;
    let data_dir = Some(&*config.data_dir);
    let applicant = Applicant {
        role,
        name,
        host,
        coordinators: &coordinators,
        dir: &dir,
        data_dir,
        token,
        token_file,
    };
    config.tls = Some(applicant.credentials()?);

    let stored = |name| Some(dir.join(name)).filter(|file| file.exists());
    config.ca_key_file = config.ca_key_file.take().or_else(|| stored(CA_KEY));
    config.secret_key_file = config.secret_key_file.take().or_else(|| stored(SECRET_KEY));
    Ok(())
}

/// Enrolls the node if necessary, and points `config` at its stored credentials.
pub(crate) fn node(config: &mut NodeConfig, token: Option<&TokenText>) -> Result<(), CommandError> {
    let dir = config.cert_dir.as_deref();
    let token_file = config.join_token_file.as_deref();
    if is_requested(config.tls.as_ref(), dir, token, token_file)? {
        let dir = dir.ok_or_else(|| super::missing("node", "certDir"))?;
        let role = CertificateRole::Node;
        let name = config.name.as_str();
        let coordinators = &config.coordinators;
        let applicant = Applicant {
            role,
            name,
            host: "",
            coordinators,
            dir,
            data_dir: None,
            token,
            token_file,
        };
        config.tls = Some(applicant.credentials()?);
    }
    Ok(())
}

/// Whether the settings ask for enrollment. Fails if they also configure a certificate.
fn is_requested(
    tls: Option<&TlsConfig>,
    dir: Option<&Path>,
    token: Option<&TokenText>,
    token_file: Option<&Path>,
) -> Result<bool, CommandError> {
    let requested = dir.is_some() || token.is_some() || token_file.is_some();
    if requested && tls.is_some() {
        return Err(CommandError::invalid(
            "tls",
            "cannot be combined with a join token or certDir",
        )
        .remedy(
            Remedy::from(
                "to enroll, remove the `tls` key from the configuration file, or the flags \
                 --ca, --cert and --key",
            )
            .or("remove the enrollment settings to keep the configured certificate"),
        ));
    }
    Ok(requested)
}

impl Applicant<'_> {
    /// Returns the TLS settings for the stored certificate. Enrolls first if that certificate is
    /// missing or has expired.
    fn credentials(&self) -> Result<TlsConfig, CommandError> {
        let tls = cert_dir::tls_config(self.dir);
        let problem = if !tls.cert.exists() {
            "does not exist"
        } else if self.expiry(&tls)? <= SystemTime::now() {
            "has expired"
        } else {
            tracing::info!(file = %tls.cert.display(), "using the stored certificate");
            return Ok(tls);
        };
        let token = TokenText::read(self.token, self.token_file)?.ok_or_else(|| {
            CommandError::invalid(format!("certificate {}", tls.cert.display()), problem).remedy(
                "enroll with --join-token-file and a token from `tidewire cluster join-token`",
            )
        })?;
        block_on(self.enroll(&join_token::decode(&token)?))?;
        Ok(tls)
    }

    fn expiry(&self, tls: &TlsConfig) -> Result<SystemTime, CommandError> {
        // Prefer `load_in`, which also finds the renewed copy of a read-only certificate. It fails
        // for an expired certificate, so fall back to reading the file.
        Ok(match MemberCredentials::load_in(self.data_dir, tls, self.role, self.name) {
            Ok(credentials) => credentials.certificate().expires,
            Err(_) => MemberCertificate::read(&tls.cert)?.expires,
        })
    }

    async fn enroll(&self, token: &JoinToken) -> Result<(), CommandError> {
        if self.coordinators.is_empty() {
            return Err(super::missing("coordinator", "join"));
        }
        private_file::create_dir(self.dir)?;
        let SigningRequest { request, key } = SigningRequest::generate()?;
        let response = self.request(token, request).await?;
        for (name, text) in [(CA_KEY, response.ca_key), (SECRET_KEY, response.secret_key)] {
            if let Some(text) = text {
                private_file::replace(&self.dir.join(name), text)?;
            }
        }
        let issued = IssuedCertificate { cert: response.certificate, key };
        cert_dir::store_member(self.dir, &response.ca_certificates, &issued)?;
        tracing::info!(dir = %self.dir.display(), "enrolled and stored the certificate");
        Ok(())
    }

    async fn request(
        &self,
        token: &JoinToken,
        signing_request: String,
    ) -> Result<EnrollResponse, CommandError> {
        let client = connect::for_enrollment(self.coordinators, token)?;
        let role = self.role.to_string();
        let name = self.name.into();
        let host = self.host.into();
        let request = EnrollRequest { role, name, signing_request, host };
        let deadline = Instant::now() + ENROLL_TIMEOUT;
        loop {
            match client.call("enrollment", request.clone(), Enrollment::enroll).await {
                Err(failure) if failure.exit == ExitStatus::Unreachable => {
                    if Instant::now() >= deadline {
                        return Err(failure.remedy("check the coordinators and their addresses"));
                    }
                    tracing::warn!(error = failure.message, "cannot enroll yet; retrying");
                }
                outcome => return outcome,
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
