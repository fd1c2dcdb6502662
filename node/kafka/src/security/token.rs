//! OAUTHBEARER, which also carries the tokens of AWS_MSK_IAM.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use tidewire_login::{LoginToken, aws, oauth};
use tidewire_shared::documents::spec::TokenSource;
use tidewire_shared::{Fault, FaultKind};

use crate::ffi::NativeClient;
use crate::side::ClusterSide;

/// Returns the current token for the cluster on `side`.
///
/// # Errors
/// Fails if the token's issuer is unreachable or rejects the credentials.
pub fn obtain_token(source: &TokenSource, side: ClusterSide) -> Result<LoginToken, Fault> {
    let token = match source {
        TokenSource::OAuth(settings) => oauth::token(settings),
        TokenSource::AwsIam(settings) => aws::msk_token(settings),
    };
    if side == ClusterSide::Source { token.map_err(tidewire_login::at_source) } else { token }
}

/// Whether `token` should replace `current`. An endpoint may return the same opaque token with a
/// later expiry, which counts as newer once it has over 1.5 times as long left as `current`.
pub(super) fn is_newer(token: &LoginToken, current: &LoginToken) -> bool {
    token.value != current.value || time_left(token) / 3 > time_left(current) / 2
}

fn time_left(token: &LoginToken) -> Duration {
    token.expires_at.duration_since(SystemTime::now()).unwrap_or_default()
}

pub(super) fn install(
    client: &NativeClient,
    source: &TokenSource,
    token: &LoginToken,
) -> Result<(), Fault> {
    let extensions = match source {
        TokenSource::OAuth(settings) => &settings.extensions,
        TokenSource::AwsIam(_) => &BTreeMap::new(),
    };
    client.set_token(token, extensions).ok_or_else(|| {
        Fault::new(
            FaultKind::TargetLogin,
            "the token",
            "has expired, or it or an extension has invalid characters",
        )
        .remedy("check the node's clock and oauth.extensions")
    })
}
