//! Implements `tidewire coordinator` and `tidewire node`.
//!
//! Flags override environment variables, which override the configuration file. clap falls back to
//! the environment for unset flags, so the two arrive as one layer.

use figment::Figment;
use figment::error::Kind;
use figment::providers::{Format, Serialized, Yaml};
use figment::value::{Dict, Value};
use heck::ToKebabCase;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidewire_node::NodeConfig;
use tokio::runtime::Builder;

use crate::args::server::{CoordinatorArgs, NodeArgs, ProcessArgs};
use crate::client::with_scheme;
use crate::failure::Failure;
use crate::process::{Signals, runtime};
use crate::{input, parent_watchdog};

pub(super) fn coordinator(args: &CoordinatorArgs) -> Result<(), Failure> {
    if args.process.exit_with_parent {
        parent_watchdog::exit_with_parent()?;
    }
    let config: tidewire_coordinator::Config = settings("coordinator", &args.process, args)?;
    config.validate()?;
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
    if args.process.exit_with_parent {
        parent_watchdog::exit_with_parent()?;
    }
    let mut config: NodeConfig = settings("node", &args.process, args)?;
    if config.coordinators.is_empty() {
        return Err(missing("node", "coordinators"));
    }
    config.coordinators = config.coordinators.iter().map(|it| with_scheme(it)).collect();
    Ok(tidewire_node::run_blocking(config)?)
}

/// Merges the flags over the configuration file. A key without a value counts as omitted.
fn settings<T: DeserializeOwned>(
    server: &str,
    process: &ProcessArgs,
    flags: &impl Serialize,
) -> Result<T, Failure> {
    let file = process.config.as_deref();
    let failure = |error: figment::Error| {
        let reason = match &error.kind {
            Kind::MissingField(key) => return missing(server, key),
            kind if error.path.is_empty() => kind.to_string(),
            kind => format!("{}: {kind}", error.path.join(".")),
        };
        let object = file.map_or_else(|| server.to_owned(), |file| file.display().to_string());
        Failure::invalid(object, reason).remedy(
            "see `--help` for the flags; configuration file keys are the flags in camelCase",
        )
    };
    let mut layers = Vec::new();
    if let Some(file) = file {
        layers.push(Figment::from(Yaml::string(&input::read_text(file)?)));
    }
    layers.push(Figment::from(Serialized::defaults(flags)));
    let mut merged = Figment::new();
    for layer in layers {
        let mut keys: Dict = layer.extract().map_err(failure)?;
        keys.retain(|_, value| !matches!(value, Value::Empty(..)));
        merged = merged.merge(Serialized::defaults(keys));
    }
    merged.extract().map_err(failure)
}

fn missing(server: &str, key: &str) -> Failure {
    Failure::invalid(format!("{server} setting {key}"), "is missing")
        .remedy(format!("set it with --{} or in the --config file", key.to_kebab_case()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Args, Command};

    #[test]
    fn keys_without_a_value_get_their_defaults() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "name: n1\ncoordinators: ['a:1']\ncapacity:\ndrain:\n").unwrap();
        let argv = ["tidewire", "node", "--config", file.path().to_str().unwrap()];
        let Command::Node(args) = Args::parse_from(argv).command else { panic!() };
        let config: NodeConfig = settings("node", &args.process, &args).unwrap();
        assert_eq!((config.capacity, config.drain.0, config.coordinators.len()), (100, 20_000, 1));
    }

    #[test]
    fn only_flags_that_are_set_override_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &file,
            "{name: a, listen: 'a:1', dataDir: /d, bootstrap: true, join: ['b:1']}",
        )
        .unwrap();
        let path = file.path().to_str().unwrap();
        let argv = ["tidewire", "coordinator", "--config", path, "--name=b", "--peers=b=b:2"];
        let Command::Coordinator(args) = Args::parse_from(argv).command else { panic!() };
        let config: tidewire_coordinator::Config =
            settings("coordinator", &args.process, &args).unwrap();
        assert_eq!((&*config.name, &*config.peers["b"]), ("b", "b:2"));
        assert_eq!((&*config.listen, config.bootstrap, &*config.join[0]), ("a:1", true, "b:1"));
    }
}
