//! The cluster that a command addresses and the credentials for it. Flags, environment variables
//! and profiles each yield a [`ClusterTarget`].

use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tidewire_client::CommandError;

use crate::input;

pub(crate) const DEFAULT_ENDPOINT: &str = "127.0.0.1:7400";
pub(crate) const HELP_HEADING: &str = "Client options";

// `from_env` reads the environment variables instead of clap, because `--profile` takes precedence
// over them.
#[derive(Clone, Debug, Default, clap::Args, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct ClusterTarget {
    /// Coordinator endpoints; the next one is tried if one does not respond. Defaults to
    /// TIDEWIRE_ENDPOINT, then the profile, then 127.0.0.1:7400.
    #[arg(long = "endpoint", global = true, help_heading = HELP_HEADING, value_delimiter = ',', value_name = "URL[,URL]")]
    pub(crate) endpoints: Vec<String>,
    /// API token; prefer TIDEWIRE_TOKEN or --token-file, which other users cannot see.
    #[arg(long, global = true, help_heading = HELP_HEADING, conflicts_with = "token_file")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<TokenText>,
    /// File that contains the API token. Defaults to TIDEWIRE_TOKEN_FILE.
    #[arg(long, global = true, help_heading = HELP_HEADING, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token_file: Option<PathBuf>,
    /// CA certificate with which to verify the coordinators. Defaults to TIDEWIRE_CA.
    #[arg(long, global = true, help_heading = HELP_HEADING, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ca: Option<PathBuf>,
    /// Client certificate to present; it does not replace the token.
    #[arg(long, global = true, help_heading = HELP_HEADING, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key of the client certificate.
    #[arg(long, global = true, help_heading = HELP_HEADING, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<PathBuf>,
    /// Allow sending the token to http:// endpoints; certificates are always verified.
    #[arg(long, global = true, help_heading = HELP_HEADING)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) insecure: bool,
}

impl ClusterTarget {
    pub(crate) fn from_env() -> Self {
        let endpoints = variable("TIDEWIRE_ENDPOINT");
        Self {
            endpoints: endpoints
                .iter()
                .flat_map(|list| list.split(','))
                .map(str::to_owned)
                .collect(),
            token: variable("TIDEWIRE_TOKEN").map(TokenText),
            token_file: variable("TIDEWIRE_TOKEN_FILE").map(PathBuf::from),
            ca: variable("TIDEWIRE_CA").map(PathBuf::from),
            ..Self::default()
        }
    }

    /// Takes the unset settings from `fallback`.
    pub(crate) fn or(mut self, fallback: Self) -> Self {
        if self.endpoints.is_empty() {
            self.endpoints = fallback.endpoints;
        }
        if !self.has_token() {
            self.token = fallback.token;
            self.token_file = fallback.token_file;
        }
        Self {
            ca: self.ca.or(fallback.ca),
            cert: self.cert.or(fallback.cert),
            key: self.key.or(fallback.key),
            insecure: self.insecure || fallback.insecure,
            ..self
        }
    }

    /// Resolves relative paths against `dir`.
    pub(crate) fn relative_to(mut self, dir: &Path) -> Self {
        let paths = [&mut self.token_file, &mut self.ca, &mut self.cert, &mut self.key];
        paths.into_iter().flatten().for_each(|path| *path = dir.join(&path));
        self
    }

    /// Returns the endpoints as URLs, or the default endpoint if there are none.
    pub(crate) fn urls(&self) -> Vec<String> {
        if self.endpoints.is_empty() {
            return vec![self.url(DEFAULT_ENDPOINT)];
        }
        self.endpoints.iter().map(|endpoint| self.url(endpoint)).collect()
    }

    /// Normalizes an endpoint. One without a scheme uses TLS if a CA is set.
    pub(crate) fn url(&self, endpoint: &str) -> String {
        let endpoint = endpoint.trim().trim_end_matches('/').to_ascii_lowercase();
        let scheme = if self.ca.is_some() { "https" } else { "http" };
        if endpoint.contains("://") { endpoint } else { format!("{scheme}://{endpoint}") }
    }

    pub(crate) fn has_token(&self) -> bool {
        self.token.is_some() || self.token_file.is_some()
    }
}

/// Returns an environment variable, unless it is unset or empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The text of an API token or a join token. `Debug` hides it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TokenText(String);

impl TokenText {
    /// Returns `inline` unless it is empty, and otherwise the contents of `file`.
    pub(crate) fn read(
        inline: Option<&Self>,
        file: Option<&Path>,
    ) -> Result<Option<Self>, CommandError> {
        match inline.filter(|token| !token.expose().is_empty()) {
            Some(token) => Ok(Some(token.clone())),
            None => file.map(Self::from_file).transpose(),
        }
    }

    pub(crate) fn from_file(file: &Path) -> Result<Self, CommandError> {
        match input::read_text(file)?.split_whitespace().collect::<Vec<_>>()[..] {
            [token] => Ok(Self(token.to_owned())),
            _ => {
                Err(CommandError::invalid(file.display().to_string(), "does not contain one token")
                    .remedy("save the token on one line, with nothing else in the file"))
            }
        }
    }

    pub(crate) fn expose(&self) -> &str {
        self.0.trim()
    }
}

impl From<String> for TokenText {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for TokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}
