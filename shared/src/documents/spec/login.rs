//! How clients authenticate: SASL mechanisms, and the sources of short-lived tokens.

use std::collections::BTreeMap;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::HostPort;
use crate::documents::channel::origin;
use crate::documents::schema::{Pem, Property, needs, only_with};
use crate::documents::secret::SecretRef;

/// How a client authenticates with SASL, with one variant for each kind of credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "SaslKeys", into = "SaslKeys")]
pub enum Sasl {
    /// PLAIN or SCRAM.
    Password(SaslPassword),
    /// OAUTHBEARER or AWS_MSK_IAM.
    Token(Box<TokenSource>),
    /// GSSAPI.
    Kerberos(Kerberos),
}

impl Sasl {
    /// Returns the mechanism.
    #[must_use]
    pub fn mechanism(&self) -> SaslMechanism {
        match self {
            Self::Password(login) => login.mechanism,
            Self::Token(source) => match **source {
                TokenSource::OAuth(_) => SaslMechanism::OauthBearer,
                TokenSource::AwsIam(_) => SaslMechanism::AwsMskIam,
            },
            Self::Kerberos(_) => SaslMechanism::Gssapi,
        }
    }

    /// Returns the user, principal, client ID or role, if the settings name one.
    #[must_use]
    pub fn account(&self) -> Option<&str> {
        match self {
            Self::Password(login) => Some(&login.user),
            Self::Token(source) => match &**source {
                TokenSource::OAuth(oauth) => oauth.client_id.as_deref(),
                TokenSource::AwsIam(aws) => aws.role.as_deref(),
            },
            Self::Kerberos(kerberos) => Some(&kerberos.principal),
        }
    }
}

/// The credentials for PLAIN or SCRAM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SaslPassword {
    /// Authentication mechanism.
    pub mechanism: SaslMechanism,
    /// User name.
    pub user: String,
    /// Password.
    pub password: SecretRef,
}

/// SASL credentials. The mechanism decides which of the other keys are required.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "Sasl", extend("required" = ["mechanism", "user", "password", "oauth", "awsIam", "kerberos"]))]
pub struct SaslKeys {
    /// Authentication mechanism.
    pub mechanism: SaslMechanism,
    /// User name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = only_with("mechanism", SaslMechanism::WITH_PASSWORD))]
    pub user: Option<String>,
    /// Password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = only_with("mechanism", SaslMechanism::WITH_PASSWORD))]
    pub password: Option<SecretRef>,
    /// The source of bearer tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = only_with("mechanism", [SaslMechanism::OauthBearer]))]
    pub oauth: Option<OAuth>,
    /// The AWS identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = only_with("mechanism", [SaslMechanism::AwsMskIam]))]
    pub aws_iam: Option<AwsIam>,
    /// The Kerberos identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = only_with("mechanism", [SaslMechanism::Gssapi]))]
    pub kerberos: Option<Kerberos>,
}

impl From<Sasl> for SaslKeys {
    fn from(sasl: Sasl) -> Self {
        let keys = Self {
            mechanism: sasl.mechanism(),
            user: None,
            password: None,
            oauth: None,
            aws_iam: None,
            kerberos: None,
        };
        match sasl {
            Sasl::Password(SaslPassword { user, password, .. }) => {
                Self { user: Some(user), password: Some(password), ..keys }
            }
            Sasl::Token(source) => match *source {
                TokenSource::OAuth(oauth) => Self { oauth: Some(oauth), ..keys },
                TokenSource::AwsIam(aws) => Self { aws_iam: Some(aws), ..keys },
            },
            Sasl::Kerberos(kerberos) => Self { kerberos: Some(kerberos), ..keys },
        }
    }
}

impl TryFrom<SaslKeys> for Sasl {
    type Error = &'static str;

    fn try_from(keys: SaslKeys) -> Result<Self, Self::Error> {
        let SaslKeys { mechanism, user, password, oauth, aws_iam, kerberos } = keys;
        let mismatch = "needs the credentials of its mechanism, and no others";
        let sasl = match (user, password, oauth, aws_iam, kerberos) {
            (user, Some(password), None, None, None)
                if SaslMechanism::WITH_PASSWORD.contains(&mechanism) =>
            {
                Self::Password(SaslPassword { mechanism, user: user.unwrap_or_default(), password })
            }
            (None, None, Some(oauth), None, None) => Self::Token(TokenSource::OAuth(oauth).into()),
            (None, None, None, Some(aws), None) => Self::Token(TokenSource::AwsIam(aws).into()),
            (None, None, None, None, Some(kerberos)) => Self::Kerberos(kerberos),
            _ => return Err(mismatch),
        };
        if sasl.mechanism() == mechanism { Ok(sasl) } else { Err(mismatch) }
    }
}

