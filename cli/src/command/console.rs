//! Implements `tidewire console`.

use tidewire_client::CommandError;
use tidewire_console::{Console, ConsoleSettings};
use tidewire_tls::HttpsAcceptor;
use tokio::runtime::Builder;

use crate::args::CommonArgs;
use crate::args::console::{ConsoleArgs, DEFAULT_ADDRESS};
use crate::process::{SERVER_EXIT_TIMEOUT, ShutdownSignals, block_on, disable_core_dumps};
use crate::target::ClusterTarget;
use crate::{connect, profile};

pub(super) fn run(args: ConsoleArgs, common: &CommonArgs) -> Result<(), CommandError> {
    disable_core_dumps();
    let ConsoleArgs { listen, host: hosts, tls_cert, tls_key, allow_http, allow_anyone } = args;
    let target = profile::resolve(&common.target, common.profile.as_deref())?;
    let tls = tls_cert.zip(tls_key).map(|(cert, key)| HttpsAcceptor::load(&cert, &key));
    let settings =
        ConsoleSettings { listen, hosts, tls: tls.transpose()?, allow_http, allow_anyone };
    block_on(Builder::new_multi_thread(), SERVER_EXIT_TIMEOUT, async {
        let mut signals = ShutdownSignals::listen()?;
        let console = bind(settings, &target).await?;
        tracing::info!("serving the console at {}", console.url());
        tokio::select! {
            never = console.serve() => never,
            () = signals.recv() => Ok(()),
        }
    })
}

/// Binds a console at `listen`, or else at the default address, or else at a free port.
pub(super) async fn bind_local(
    listen: Option<String>,
    allow_anyone: bool,
    target: &ClusterTarget,
    tls: impl Fn() -> Result<Option<HttpsAcceptor>, CommandError>,
) -> Result<Console, CommandError> {
    let at = async |listen| {
        bind(
            ConsoleSettings { listen, tls: tls()?, allow_anyone, ..ConsoleSettings::default() },
            target,
        )
        .await
    };
    if listen.is_none()
        && let Ok(console) = at(DEFAULT_ADDRESS.to_owned()).await
    {
        return Ok(console);
    }
    at(listen.unwrap_or_else(|| "127.0.0.1:0".to_owned())).await
}

/// Binds a console for `target`. It gets none of the target's credentials, which every visitor
/// would share.
async fn bind(settings: ConsoleSettings, target: &ClusterTarget) -> Result<Console, CommandError> {
    let endpoints = target.endpoints.clone();
    let ca = target.ca.clone();
    let anonymous = ClusterTarget { endpoints, ca, ..ClusterTarget::default() };
    Console::bind(settings, connect::without_token(&anonymous, "console", None)?).await
}
