//! Arguments of `tidewire console`.

use std::path::PathBuf;

pub(crate) const DEFAULT_ADDRESS: &str = "127.0.0.1:7490";

#[derive(Debug, clap::Args)]
pub(crate) struct ConsoleArgs {
    /// Address to listen on. Any but a loopback address needs --tls-cert or --allow-http.
    #[arg(long, value_name = "HOST:PORT", default_value = DEFAULT_ADDRESS, env = "TIDEWIRE_CONSOLE_LISTEN")]
    pub(crate) listen: String,
    /// Host names under which users open the console. IP addresses and `localhost` always work.
    #[arg(long, value_delimiter = ',', value_name = "NAME,…", env = "TIDEWIRE_CONSOLE_HOST")]
    pub(crate) host: Vec<String>,
    /// Certificate chain for HTTPS, in PEM; reloaded when it changes.
    #[arg(long, value_name = "FILE", requires = "tls_key", env = "TIDEWIRE_CONSOLE_TLS_CERT")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Private key of the HTTPS certificate.
    #[arg(long, value_name = "FILE", requires = "tls_cert", env = "TIDEWIRE_CONSOLE_TLS_KEY")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Serve plain HTTP on any address, such as behind a proxy that terminates TLS.
    #[arg(long)]
    pub(crate) allow_http: bool,
    /// On a cluster without tokens, make every visitor an administrator, and not only root, this
    /// user and the group `tidewire`.
    #[arg(long, env = "TIDEWIRE_ALLOW_ANYONE")]
    pub(crate) allow_anyone: bool,
}