/// `sasl.mechanism`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SaslMechanism {
    /// Sends the password unhashed.
    #[serde(rename = "PLAIN")]
    Plain,
    /// SCRAM with SHA-256.
    #[serde(rename = "SCRAM-SHA-256")]
    ScramSha256,
    /// SCRAM with SHA-512.
    #[serde(rename = "SCRAM-SHA-512")]
    ScramSha512,
    /// Sends an OAuth 2 bearer token.
    #[serde(rename = "OAUTHBEARER")]
    OauthBearer,
    /// IAM access control of Amazon MSK.
    #[serde(rename = "AWS_MSK_IAM")]
    AwsMskIam,
    /// Kerberos.
    #[serde(rename = "GSSAPI")]
    Gssapi,
}

impl SaslMechanism {
    const WITH_PASSWORD: [Self; 3] = [Self::Plain, Self::ScramSha256, Self::ScramSha512];
}

/// Where short-lived tokens come from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TokenSource {
    /// An OAuth 2 access token, as for Microsoft Entra ID.
    #[serde(rename = "oauth")]
    OAuth(OAuth),
    /// A token that is signed with AWS credentials, as for Amazon RDS.
    #[serde(rename = "awsIam")]
    AwsIam(AwsIam),
}

/// An OAuth 2 client with the client credentials grant, or a token that another program renews.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct OAuth {
    /// The token endpoint. It must use HTTPS, unless it is on loopback.
    #[schemars(transform = needs("clientId"))]
    pub token_url: Option<String>,
    /// The client's ID.
    #[schemars(transform = needs("clientSecret"))]
    pub client_id: Option<String>,
    /// The client's secret.
    #[schemars(transform = needs("tokenUrl"))]
    pub client_secret: Option<SecretRef>,
    /// The scopes to request, separated by spaces.
    #[schemars(transform = needs("tokenUrl"))]
    pub scope: Option<String>,
    /// A token to use in place of an endpoint. A file is read again when it changes.
    pub token: Option<SecretRef>,
    /// SASL extensions, such as Confluent Cloud's `logicalCluster` and `identityPoolId`.
    #[schemars(with = "BTreeMap<String, Property>")]
    pub extensions: BTreeMap<String, String>,
    /// Certificates to trust for the endpoint; the system's and the public CAs when absent.
    #[schemars(with = "Option<Pem>", transform = needs("tokenUrl"))]
    pub ca: Option<SecretRef>,
    /// Password of the trust store in `ca`.
    #[schemars(transform = needs("ca"))]
    pub ca_password: Option<SecretRef>,
}

impl OAuth {
    /// Whether a client secret may be sent to `url`: with TLS, or without leaving the machine.
    #[must_use]
    pub fn is_private(url: &str) -> bool {
        let Some(origin) = origin(url) else { return false };
        let Some(authority) = origin.strip_prefix("http://") else { return true };
        let host = HostPort::parse(authority).map_or(authority, |parsed| parsed.host);
        host == "localhost"
            || host
                .trim_matches(['[', ']'])
                .parse::<IpAddr>()
                .is_ok_and(|address| address.is_loopback())
    }
}

/// An AWS identity. Without an access key, it is the node's own, which needs `allowCloudIdentity`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AwsIam {
    /// The region of the cluster or database, such as `eu-west-1`.
    pub region: String,
    /// The ARN of a role to assume.
    pub role: Option<String>,
    /// The ID of an access key. Without one, nodes use their own identity if they allow that.
    #[schemars(transform = needs("secretAccessKey"))]
    pub access_key_id: Option<SecretRef>,
    /// The secret of the access key.
    #[schemars(transform = needs("accessKeyId"))]
    pub secret_access_key: Option<SecretRef>,
    /// The session token of a temporary access key.
    #[schemars(transform = needs("accessKeyId"))]
    pub session_token: Option<SecretRef>,
}

/// A Kerberos principal with its keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Kerberos {
    /// The client's principal, such as `tidewire@EXAMPLE.COM`.
    pub principal: String,
    /// The path of its keytab on the nodes, which `allowFiles` must list.
    pub keytab: String,
    /// The first component of the brokers' principals.
    #[serde(default = "Kerberos::default_service_name")]
    pub service_name: String,
}

impl Kerberos {
    /// Returns the service name of most clusters.
    #[must_use]
    pub fn default_service_name() -> String {
        "kafka".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_sasl_has_no_variant_tag() {
        let stored = r#"{"mechanism":"SCRAM-SHA-256","user":"ann","password":{"env":"P"}}"#;
        let sasl: Sasl = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&sasl).unwrap(), stored);
        assert!(serde_json::from_str::<Sasl>(&stored.replace("SCRAM-SHA-256", "GSSAPI")).is_err());
    }

    #[test]
    fn plain_http_is_private_only_on_loopback() {
        for url in [
            "https://id.example/t",
            "http://localhost/t",
            "http://127.0.0.2:8/",
            "http://[::1]:8",
            "http://[::1]/t",
        ] {
            assert!(OAuth::is_private(url), "{url}");
        }
        for url in [
            "http://id.example",
            "http://localhost.example",
            "http://localhost:8@id.example",
            "http://127.0.0.1.example:80",
            "ftp://localhost",
        ] {
            assert!(!OAuth::is_private(url), "{url}");
        }
    }
}
