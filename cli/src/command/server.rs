//! Implements `tidewire coordinator` and `tidewire node`.

mod config;
pub(super) mod enroll;

use tidewire_client::{CommandError, ExitStatus};
use tidewire_coordinator::StartupHooks;
use tidewire_node::{NodeConfig, NodeServer};
use tidewire_shared::{Fault, FaultKind};
use tidewire_tls::ClusterTlsMode;
use tokio::runtime::Builder;

use self::config::missing;
pub(super) use self::config::{settings, settings_with_defaults};
use crate::args::server::{CoordinatorArgs, NodeArgs, ProcessArgs};
use crate::process::{SERVER_EXIT_TIMEOUT, ShutdownSignals, block_on, disable_core_dumps};
use crate::{parent_watchdog, systemd};

pub(super) fn coordinator(args: &CoordinatorArgs) -> Result<(), CommandError> {
    prepare_process(&args.process)?;
    let mut config: tidewire_coordinator::CoordinatorConfig =
        settings("coordinator", args.process.config.as_deref(), args)?;
    config.validate()?;
    enroll::coordinator(&mut config, args.enroll.join_token.as_ref())?;
    block_on(Builder::new_multi_thread(), SERVER_EXIT_TIMEOUT, async {
        let mut signals = ShutdownSignals::listen()?;
        let shutdown = async move {
            signals.recv().await;
            tracing::info!("shutdown requested");
        };
        // systemd is notified without waiting for a quorum. Otherwise starting the first unit of a
        // cluster would never end.
        let hooks = StartupHooks { on_started: systemd::notify_ready, ..StartupHooks::default() };
        let result = tidewire_coordinator::run_with(config, hooks, Box::pin(shutdown)).await;
        result.map_err(|fault| exit_failure(fault, &args.process))
    })
}

pub(super) fn node(args: &NodeArgs) -> Result<(), CommandError> {
    prepare_process(&args.process)?;
    let mut config: NodeConfig = settings("node", args.process.config.as_deref(), args)?;
    if config.coordinators.is_empty() {
        return Err(missing("node", "coordinators"));
    }
    enroll::node(&mut config, args.enroll.join_token.as_ref())?;
    let dials_tls = config.tls.as_ref().is_some_and(|tls| tls.mode != ClusterTlsMode::Allow);
    for endpoint in config.coordinators.iter_mut().filter(|address| !address.contains("://")) {
        endpoint.insert_str(0, if dials_tls { "https://" } else { "http://" });
    }
    let shutdown = async {
        systemd::notify_ready();
        std::future::pending().await
    };
    let result = NodeServer::new(config, Vec::new())?.run_blocking(Box::pin(shutdown));
    result.map_err(|fault| exit_failure(fault, &args.process))
}

/// Converts the error that stopped a server. `Fenced` means that the server was removed or revoked.
/// The exit code for that is 2 by default, and [`ExitStatus::Removed`] with
/// `distinct_removal_code`.
fn exit_failure(fault: Fault, args: &ProcessArgs) -> CommandError {
    if fault.kind != FaultKind::Fenced {
        return fault.into();
    }
    let exit = if args.distinct_removal_code { ExitStatus::Removed } else { ExitStatus::Usage };
    CommandError { exit, ..CommandError::invalid(fault.object, fault.message).remedy(fault.remedy) }
}

fn prepare_process(args: &ProcessArgs) -> Result<(), CommandError> {
    disable_core_dumps();
    if args.exit_with_parent { parent_watchdog::exit_with_parent() } else { Ok(()) }
}
