//! API tokens and join tokens in the replicated state. Only their hashes are stored.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidewire_shared::{NodeName, TokenName, WallTime};

use super::collections::Ring;

/// Maximum number of valid tokens.
pub const MAX_TOKENS: usize = 1_000;
/// Maximum number of imported hashes that are remembered. Each import takes a coordinator restart.
pub(crate) const MAX_IMPORTS: usize = 1_000;

/// What the holder of a token may do. Only append variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenRole {
    /// Reads status and configuration.
    Viewer,
    /// Also manages tasks and what they use, and reads their records.
    Operator,
    /// Also manages the cluster and access to it.
    Admin,
    /// Only enrolls nodes.
    Node,
    /// Only enrolls coordinators.
    Coordinator,
}

impl TokenRole {
    /// Returns whether this role may do everything that `other` may.
    #[must_use]
    pub fn includes(self, other: Self) -> bool {
        self == other
            || matches!(
                (self, other),
                (Self::Admin, Self::Operator | Self::Viewer) | (Self::Operator, Self::Viewer)
            )
    }

    /// Returns whether this is the role of a join token.
    #[must_use]
    pub fn is_join(self) -> bool {
        matches!(self, Self::Node | Self::Coordinator)
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
            Self::Node => "node",
            Self::Coordinator => "coordinator",
        }
    }
}

impl fmt::Display for TokenRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The text does not name a [`TokenRole`].
#[derive(Debug, thiserror::Error)]
#[error("expected viewer, operator or admin")]
pub struct InvalidRole;

impl FromStr for TokenRole {
    type Err = InvalidRole;

    fn from_str(text: &str) -> Result<Self, InvalidRole> {
        let roles = [Self::Viewer, Self::Operator, Self::Admin, Self::Node, Self::Coordinator];
        roles.into_iter().find(|role| role.as_str().eq_ignore_ascii_case(text)).ok_or(InvalidRole)
    }
}

/// The SHA-256 digest of a token's secret, written as `sha256:HEX`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct TokenHash(String);

/// The text is not a [`TokenHash`]. The message omits it, because it may be the token itself.
#[derive(Debug, thiserror::Error)]
#[error("expected `sha256:` and 64 hexadecimal digits, as printed by `tidewire token generate`")]
pub struct InvalidTokenHash;

impl From<[u8; 32]> for TokenHash {
    fn from(digest: [u8; 32]) -> Self {
        Self(format!("sha256:{}", digest.map(|byte| format!("{byte:02x}")).concat()))
    }
}

impl FromStr for TokenHash {
    type Err = InvalidTokenHash;

    fn from_str(text: &str) -> Result<Self, InvalidTokenHash> {
        let text = text.trim().to_ascii_lowercase();
        let digits = text.strip_prefix("sha256:").unwrap_or(&text);
        let is_valid = digits.len() == 64 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_valid.then(|| Self(format!("sha256:{digits}"))).ok_or(InvalidTokenHash)
    }
}

impl TryFrom<String> for TokenHash {
    type Error = InvalidTokenHash;

    fn try_from(text: String) -> Result<Self, InvalidTokenHash> {
        text.parse()
    }
}

impl fmt::Display for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What is stored about a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredToken {
    /// The token's name, which is unique among the stored tokens.
    pub name: TokenName,
    /// What the holder may do.
    pub role: TokenRole,
    /// Creation time, in Unix milliseconds.
    pub created_at_ms: i64,
    /// The creator, as in the audit log.
    pub created_by: String,
    /// The first instant at which the token is invalid, if it expires.
    pub expires_at_ms: Option<i64>,
}

impl StoredToken {
    /// Returns whether the token has expired at `now`.
    #[must_use]
    pub fn is_expired(&self, now: WallTime) -> bool {
        self.expires_at_ms.is_some_and(|expiry| WallTime::from_millis(expiry) <= now)
    }
}

/// All tokens. Revoking one deletes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tokens {
    pub(crate) by_hash: Arc<BTreeMap<TokenHash, StoredToken>>,
    /// The hashes that have been imported. A hash stays here after its token is revoked, so that a
    /// hash left in a configuration file does not revive the token.
    pub(crate) imported: Ring<TokenHash>,
}

impl Tokens {
    /// Returns the token with this hash, even if it has expired.
    #[must_use]
    pub fn get(&self, hash: &TokenHash) -> Option<&StoredToken> {
        self.by_hash.get(hash)
    }

    /// Returns the token with this name, even if it has expired.
    #[must_use]
    pub fn named(&self, name: &TokenName) -> Option<&StoredToken> {
        self.iter().find(|token| token.name == *name)
    }

    /// Returns all tokens, in no useful order.
    pub fn iter(&self) -> impl Iterator<Item = &StoredToken> {
        self.by_hash.values()
    }

    /// Returns whether the cluster has had a token, even if none is left.
    #[must_use]
    pub fn have_existed(&self) -> bool {
        !self.by_hash.is_empty() || self.imported.iter().next().is_some()
    }

    /// Returns the admin tokens that are valid at `now`.
    pub fn admins(&self, now: WallTime) -> impl Iterator<Item = &StoredToken> {
        self.iter().filter(move |token| token.role == TokenRole::Admin && !token.is_expired(now))
    }

    /// Returns the admin token that a hash from a coordinator's configuration stands for, or `None`
    /// if the hash has been imported before.
    #[must_use]
    pub fn pending_import(&self, hash: &TokenHash, now: WallTime) -> Option<StoredToken> {
        if self.imported.iter().any(|imported| imported == hash) {
            return None;
        }
        let suffixes = std::iter::once(String::new()).chain((2..).map(|n| format!("-{n}")));
        let mut names = suffixes.filter_map(|suffix| format!("initial-admin{suffix}").parse().ok());
        Some(StoredToken {
            name: names.find(|name| self.named(name).is_none())?,
            role: TokenRole::Admin,
            created_at_ms: now.as_millis(),
            created_by: String::new(),
            expires_at_ms: None,
        })
    }

    /// Revokes every token.
    pub fn revoke_all(&mut self) {
        self.by_hash = Arc::default();
    }
}

/// A command about tokens. Only append variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenCommand {
    /// Stores a token. Replaces an expired token of the same name.
    Create {
        /// The hash of its secret.
        hash: TokenHash,
        /// The token.
        token: StoredToken,
    },
    /// Stores an admin token that does not expire, unless the hash has been imported before.
    Import {
        /// The hash of its secret.
        hash: TokenHash,
    },
    /// Deletes a token, unless it is the last valid admin token.
    Revoke {
        /// The token name.
        name: TokenName,
    },
    /// Records an enrollment in the audit log. Rejected unless the join token is still valid.
    Redeem {
        /// The hash of the join token.
        hash: TokenHash,
        /// The role that the new member asks for.
        role: TokenRole,
        /// The name that the new member asks for.
        member: NodeName,
    },
}
