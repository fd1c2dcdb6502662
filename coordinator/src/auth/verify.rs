//! Verifies bearer tokens against the replicated state.
//!
//! A token in the local state is admitted at once, so that a lost quorum can be diagnosed. The
//! leader checks it again, against a current state, before it handles a call. Any other token may
//! be too new to have been replicated, so only the leader can declare it invalid.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidewire_coordinator_core::state::token::TokenHash;
use tidewire_proto::cluster_id::request_for;
use tidewire_proto::token::v1::LookupTokenRequest;
use tidewire_proto::token::v1::token_lookup_service_server::TokenLookupService;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::Status;

use super::caller::Bearer;
use super::failed_logins::{FAILURES_MAX, FailedLogins};
use super::secret::parse_bearer;
use crate::raft::RaftHandle;
use crate::startup::ApiContext;
use crate::{clock, error};

/// Maximum number of concurrent calls that wait for the leader's answer about a token.
const LOOKUPS_MAX: usize = 32;
/// Time allowed for the leader's answer about a token, and again for the local state to catch up
/// with that answer.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

const REMEDY: &str = "check the token, or ask an administrator for a new one";

/// Checks tokens and limits failed logins.
pub(super) struct TokenVerifier {
    context: ApiContext,
    /// Asks the leader whether a token exists.
    lookup: Box<dyn TokenLookupService>,
    admin_token_hash: Option<TokenHash>,
    failed_logins: Mutex<FailedLogins>,
    lookups: Semaphore,
}

impl TokenVerifier {
    pub(super) fn new(
        context: ApiContext,
        lookup: impl TokenLookupService,
        admin_token_hash: Option<TokenHash>,
    ) -> Self {
        let lookup = Box::new(lookup);
        let lookups = Semaphore::new(LOOKUPS_MAX);
        Self { context, lookup, admin_token_hash, failed_logins: Mutex::default(), lookups }
    }

    /// Verifies the `authorization` header of a call from `client`.
    pub(super) async fn verify(&self, header: &str, client: IpAddr) -> Result<Bearer, Status> {
        let Some(hash) = parse_bearer(header) else {
            let message = "is malformed: a bearer token is `tw_` and 64 hexadecimal digits";
            return Err(self.refuse_unknown(client, message));
        };
        let leader = self.context.leader()?;
        let raft = leader.handle();
        let is_configured = self.admin_token_hash.as_ref() == Some(&hash);
        let find = || Bearer::find(&raft.state(), &hash, is_configured);
        if find().is_none() && !self.failed_logins().is_limited(client, clock::monotonic_now()) {
            Box::pin(self.catch_up(raft, &hash)).await?;
        }
        let Some(bearer) = find() else {
            return Err(self.refuse_unknown(client, "is unknown to this cluster or was revoked"));
        };
        bearer.check(&raft.state()).inspect_err(|refusal| {
            self.count_failure(client, refusal);
        })?;
        Ok(bearer)
    }

    /// Returns once the local state has the token, or the leader has confirmed that there is none.
    async fn catch_up(&self, raft: &RaftHandle, hash: &TokenHash) -> Result<(), Status> {
        let permit = self.lookups.try_acquire();
        let _permit =
            permit.map_err(|_| temporarily_unavailable("is verifying too many unknown tokens"))?;
        let query = LookupTokenRequest { hash: hash.to_string() };
        let request = request_for(Some(&raft.identity().cluster), query);
        let Ok(answer) = timeout(LOOKUP_TIMEOUT, self.lookup.lookup_token(request)).await else {
            return Err(error::no_leader(raft).await);
        };
        if !answer?.into_inner().exists {
            return Ok(());
        }
        let mut states = raft.watch_state();
        let token_applied = states.wait_for(|state| state.tokens().get(hash).is_some());
        match timeout(LOOKUP_TIMEOUT, token_applied).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(temporarily_unavailable("has not caught up with the leader")),
        }
    }

    fn refuse_unknown(&self, client: IpAddr, message: &str) -> Status {
        let refusal = error::unauthenticated("token", message, REMEDY);
        if self.count_failure(client, &refusal) {
            return refusal;
        }
        let message = format!(
            "{message}, and {client} has reached the limit of {FAILURES_MAX} failed logins per minute"
        );
        error::too_many_failed_logins(&message, REMEDY)
    }

    /// Counts and logs a failed login. Returns `false` if the client is over the limit.
    fn count_failure(&self, client: IpAddr, refusal: &Status) -> bool {
        if let Ok(member) = self.context.leader() {
            member.failed_logins.fetch_add(1, Ordering::Relaxed);
        }
        let number = self.failed_logins().record(client, clock::monotonic_now());
        match number {
            Some(1) => tracing::warn!(%client, reason = refusal.message(), "login failed"),
            Some(FAILURES_MAX) => tracing::warn!(%client, "reached the limit of failed logins"),
            _ => {}
        }
        number.is_some()
    }

    fn failed_logins(&self) -> MutexGuard<'_, FailedLogins> {
        self.failed_logins.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn temporarily_unavailable(message: &str) -> Status {
    error::unavailable("coordinator", message, "retry the request")
}
