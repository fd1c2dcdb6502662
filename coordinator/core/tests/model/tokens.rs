//! Tests the token store: names, expiry, the size limit, imports and enrollments.

use std::time::Duration;

use tidewire_coordinator_core::state::token::{
    MAX_TOKENS, StoredToken, TokenCommand, TokenHash, TokenRole,
};
use tidewire_coordinator_core::{
    ClusterState, CommandKind, CommandOutcome, RaftCommand, RejectionCode, apply,
};
use tidewire_shared::WallTime;

use crate::sample;

const START: WallTime = WallTime::from_millis(0);
const EXPIRY: WallTime = WallTime::from_millis(1_000);
const DONE: Result<CommandOutcome, RejectionCode> = Ok(CommandOutcome::Done);
const REFUSED: Result<CommandOutcome, RejectionCode> = Err(RejectionCode::Refused);

struct Store(ClusterState);

impl Store {
    fn new() -> Self {
        let mut state = ClusterState::default();
        let bootstrap = CommandKind::Bootstrap { cluster: "c1".parse().expect("an ID") };
        apply(&mut state, &RaftCommand::internal(START, bootstrap)).expect("bootstrapped");
        Self(state)
    }

    fn submit(
        &mut self,
        now: WallTime,
        command: TokenCommand,
    ) -> Result<CommandOutcome, RejectionCode> {
        let command = RaftCommand::internal(now, CommandKind::Token { command });
        apply(&mut self.0, &command).map_err(|rejection| rejection.code)
    }

    fn names(&self) -> Vec<&str> {
        self.0.tokens().iter().map(|token| token.name.as_str()).collect()
    }
}

fn hash(number: usize) -> TokenHash {
    format!("{number:064x}").parse().expect("a hash")
}

fn create(number: usize, name: &str, role: TokenRole) -> TokenCommand {
    let token = StoredToken {
        name: name.parse().expect("a name"),
        role,
        created_at_ms: 0,
        created_by: String::new(),
        expires_at_ms: Some(EXPIRY.as_millis()),
    };
    TokenCommand::Create { hash: hash(number), token }
}

fn import(number: usize) -> TokenCommand {
    TokenCommand::Import { hash: hash(number) }
}

fn revoke(name: &str) -> TokenCommand {
    TokenCommand::Revoke { name: name.parse().expect("a name") }
}

#[test]
fn name_is_taken_until_its_token_expires() {
    let mut store = Store::new();
    assert_eq!(store.submit(START, create(1, "ann", TokenRole::Viewer)), DONE);
    let second = create(2, "ann", TokenRole::Admin);
    assert_eq!(
        store.submit(EXPIRY - Duration::from_millis(1), second.clone()),
        Err(RejectionCode::AlreadyExists)
    );
    assert_eq!(store.submit(EXPIRY, second), DONE);
    assert_eq!(store.0.tokens().get(&hash(1)), None);
}

#[test]
fn full_store_still_imports_and_evicts_only_expired_tokens() {
    let mut store = Store::new();
    for number in 0..MAX_TOKENS {
        assert_eq!(
            store.submit(START, create(number, &format!("t{number}"), TokenRole::Viewer)),
            DONE
        );
    }
    let extra = create(MAX_TOKENS, "extra", TokenRole::Viewer);
    assert_eq!(store.submit(START, extra.clone()), REFUSED);
    assert_eq!(store.submit(START, import(MAX_TOKENS + 1)), DONE);
    assert_eq!(store.submit(EXPIRY, extra), DONE);
    assert_eq!(store.names(), ["extra", "initial-admin"]);
}

#[test]
fn hash_is_imported_once() {
    let mut store = Store::new();
    for command in [import(1), import(2), revoke("initial-admin")] {
        assert_eq!(store.submit(START, command), DONE);
    }
    assert_eq!(store.submit(START, import(1)), Ok(CommandOutcome::Unchanged));
    assert_eq!(store.names(), ["initial-admin-2"]);
}

#[test]
fn last_valid_admin_token_cannot_be_revoked() {
    let mut store = Store::new();
    assert_eq!(store.submit(START, import(1)), DONE);
    assert_eq!(store.submit(START, create(2, "ann", TokenRole::Admin)), DONE);
    assert_eq!(store.submit(EXPIRY, revoke("initial-admin")), REFUSED);
    assert_eq!(store.submit(EXPIRY, revoke("ann")), DONE);
    assert_eq!(store.submit(EXPIRY, revoke("ann")), Err(RejectionCode::NotFound));
}

#[test]
fn join_token_enrolls_only_its_role_and_only_while_valid() {
    let mut store = Store::new();
    let redeem = |role| TokenCommand::Redeem { hash: hash(1), role, member: sample::node(1) };
    assert_eq!(store.submit(START, create(1, "join", TokenRole::Node)), DONE);
    assert_eq!(store.submit(START, redeem(TokenRole::Node)), DONE);
    assert_eq!(store.0.audit().last().map(|entry| entry.action.as_str()), Some("enroll"));
    assert_eq!(store.submit(START, redeem(TokenRole::Coordinator)), REFUSED);
    assert_eq!(store.submit(EXPIRY, redeem(TokenRole::Node)), REFUSED);
    assert_eq!(store.submit(START, revoke("join")), DONE);
    assert_eq!(store.submit(START, redeem(TokenRole::Node)), REFUSED);
}
