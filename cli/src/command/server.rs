//! Implements `tidewire coordinator` and `tidewire node`.
//!
//! Flags override environment variables, which override the configuration file. clap falls back to
//! the environment for unset flags, so the two arrive as one layer.

mod enroll;

use std::path::Path;

use figment::Figment;
use figment::error::Kind;
use figment::providers::{Format, Serialized, Yaml};
use figment::value::{Dict, Value};
use heck::ToKebabCase;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidewire_client::Failure;
use tidewire_node::NodeConfig;
use tidewire_tls::TlsMode;
use tokio::runtime::Builder;

use crate::args::server::{CoordinatorArgs, NodeArgs, ProcessArgs};
use crate::process::{Signals, disable_core_dumps, runtime};
use crate::{input, parent_watchdog};

/// Keys whose relative paths start at the configuration file's directory.
const CREDENTIAL_PATHS: [&str; 6] =
    ["tls.ca", "tls.cert", "tls.key", "caKeyFile", "certDir", "joinTokenFile"];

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

/// Merges the flags over the configuration file. A key without a value counts as omitted.
pub(super) fn settings<T: DeserializeOwned>(
    server: &str,
    file: Option<&Path>,
    flags: &impl Serialize,
) -> Result<T, Failure> {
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
        layers.push(read_file(file)?);
    }
    layers.push(Figment::from(Serialized::defaults(flags)));
    let mut merged = Figment::new();
    for layer in layers {
        let mut keys: Dict = layer.extract().map_err(failure)?;
        remove_unset(&mut keys);
        merged = merged.merge(Serialized::defaults(keys));
    }
    merged.extract().map_err(failure)
}

fn read_file(file: &Path) -> Result<Figment, Failure> {
    let mut layer = Figment::from(Yaml::string(&input::read_text(file)?));
    let Some(dir) = file.parent() else { return Ok(layer) };
    // Release 0.1.0, which has no `tls` key, resolves this one against the working directory. A key
    // file there must still be found after `tls` is added.
    let only_in_working_dir = |path: String| Path::new(&path).exists() && !dir.join(path).exists();
    let is_beside_file = layer.contains("tls")
        && !layer.extract_inner("secretKeyFile").is_ok_and(only_in_working_dir);
    for key in CREDENTIAL_PATHS.into_iter().chain(is_beside_file.then_some("secretKeyFile")) {
        if let Ok(path) = layer.extract_inner::<String>(key) {
            layer = layer.merge((key, dir.join(path)));
        }
    }
    Ok(layer)
}

/// Removes keys without a value, and sections that have only such keys.
fn remove_unset(keys: &mut Dict) {
    keys.retain(|key, value| match value {
        Value::Empty(..) => false,
        // A peer without an address is an error.
        Value::Dict(_, section) if key != "peers" => {
            remove_unset(section);
            !section.is_empty()
        }
        _ => true,
    });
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
    fn credential_paths_are_relative_to_the_file_that_names_them() {
        let dir = tempfile::tempdir().unwrap();
        let load = |keys: &str, flags: &[&str]| -> tidewire_coordinator::Config {
            let file = dir.path().join("c.yaml");
            let text = format!("{{name: a, listen: 'a:1', dataDir: d, secretKeyFile: s, {keys}}}");
            std::fs::write(&file, text).unwrap();
            let argv = [&["tidewire", "coordinator", "--config", file.to_str().unwrap()], flags];
            let Command::Coordinator(args) = Args::parse_from(argv.concat()).command else {
                panic!()
            };
            settings("coordinator", args.process.config.as_deref(), &args).unwrap()
        };
        let secure = load("tls: {ca: a, cert: /b, key: c}", &["--key", "k"]);
        let tls = secure.tls.unwrap();
        assert_eq!([tls.ca, tls.cert, tls.key], [dir.path().join("a"), "/b".into(), "k".into()]);
        assert_eq!(secure.secret_key_file, Some(dir.path().join("s")));
        let plain = load("", &[]);
        assert_eq!((plain.tls, plain.secret_key_file), (None, Some("s".into())));
    }

    #[test]
    fn adding_tls_keeps_a_key_file_in_the_working_directory() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("c.yaml");
        // Tests run in the crate's directory.
        std::fs::write(&file, "{secretKeyFile: Cargo.toml, tls: {ca: a}}").unwrap();
        let key_file =
            || read_file(&file).unwrap().extract_inner::<String>("secretKeyFile").unwrap();
        assert_eq!(key_file(), "Cargo.toml");
        let beside = dir.path().join("Cargo.toml");
        std::fs::write(&beside, "").unwrap();
        assert_eq!(Path::new(&key_file()), beside);
    }

    #[test]
    fn keys_without_a_value_get_their_defaults() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "name: n1\ncoordinators: ['a:1']\ncapacity:\ndrain:\n").unwrap();
        let argv = ["tidewire", "node", "--config", file.path().to_str().unwrap()];
        let Command::Node(args) = Args::parse_from(argv).command else { panic!() };
        let config: NodeConfig = settings("node", args.process.config.as_deref(), &args).unwrap();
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
            settings("coordinator", args.process.config.as_deref(), &args).unwrap();
        assert_eq!((&*config.name, &*config.peers["b"]), ("b", "b:2"));
        assert_eq!((&*config.listen, config.bootstrap, &*config.join[0]), ("a:1", true, "b:1"));
    }
}
