//! The TLS flags of both servers. They serialize to the `tls` key of the configuration file.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use tidewire_tls::ClusterTlsMode;

#[derive(Debug, Default, PartialEq, Args, Serialize)]
pub(crate) struct TlsArgs {
    /// PEM file with the trusted CA certificates; `tls.ca` in the configuration file.
    #[arg(long, value_name = "FILE", env = "TIDEWIRE_TLS_CA")]
    ca: Option<PathBuf>,
    /// PEM file with this member's certificate chain; `tls.cert` in the configuration file.
    #[arg(long, value_name = "FILE", env = "TIDEWIRE_TLS_CERT")]
    cert: Option<PathBuf>,
    /// PEM file with the certificate's private key; `tls.key` in the configuration file.
    #[arg(long, value_name = "FILE", env = "TIDEWIRE_TLS_KEY")]
    key: Option<PathBuf>,
    /// `require` (the default), or `allow` and then `prefer` while a plaintext cluster moves to
    /// TLS; `tls.mode` in the configuration file.
    #[arg(long = "tls-mode", value_name = "MODE", env = "TIDEWIRE_TLS_MODE")]
    mode: Option<ClusterTlsMode>,
}

impl TlsArgs {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
