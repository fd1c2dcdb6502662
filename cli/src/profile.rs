//! The profile file, which names several clusters, and the choice of a command's target.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidewire_client::CommandError;
use tidewire_document::SettingsError;
use tidewire_shared::Remedy;

use crate::target::{ClusterTarget, variable};
use crate::{input, private_file};

/// The contents of the profile file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Profiles {
    /// The profile to use if a command does not select one.
    pub(crate) current: Option<String>,
    pub(crate) profiles: BTreeMap<String, ClusterTarget>,
}

impl Profiles {
    /// Reads the profile file. A missing file holds no profiles.
    pub(crate) fn load() -> Result<Self, CommandError> {
        path()
            .filter(|path| path.is_file())
            .map_or_else(|| Ok(Self::default()), |path| parse(&path))
    }

    pub(crate) fn save(&self) -> Result<(), CommandError> {
        let path = path().ok_or_else(|| save_failure("this user has no home directory"))?;
        let text =
            serde_saphyr::to_string(self).map_err(|error| save_failure(&error.to_string()))?;
        private_file::replace(&path, text)
    }

    pub(crate) fn get(&self, name: &str) -> Result<&ClusterTarget, CommandError> {
        self.profiles.get(name).ok_or_else(|| {
            CommandError::not_found(format!("profile {name}"), "does not exist").remedy(
                Remedy::run("check the name", "tidewire profile list")
                    .or("create it with `tidewire profile set`"),
            )
        })
    }
}

fn save_failure(reason: &str) -> CommandError {
    CommandError::failed("profile file", reason).remedy("set TIDEWIRE_PROFILES_FILE to its path")
}

/// Combines the flags with the environment and a profile.
///
/// `--profile` disables the variables, which may be left over from another cluster. A profile
/// applies only to its own endpoints, so its token is never sent elsewhere.
pub(crate) fn resolve(
    flags: &ClusterTarget,
    profile_flag: Option<&str>,
) -> Result<ClusterTarget, CommandError> {
    let (given, named) = match profile_flag {
        Some(name) => (flags.clone(), Some(name.to_owned())),
        None => (flags.clone().or(ClusterTarget::from_env()), variable("TIDEWIRE_PROFILE")),
    };
    let profiles = Profiles::load()?;
    let Some(name) = named.as_ref().or(profiles.current.as_ref()) else { return Ok(given) };
    let profile = profiles.get(name)?;
    match given.endpoints.iter().find(|endpoint| !profile.urls().contains(&profile.url(endpoint))) {
        None => Ok(given.or(profile.clone())),
        Some(_) if named.is_none() => Ok(given),
        Some(endpoint) => {
            let reason = format!("is not an endpoint of profile {name}");
            Err(CommandError::invalid(format!("endpoint {endpoint}"), reason).remedy(format!(
                "omit the endpoint or the profile, or list it with `tidewire profile set {name} --endpoint`"
            )))
        }
    }
}

/// Parses the profile file or a single profile. Errors quote no lines, which may contain tokens.
pub(crate) fn parse<T: DeserializeOwned>(file: &Path) -> Result<T, CommandError> {
    input::settings(file)?.read().map_err(|error| match error {
        SettingsError::Invalid(problems) => input::failure(file, &problems),
        SettingsError::Missing(key) => {
            CommandError::invalid(file.display().to_string(), format!("has no key `{key}`"))
                .remedy("correct the file, or move it away and run `tidewire profile set`")
        }
    })
}

fn path() -> Option<PathBuf> {
    let config =
        path_variable("XDG_CONFIG_HOME").or_else(|| Some(std::env::home_dir()?.join(".config")));
    path_variable("TIDEWIRE_PROFILES_FILE").or_else(|| Some(config?.join("tidewire/profiles.yaml")))
}

fn path_variable(name: &str) -> Option<PathBuf> {
    variable(name).map(PathBuf::from)
}
