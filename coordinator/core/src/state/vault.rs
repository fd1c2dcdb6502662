//! Secrets stored by the coordinators.
//!
//! Secrets are encrypted in the Raft log, and this crate cannot decrypt them. The coordinator does
//! so, with a key shared by all members, when it sends a spec to a node or an alert to its
//! receiver.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidewire_shared::SecretName;

/// An encrypted secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// The ciphertext, encoded as text.
    pub text: String,
}

/// The same secret value, encrypted with another key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resealed {
    /// The secret name.
    pub name: SecretName,
    /// The revision that was decrypted. The secret is left unchanged if its current revision
    /// differs.
    pub revision: u64,
    /// The new ciphertext.
    #[serde(with = "crate::state::spec_text")]
    pub sealed: Arc<Sealed>,
}
