//! Applies commands that create, import, revoke and redeem tokens.

use std::sync::Arc;

use tidewire_shared::TokenName;

use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::token::{MAX_IMPORTS, MAX_TOKENS, StoredToken, TokenCommand, TokenHash, Tokens};

/// How long an expired token is kept, so that its holder learns why it is refused.
const EXPIRED_RETENTION_MS: i64 = 30 * 24 * 3_600_000;

pub(super) fn apply(tokens: &mut Tokens, command: &TokenCommand, at_ms: i64) -> ApplyResult {
    match command {
        TokenCommand::Create { hash, token } => create(tokens, hash, token, at_ms),
        TokenCommand::Import { hash } => Ok(import(tokens, hash, at_ms)),
        TokenCommand::Revoke { name } => revoke(tokens, name, at_ms),
        TokenCommand::Redeem { hash, role, .. } => match tokens.get(hash) {
            Some(token) if token.role == *role && !token.is_expired(at_ms) => {
                Ok(CommandOutcome::Done)
            }
            _ => Err(CommandRejection::new(
                RejectionCode::Refused,
                "join token",
                "is no longer valid",
            )
            .with_remedy(format!("run `tidewire cluster join-token --role {role}`"))),
        },
    }
}

/// Returns the object and action for the audit log.
pub(super) fn describe(tokens: &Tokens, command: &TokenCommand) -> Option<(String, String)> {
    Some(match command {
        TokenCommand::Create { token, .. } => {
            (format!("token {}", token.name), format!("create with role {}", token.role))
        }
        TokenCommand::Import { hash } => {
            let name = tokens.pending_import(hash, 0)?.name;
            (format!("token {name}"), "import with role admin".into())
        }
        TokenCommand::Revoke { name, .. } => (format!("token {name}"), "revoke".into()),
        TokenCommand::Redeem { role, member, .. } => (format!("{role} {member}"), "enroll".into()),
    })
}

fn create(tokens: &mut Tokens, hash: &TokenHash, token: &StoredToken, at_ms: i64) -> ApplyResult {
    let object = format!("token {}", token.name);
    if tokens.named(&token.name).is_some_and(|existing| !existing.is_expired(at_ms)) {
        return Err(CommandRejection::new(RejectionCode::AlreadyExists, object, "already exists")
            .with_remedy("choose another name, or revoke the token first"));
    }
    if tokens.iter().filter(|existing| !existing.is_expired(at_ms)).count() >= MAX_TOKENS {
        let message = format!("the cluster has reached its limit of {MAX_TOKENS} tokens");
        return Err(CommandRejection::new(RejectionCode::Refused, object, message)
            .with_remedy("revoke unused tokens"));
    }
    let stored = Arc::make_mut(&mut tokens.by_hash);
    let retention = if stored.len() < MAX_TOKENS { EXPIRED_RETENTION_MS } else { 0 };
    stored.retain(|_, existing| {
        existing.name != token.name && !existing.is_expired(at_ms.saturating_sub(retention))
    });
    stored.insert(hash.clone(), token.clone());
    Ok(CommandOutcome::Done)
}

/// Stores a configured admin token, unless its hash has been imported before. Ignores
/// [`MAX_TOKENS`], because an import is the recovery from a lock-out.
fn import(tokens: &mut Tokens, hash: &TokenHash, at_ms: i64) -> CommandOutcome {
    let Some(token) = tokens.pending_import(hash, at_ms) else { return CommandOutcome::Unchanged };
    tokens.imported.push(hash.clone(), MAX_IMPORTS);
    Arc::make_mut(&mut tokens.by_hash).insert(hash.clone(), token);
    CommandOutcome::Done
}

fn revoke(tokens: &mut Tokens, name: &TokenName, at_ms: i64) -> ApplyResult {
    let object = format!("token {name}");
    if tokens.named(name).is_none() {
        return Err(CommandRejection::new(RejectionCode::NotFound, object, "no such token")
            .with_remedy("check the name with `tidewire token list`"));
    }
    if tokens.admins(at_ms).map(|admin| &admin.name).eq([name]) {
        return Err(CommandRejection::new(
            RejectionCode::Refused,
            object,
            "is the last admin token",
        )
        .with_remedy("run `tidewire token create NAME --role admin` first"));
    }
    Arc::make_mut(&mut tokens.by_hash).retain(|_, token| token.name != *name);
    Ok(CommandOutcome::Done)
}
