//! Secret values and references to them.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::SecretName;

/// A secret in memory. It prints as `***` and does not serialize.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a secret text.
    #[must_use]
    pub fn new(text: String) -> Self {
        Self(text)
    }

    /// Returns the plain value, which callers must not log.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// A reference to a secret. The node that runs the task resolves `Env` and `File`. Coordinators
/// replace `Stored` with the value before sending a spec to a node.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum SecretRef {
    /// An environment variable of the node.
    Env(String),
    /// A file on the node; a final newline is not part of the secret.
    File(String),
    /// An inline value in the document.
    Value(#[schemars(length(min = 0))] String),
    /// The name of a secret stored by the coordinators.
    #[serde(rename = "secret")]
    Stored(SecretName),
}

impl fmt::Debug for SecretRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Env(name) => write!(f, "env {name}"),
            Self::File(path) => write!(f, "file {path}"),
            Self::Value(_) => f.write_str("value ***"),
            Self::Stored(name) => write!(f, "secret {name}"),
        }
    }
}
