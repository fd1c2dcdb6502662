//! Tokens for Amazon MSK and Amazon RDS, which are URLs presigned with Signature Version 4.

mod credentials;

use std::sync::Once;
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{
    SignableBody, SignableRequest, SignatureLocation, SigningSettings, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use tidewire_shared::documents::spec::AwsIam;
use tidewire_shared::{Fault, FaultKind, Secret};

use crate::{CredentialCache, LoginToken, escaped};

/// The lifetime of a token, which is the longest that MSK and RDS accept.
const LIFETIME: Duration = Duration::from_secs(900);

/// EKS Pod Identity sets this variable in each pod.
const POD_IDENTITY_VARIABLE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";

static POD_IDENTITY_WARNING: Once = Once::new();
static MSK_TOKENS: CredentialCache<(AwsIam, Credentials), Secret> = CredentialCache::empty();

/// Returns a bearer token for the brokers of Amazon MSK.
///
/// # Errors
/// `NodeState` if the node may not use its own identity or a secret is missing, `TargetLogin` if
/// there are no credentials or STS rejects them, and `TargetUnreachable` if their provider is
/// unavailable.
pub fn msk_token(settings: &AwsIam) -> Result<LoginToken, Fault> {
    let credentials = credentials::get(settings)?;
    if changes_principal(settings, std::env::var_os(POD_IDENTITY_VARIABLE).is_some()) {
        POD_IDENTITY_WARNING.call_once(|| {
            tracing::warn!(
                "EKS Pod Identity changes its session name at each renewal, and MSK then refuses to \
                 reauthenticate open connections; set awsIam.role to a role that the pod may assume"
            );
        });
    }
    MSK_TOKENS.get((settings.clone(), credentials.clone()), || {
        Signer { credentials, region: &settings.region, time: SystemTime::now() }.msk()
    })
}

/// Whether the AWS session name changes with each renewal of the credentials. It does with EKS Pod
/// Identity, unless the settings specify an access key or a role, whose session name is fixed.
fn changes_principal(settings: &AwsIam, has_pod_identity: bool) -> bool {
    has_pod_identity && settings.role.is_none() && settings.access_key_id.is_none()
}

/// Returns a new password for `user` on the Amazon RDS server at `address`, which is `host:port`.
///
/// # Errors
/// As for [`msk_token`].
pub fn rds_token(settings: &AwsIam, address: &str, user: &str) -> Result<LoginToken, Fault> {
    let credentials = credentials::get(settings)?;
    Signer { credentials, region: &settings.region, time: SystemTime::now() }.rds(address, user)
}

pub(crate) fn report_rejection(token: &Secret) {
    credentials::renew_early(|current| is_signed_with(token, current));
    MSK_TOKENS.renew_early(|current| current == token);
}

/// Whether the URL in `token` names the access key of `credentials`. Each AWS session has its own
/// access key.
fn is_signed_with(token: &Secret, credentials: &Credentials) -> bool {
    // Only the tokens for MSK are encoded.
    let url = URL_SAFE_NO_PAD.decode(token.expose()).unwrap_or_else(|_| token.expose().into());
    let parameter = format!("&X-Amz-Credential={}%2F", escaped(credentials.access_key_id()));
    String::from_utf8_lossy(&url).contains(&parameter)
}

struct Signer<'a> {
    credentials: Credentials,
    region: &'a str,
    time: SystemTime,
}

