//! Loads the configuration of a server.
//!
//! Flags override environment variables, which override the configuration file. clap falls back to
//! the environment for unset flags, so the two arrive as one layer.

use std::path::Path;

use heck::ToKebabCase;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tidewire_client::CommandError;
use tidewire_document::{SettingsError, SettingsMapping};

use crate::input;

/// Keys whose relative paths start at the configuration file's directory.
const CREDENTIAL_PATHS: [&str; 6] =
    ["tls.ca", "tls.cert", "tls.key", "caKeyFile", "certDir", "joinTokenFile"];

/// Merges the flags over the configuration file. A key without a value counts as omitted.
pub(crate) fn settings<T: DeserializeOwned>(
    server: &str,
    file: Option<&Path>,
    flags: &impl Serialize,
) -> Result<T, CommandError> {
    settings_with_defaults(server, file, flags, &[])
}

/// Like [`settings`], with values for the top-level keys that the file omits.
pub(crate) fn settings_with_defaults<T: DeserializeOwned>(
    server: &str,
    file: Option<&Path>,
    flags: &impl Serialize,
    defaults: &[(&str, Value)],
) -> Result<T, CommandError> {
    let mut settings = file.map_or_else(|| Ok(SettingsMapping::default()), read_file)?;
    let omitted = defaults.iter().filter(|(key, _)| !settings.contains(key));
    settings.merge(&omitted.cloned().collect(), "peers");
    // `merge` omits keys without a value, except in `peers`, so that a peer without an address is
    // an error.
    settings.merge(&to_value(server, flags)?, "peers");
    settings.read().map_err(|error| match (error, file) {
        (SettingsError::Missing(key), _) => missing(server, key),
        (SettingsError::Invalid(problems), Some(file)) if problems.first().line > 0 => {
            input::failure(file, &problems)
        }
        (SettingsError::Invalid(problems), _) => {
            let problem = problems.first();
            CommandError::invalid(format!("{server} setting {}", problem.path), &problem.problem)
                .remedy(&problem.remedy)
        }
    })
}

fn read_file(file: &Path) -> Result<SettingsMapping, CommandError> {
    let mut settings = input::settings(file)?;
    let Some(dir) = file.parent() else { return Ok(settings) };
    // Look for `secretKeyFile` both beside the configuration file and in the working directory, so
    // that it is still found after `tls` is added or removed.
    let is_beside_file = settings.text("secretKeyFile").is_some_and(|path| {
        match (dir.join(path).exists(), Path::new(path).exists()) {
            (beside, in_working_dir) if beside != in_working_dir => beside,
            _ => settings.contains("tls"),
        }
    });
    for key in CREDENTIAL_PATHS.into_iter().chain(is_beside_file.then_some("secretKeyFile")) {
        if let Some(path) = settings.text(key).map(|path| dir.join(path)) {
            settings.set(key, &to_value(key, &path)?);
        }
    }
    Ok(settings)
}

fn to_value(object: &str, value: &impl Serialize) -> Result<Value, CommandError> {
    serde_json::to_value(value).map_err(|error| {
        CommandError::invalid(object, error.to_string()).remedy("use paths that are valid UTF-8")
    })
}

pub(super) fn missing(server: &str, key: &str) -> CommandError {
    CommandError::invalid(format!("{server} setting {key}"), "is missing")
        .remedy(format!("set it with --{} or in the --config file", key.to_kebab_case()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use tidewire_node::NodeConfig;

    use super::*;
    use crate::args::{Args, CliCommand};

    #[test]
    fn credential_paths_are_relative_to_the_file_that_names_them() {
        let dir = tempfile::tempdir().unwrap();
        let load = |keys: &str, flags: &[&str]| -> tidewire_coordinator::CoordinatorConfig {
            let file = dir.path().join("c.yaml");
            let text = format!("{{name: a, listen: 'a:1', dataDir: d, secretKeyFile: s, {keys}}}");
            std::fs::write(&file, text).unwrap();
            let argv = [&["tidewire", "coordinator", "--config", file.to_str().unwrap()], flags];
            let CliCommand::Coordinator(args) = Args::parse_from(argv.concat()).command else {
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
        std::fs::write(dir.path().join("s"), "").unwrap();
        assert_eq!(load("certDir: d", &[]).secret_key_file, Some(dir.path().join("s")));
    }

    #[test]
    fn adding_tls_keeps_a_key_file_in_the_working_directory() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("c.yaml");
        // Tests run in the crate's directory.
        std::fs::write(&file, "{secretKeyFile: Cargo.toml, tls: {ca: a}}").unwrap();
        let key_file = || read_file(&file).unwrap().text("secretKeyFile").unwrap().to_owned();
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
        let CliCommand::Node(args) = Args::parse_from(argv).command else { panic!() };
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
        let CliCommand::Coordinator(args) = Args::parse_from(argv).command else { panic!() };
        let config: tidewire_coordinator::CoordinatorConfig =
            settings("coordinator", args.process.config.as_deref(), &args).unwrap();
        assert_eq!((&*config.name, &*config.peers["b"]), ("b", "b:2"));
        assert_eq!((&*config.listen, config.bootstrap, &*config.join[0]), ("a:1", true, "b:1"));
    }
}
