//! Applies commands that create, import, revoke and redeem tokens.

use std::sync::Arc;
use std::time::Duration;

use tidewire_shared::{TokenName, WallTime};

use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::token::{MAX_IMPORTS, MAX_TOKENS, StoredToken, TokenCommand, TokenHash, Tokens};

/// How long an expired token is kept, so that its holder learns why it is refused.
const EXPIRED_RETENTION: Duration = Duration::from_hours(30 * 24);

pub(super) fn apply(tokens: &mut Tokens, command: &TokenCommand, now: WallTime) -> ApplyResult {
    match command {
        TokenCommand::Create { hash, token } => create(tokens, hash, token, now),
        TokenCommand::Import { hash } => Ok(import(tokens, hash, now)),
        TokenCommand::Revoke { name } => revoke(tokens, name, now),
        TokenCommand::Redeem { hash, role, .. } => match tokens.get(hash) {
            Some(token) if token.role == *role && !token.is_expired(now) => {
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
            let name = tokens.pending_import(hash, WallTime::default())?.name;
            (format!("token {name}"), "import with role admin".into())
        }
        TokenCommand::Revoke { name, .. } => (format!("token {name}"), "revoke".into()),
        TokenCommand::Redeem { role, member, .. } => (format!("{role} {member}"), "enroll".into()),
    })
}

fn create(
    tokens: &mut Tokens,
    hash: &TokenHash,
    token: &StoredToken,
    now: WallTime,
) -> ApplyResult {
    let object = format!("token {}", token.name);
    if tokens.named(&token.name).is_some_and(|existing| !existing.is_expired(now)) {
        return Err(CommandRejection::new(RejectionCode::AlreadyExists, object, "already exists")
            .with_remedy("choose another name, or revoke the token first"));
    }
    if tokens.iter().filter(|existing| !existing.is_expired(now)).count() >= MAX_TOKENS {
        let message = format!("the cluster has reached its limit of {MAX_TOKENS} tokens");
        return Err(CommandRejection::new(RejectionCode::Refused, object, message)
            .with_remedy("revoke unused tokens"));
    }
    let stored = Arc::make_mut(&mut tokens.by_hash);
    // Delete an expired token of the same name, and the tokens that expired long ago. At the limit,
    // delete all expired tokens to make room.
    let retention = if stored.len() < MAX_TOKENS { EXPIRED_RETENTION } else { Duration::ZERO };
    stored
        .retain(|_, existing| existing.name != token.name && !existing.is_expired(now - retention));
    stored.insert(hash.clone(), token.clone());
    Ok(CommandOutcome::Done)
}

/// Stores a configured admin token, unless its hash has been imported before. Ignores
/// [`MAX_TOKENS`], because an import is the recovery from a lock-out.
fn import(tokens: &mut Tokens, hash: &TokenHash, now: WallTime) -> CommandOutcome {
    let Some(token) = tokens.pending_import(hash, now) else { return CommandOutcome::Unchanged };
    tokens.imported.push(hash.clone(), MAX_IMPORTS);
    Arc::make_mut(&mut tokens.by_hash).insert(hash.clone(), token);
    CommandOutcome::Done
}

fn revoke(tokens: &mut Tokens, name: &TokenName, now: WallTime) -> ApplyResult {
    let object = format!("token {name}");
    if tokens.named(name).is_none() {
        return Err(CommandRejection::new(RejectionCode::NotFound, object, "no such token")
            .with_remedy("check the name with `tidewire token list`"));
    }
    let is_last_admin = tokens.admins(now).map(|admin| &admin.name).eq([name]);
    if is_last_admin {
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