impl Signer<'_> {
    fn msk(&self) -> Result<LoginToken, Fault> {
        let url =
            format!("https://kafka.{}.amazonaws.com/?Action=kafka-cluster%3AConnect", self.region);
        let signature = self.signature("kafka-cluster", &url)?;
        let agent = concat!("tidewire%2F", env!("CARGO_PKG_VERSION"));
        Ok(self.token(URL_SAFE_NO_PAD.encode(format!("{url}{signature}&User-Agent={agent}"))))
    }

    fn rds(&self, address: &str, user: &str) -> Result<LoginToken, Fault> {
        let url =
            format!("{}/?Action=connect&DBUser={}", address.to_ascii_lowercase(), escaped(user));
        let signature = self.signature("rds-db", &format!("https://{url}"))?;
        Ok(self.token(url + &signature))
    }

    fn token(&self, text: String) -> LoginToken {
        let end = self.time + LIFETIME;
        LoginToken {
            value: Secret::new(text),
            expires_at: self.credentials.expiry().map_or(end, |expiry| expiry.min(end)),
        }
    }

    /// Returns the query parameters that sign a GET request for `url`, each after an `&`.
    fn signature(&self, service: &str, url: &str) -> Result<String, Fault> {
        let mut settings = SigningSettings::default();
        settings.signature_location = SignatureLocation::QueryParams;
        settings.expires_in = Some(LIFETIME);
        let identity = self.credentials.clone().into();
        let parameters = SigningParams::builder()
            .identity(&identity)
            .region(self.region)
            .name(service)
            .time(self.time)
            .settings(settings)
            .build()
            .map_err(|_| signing_fault())?;
        let request = SignableRequest::new("GET", url, std::iter::empty(), SignableBody::empty())
            .map_err(|_| signing_fault())?;
        let (instructions, _) =
            sign(request, &parameters.into()).map_err(|_| signing_fault())?.into_parts();
        Ok(instructions
            .params()
            .iter()
            .map(|(name, value)| format!("&{name}={}", escaped(value)))
            .collect())
    }
}

fn signing_fault() -> Fault {
    Fault::new(FaultKind::Configuration, "awsIam", "cannot sign a token")
        .remedy("check the region and the host names")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The order of parameters is not signed, and each signer names itself.
    fn parts(url: &str) -> BTreeSet<String> {
        url.split(['?', '&'])
            .filter(|it| !it.starts_with("User-Agent="))
            .map(str::to_owned)
            .collect()
    }

    fn decoded(token: &str) -> String {
        String::from_utf8(URL_SAFE_NO_PAD.decode(token).unwrap()).unwrap()
    }

    #[test]
    fn pod_identity_needs_a_role_to_keep_its_principal() {
        let mut settings: AwsIam = serde_json::from_str(r#"{"region": "eu-west-1"}"#).unwrap();
        assert!(changes_principal(&settings, true) && !changes_principal(&settings, false));
        settings.role = Some("arn:aws:iam::123456789012:role/tidewire".to_owned());
        assert!(!changes_principal(&settings, true));
    }

    #[test]
    fn a_token_identifies_the_credentials_that_signed_it() {
        let credentials = |id| Credentials::new(id, "made-up-secret", None, None, "test");
        let signer = Signer {
            credentials: credentials("MADEUPKEY2"),
            region: "eu-west-1",
            time: SystemTime::UNIX_EPOCH,
        };
        for token in [signer.msk().unwrap(), signer.rds("db:5432", "app").unwrap()] {
            let verdicts = ["MADEUPKEY", "MADEUPKEY2", "MADEUPKEY3"]
                .map(|id| is_signed_with(&token.value, &credentials(id)));
            assert_eq!(verdicts, [false, true, false]);
        }
    }

    #[test]
    fn tokens_equal_those_of_the_aws_signers() {
        let fixture: serde_json::Value =
            serde_json::from_str(include_str!("../fixtures/aws-tokens.json")).unwrap();
        let cases = fixture["cases"].as_array().unwrap();
        assert_eq!(cases.len(), 2);
        for case in cases {
            let text = |key: &str| case[key].as_str().unwrap();
            let session = case["sessionToken"].as_str().map(str::to_owned);
            let credentials = Credentials::new(
                text("accessKeyId"),
                text("secretAccessKey"),
                session,
                None,
                "test",
            );
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(case["time"].as_u64().unwrap());
            let signer = Signer { credentials, region: text("region"), time };
            assert_eq!(
                parts(&decoded(signer.msk().unwrap().value.expose())),
                parts(&decoded(text("msk")))
            );
            let rds = signer.rds(text("address"), text("user")).unwrap();
            assert_eq!(parts(rds.value.expose()), parts(text("rds")));
            assert_eq!(rds.expires_at, time + LIFETIME);
        }
    }
}
