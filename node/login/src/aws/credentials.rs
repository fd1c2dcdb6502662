//! Finds AWS credentials: an access key from the document or the node's own identity, and
//! optionally a role.

use std::error::Error;
use std::time::{Duration, SystemTime};

use aws_config::retry::RetryConfig;
use aws_config::sts::AssumeRoleProvider;
use aws_config::{BehaviorVersion, Region};
use aws_credential_types::Credentials;
use aws_credential_types::provider::ProvideCredentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_smithy_http_client::tls::Provider;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use aws_smithy_types::error::ErrorMetadata;
use tidewire_secret::resolve;
use tidewire_shared::documents::spec::AwsIam;
use tidewire_shared::{Fault, FaultKind, SecretRef};

use crate::http::TIMEOUT;
use crate::{CredentialCache, ExpiringCredential};

/// How long credentials without an expiry are used, so that a changed profile is noticed.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(600);
/// The error codes with which STS asks for a retry.
const TRANSIENT: [&str; 4] =
    ["InternalFailure", "ServiceUnavailable", "Throttling", "ThrottlingException"];

static CREDENTIALS: CredentialCache<(AwsIam, Option<Credentials>), Credentials> =
    CredentialCache::empty();

/// Returns the credentials for `settings`. An access key without a role is used as it is. Other
/// credentials are requested and cached. Without an access key, the node must be allowed to use its
/// own identity.
pub(super) fn get(settings: &AwsIam) -> Result<Credentials, Fault> {
    let key = access_key(settings)?;
    match (&key, &settings.role) {
        (Some(key), None) => return Ok(key.clone()),
        (Some(_), Some(_)) => {}
        (None, _) => tidewire_secret::check_cloud_identity()?,
    }
    let cached = CREDENTIALS.get((settings.clone(), key.clone()), || {
        let value = block_on(load(settings, key)).map_err(|error| fault(settings, &error))?;
        Ok(ExpiringCredential {
            expires_at: value.expiry().unwrap_or_else(|| SystemTime::now() + DEFAULT_LIFETIME),
            value,
        })
    });
    cached.map(|credentials| credentials.value)
}

pub(super) fn renew_early(is_rejected: impl Fn(&Credentials) -> bool) {
    CREDENTIALS.renew_early(is_rejected);
}

fn access_key(settings: &AwsIam) -> Result<Option<Credentials>, Fault> {
    let session = resolve_trimmed(settings.session_token.as_ref());
    let id = resolve_trimmed(settings.access_key_id.as_ref())?;
    let secret = resolve_trimmed(settings.secret_access_key.as_ref())?;
    let session = session?;
    Ok(id.zip(secret).map(|(id, secret)| Credentials::new(id, secret, session, None, "document")))
}

fn resolve_trimmed(setting: Option<&SecretRef>) -> Result<Option<String>, Fault> {
    let Some(secret) = setting else { return Ok(None) };
    Ok(Some(resolve(secret)?.expose().trim().to_owned()))
}

async fn load(
    settings: &AwsIam,
    key: Option<Credentials>,
) -> Result<Credentials, CredentialsError> {
    let client = aws_smithy_http_client::Builder::new()
        .tls_provider(Provider::Rustls(CryptoMode::Ring))
        .build_https();
    let mut loader = aws_config::defaults(BehaviorVersion::latest())
        .region(Region::new(settings.region.clone()))
        .retry_config(RetryConfig::disabled())
        .http_client(client);
    if let Some(key) = key {
        loader = loader.credentials_provider(key);
    }
    let config = loader.load().await;
    match (&settings.role, config.credentials_provider()) {
        (Some(role), _) => {
            let provider =
                AssumeRoleProvider::builder(role).session_name("tidewire").configure(&config);
            provider.build().await.provide_credentials().await
        }
        (None, Some(provider)) => provider.provide_credentials().await,
        (None, None) => Err(CredentialsError::not_loaded_no_source()),
    }
}

/// Runs `load` to its end on a new thread, because the caller's thread may belong to another
/// runtime.
fn block_on(
    load: impl Future<Output = Result<Credentials, CredentialsError>> + Send,
) -> Result<Credentials, CredentialsError> {
    std::thread::scope(|scope| scope.spawn(|| run_on_new_runtime(load)).join())
        .unwrap_or_else(|_| Err(CredentialsError::unhandled("the provider panicked")))
}

fn run_on_new_runtime(
    load: impl Future<Output = Result<Credentials, CredentialsError>>,
) -> Result<Credentials, CredentialsError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(CredentialsError::unhandled)?;
    let result = runtime.block_on(async { tokio::time::timeout(TIMEOUT, load).await });
    runtime.shutdown_background();
    result.unwrap_or_else(|_| Err(CredentialsError::provider_timed_out(TIMEOUT)))
}

/// Converts a provider's error. Of an STS error, only the code is reported, because the message can
/// quote a session token.
fn fault(settings: &AwsIam, error: &CredentialsError) -> Fault {
    let causes =
        || std::iter::successors(Some(error as &(dyn Error + 'static)), |&cause| cause.source());
    let code = causes().find_map(|cause| cause.downcast_ref::<ErrorMetadata>()?.code());
    let is_unset = causes().any(|cause| {
        matches!(
            cause.downcast_ref(),
            Some(
                CredentialsError::CredentialsNotLoaded(_)
                    | CredentialsError::InvalidConfiguration(_)
            )
        )
    });
    let sts = format!("AWS STS in {}", settings.region);
    match code.filter(|code| !TRANSIENT.contains(code)) {
        Some(code) => {
            let role = settings.role.as_deref().unwrap_or("of the node");
            Fault::new(FaultKind::TargetLogin, sts, format!("refused the role {role}: {code:.64}"))
                .remedy("check the access key, and allow sts:AssumeRole for its identity in the role's trust policy")
        }
        None if is_unset => Fault::new(FaultKind::TargetLogin, "the node's AWS identity", "is not configured, or its settings are invalid")
            .remedy("give the node an instance profile, a pod identity, a profile or AWS_ACCESS_KEY_ID, or set awsIam.accessKeyId"),
        None => {
            let object = if settings.role.is_some() { sts } else { "the provider of the node's AWS identity".to_owned() };
            Fault::new(FaultKind::TargetUnreachable, object, "is unavailable, or gave no credentials")
                .remedy("check that the node can reach it; for another STS endpoint, set AWS_ENDPOINT_URL_STS on the node")
        }
    }
}
