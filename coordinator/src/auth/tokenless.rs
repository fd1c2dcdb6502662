//! Decides at startup whom a coordinator admits without a token, and refuses to start where that
//! would be more than its operator has asked for.

use std::net::SocketAddr;

use tidewire_access::{TokenlessPolicy, is_loopback, secure_or_open};
use tidewire_shared::{Fault, FaultKind, Remedy};

use crate::config::CoordinatorConfig;
use crate::raft::start::RaftStores;

/// Returns the policy of a coordinator that has bound `address`.
///
/// # Errors
/// If other machines could reach a coordinator that requires no token, unless `allowAnyone` is set.
pub(crate) fn tokenless_policy(
    config: &CoordinatorConfig,
    address: SocketAddr,
) -> Result<TokenlessPolicy, Fault> {
    if config.requires_tokens() {
        return Ok(TokenlessPolicy::TokenRequired);
    }
    if config.allow_anyone {
        tracing::warn!("allowAnyone is set: anyone who can reach {address} is an administrator");
        return Ok(TokenlessPolicy::Anyone);
    }
    if is_loopback(address) {
        return TokenlessPolicy::trusted_users(address);
    }

    let (cause, remedy) = match &config.tls {
        None => ("has no certificate".to_owned(), secure_or_open()),
        Some(tls) => (
            format!("requires no token in tls.mode {}", tls.mode),
            Remedy::from("set tls.mode to require")
                .or("add --allow-anyone while a running cluster moves to TLS"),
        ),
    };
    let message = format!(
        "is not a loopback address, and the coordinator {cause}, so anyone who can reach it would \
         be an administrator"
    );
    Err(Fault::new(FaultKind::Configuration, &config.listen, message)
        .remedy(remedy.or("listen on a loopback address, such as 127.0.0.1:7400")))
}

/// Fails if a coordinator without a certificate, which ignores tokens, would serve a cluster that
/// has had some. `allowAnyone` does not lift this.
///
/// This is not checked again later: while a running cluster is secured, its first token reaches
/// the coordinators that have not been restarted yet.
pub(crate) async fn check_tokens_have_certificate(
    config: &CoordinatorConfig,
    stores: &mut RaftStores,
) -> Result<(), Fault> {
    if config.tls.is_some() {
        return Ok(());
    }
    let evidence = if stores.has_had_tokens().await? {
        format!("the cluster in {} has tokens", config.data_dir.display())
    } else if config.admin_token_hash.is_some() {
        "adminTokenHash gives the cluster a token".to_owned()
    } else {
        return Ok(());
    };

    let message =
        format!("has no certificate, but {evidence}, and must not be served without them");
    let enrolled = config.data_dir.join("tls");
    let remedy = Remedy::from("pass the coordinator's certificate with --ca, --cert and --key")
        .or(format!("copy its enrolled credentials to {}", enrolled.display()))
        .or("if the certificates are lost, create new ones with `tidewire cluster init`");
    Err(Fault::new(FaultKind::Configuration, format!("coordinator {}", config.name), message)
        .remedy(remedy))
}
