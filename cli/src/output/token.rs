//! JSON and table output for tokens.

use serde::Serialize;
use tidewire_proto::token::v1 as pb;

use super::{TextTable, time};

/// JSON view of a token, without its secret.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TokenView {
    name: String,
    role: String,
    created_at: Option<String>,
    created_by: String,
    expires_at: Option<String>,
    expired: bool,
}

/// JSON view of a token that was just created.
#[derive(Serialize)]
pub(crate) struct NewTokenView {
    #[serde(flatten)]
    pub(crate) details: TokenView,
    pub(crate) token: String,
}

impl From<pb::Token> for TokenView {
    fn from(token: pb::Token) -> Self {
        Self {
            name: token.name,
            role: token.role,
            created_at: time(token.created_at_ms),
            created_by: token.created_by,
            expires_at: token.expires_at_ms.and_then(time),
            expired: token.expired,
        }
    }
}

impl TokenView {
    /// Returns the expiry time, or `never`.
    pub(crate) fn expiry(&self) -> &str {
        self.expires_at.as_deref().unwrap_or("never")
    }
}

pub(crate) fn token_list(views: &[TokenView]) -> String {
    TextTable::of(views)
        .column("TOKEN", |token| &token.name)
        .column("ROLE", |token| &token.role)
        .column("STATE", |token| if token.expired { "expired" } else { "valid" })
        .column("EXPIRES", |token| token.expiry())
        .column("CREATED", |token| token.created_at.as_deref().unwrap_or_default())
        .column("BY", |token| &token.created_by)
        .render_or("no tokens")
}
