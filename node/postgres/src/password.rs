//! A role's password, which is either fixed or a token that each connection obtains.

use tidewire_login::{at_source, aws, oauth};
use tidewire_shared::documents::spec::{PostgresSource, TokenSource};
use tidewire_shared::{Fault, FaultKind, Remedy, Secret};

use crate::session::PostgresHost;

pub(crate) enum PasswordSource {
    None,
    Fixed(Secret),
    Token(Box<TokenSource>),
}

impl PasswordSource {
    pub(crate) fn new(spec: &PostgresSource) -> Result<Self, Fault> {
        Ok(match (&spec.password_token, &spec.password) {
            (Some(source), _) => Self::Token(source.clone()),
            (None, Some(reference)) => Self::Fixed(tidewire_secret::resolve(reference)?),
            (None, None) => Self::None,
        })
    }

    /// Returns the password with which `user` can log in on `host` now.
    pub(crate) async fn get(
        &self,
        host: &PostgresHost,
        user: &str,
    ) -> Result<Option<Secret>, Fault> {
        let (source, address, user) = match self {
            Self::None => return Ok(None),
            Self::Fixed(password) => return Ok(Some(password.clone())),
            Self::Token(source) => (source.clone(), host.to_string(), user.to_owned()),
        };
        let token = tokio::task::spawn_blocking(move || match &*source {
            TokenSource::OAuth(settings) => oauth::token(settings),
            TokenSource::AwsIam(settings) => aws::rds_token(settings, &address, &user),
        });
        let token =
            token.await.map_err(|error| Fault::new(FaultKind::Internal, "token request", error))?;
        Ok(Some(token.map_err(at_source)?.value))
    }

    /// Handles the error of a login with `password`. If the server has rejected a token, the next
    /// login gets a new token.
    pub(crate) fn rejected(&self, password: Option<&Secret>, fault: Fault) -> Fault {
        let (Self::Token(source), Some(token), FaultKind::SourceLogin) =
            (self, password, fault.kind)
        else {
            return fault;
        };
        tidewire_login::report_rejection(token);
        let hint = match **source {
            TokenSource::OAuth(_) => {
                "check that the role belongs to the token's identity, and oauth.scope"
            }
            TokenSource::AwsIam(_) => {
                "grant rds_iam to the role and rds-db:connect to the AWS identity, list the server's own endpoint in hosts, and set rds.iam_auth_for_replication to 1"
            }
        };
        let remedy = Remedy::from(hint).or(&fault.remedy);
        fault.remedy(remedy)
    }
}
