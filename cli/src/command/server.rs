//! Implements `tidewire coordinator` and `tidewire node`.

mod config;
mod enroll;

use tidewire_client::Failure;
use tidewire_node::NodeConfig;
use tidewire_tls::TlsMode;
use tokio::runtime::Builder;

use self::config::missing;
pub(super) use self::config::settings;
use crate::args::server::{CoordinatorArgs, NodeArgs, ProcessArgs};
use crate::parent_watchdog;
use crate::process::{Signals, disable_core_dumps, runtime};

pub(super) fn coordinator(args: &CoordinatorArgs) -> Result<(), Failure> {
    prepare_process(&args.process)?;
    let mut config: tidewire_coordinator::Config =
        settings("coordinator", args.process.config.as_deref(), args)?;
    config.validate()?;
    enroll::coordinator(&mut config, args.enroll.join_token.as_ref())?;
    runtime(Builder::new_multi_thread())?.block_on(async {
        let mut signals = Signals::listen()?;
        let shutdown = async move {
            signals.recv().await;
            tracing::info!("shutdown requested");
        };
        Ok(Box::pin(tidewire_coordinator::run(config, shutdown)).await?)
    })
}

pub(super) fn node(args: &NodeArgs) -> Result<(), Failure> {
    prepare_process(&args.process)?;
    let mut config: NodeConfig = settings("node", args.process.config.as_deref(), args)?;
    if config.coordinators.is_empty() {
        return Err(missing("node", "coordinators"));
    }
    enroll::node(&mut config, args.enroll.join_token.as_ref())?;
    let dials_tls = config.tls.as_ref().is_some_and(|tls| tls.mode != TlsMode::Allow);
    for endpoint in config.coordinators.iter_mut().filter(|it| !it.contains("://")) {
        endpoint.insert_str(0, if dials_tls { "https://" } else { "http://" });
    }
    Ok(tidewire_node::run_blocking(config)?)
}

fn prepare_process(args: &ProcessArgs) -> Result<(), Failure> {
    disable_core_dumps();
    if args.exit_with_parent { parent_watchdog::exit_with_parent() } else { Ok(()) }
}
