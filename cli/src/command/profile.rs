//! Implements `tidewire profile`.

use std::path::Path;

use serde_json::json;
use tidewire_client::CommandError;

use crate::args::CommonArgs;
use crate::args::profile::ProfileCommand;
use crate::connect;
use crate::output::profile::{ProfileView, profile_table};
use crate::output::{OutputFormat, print};
use crate::profile::{self, Profiles};
use crate::target::{ClusterTarget, TokenText};

pub(super) async fn run(command: ProfileCommand, common: &CommonArgs) -> Result<(), CommandError> {
    let mut file = Profiles::load()?;
    let (name, outcome) = match command {
        ProfileCommand::List => return list(&file, common.output),
        ProfileCommand::Set { name, from } => {
            let old = file.profiles.get(&name).cloned().unwrap_or_default();
            let target = updated(&name, old, common.target.clone(), from.as_deref())?;
            if file.profiles.is_empty() {
                file.current = Some(name.clone());
            }
            let existed = file.profiles.insert(name.clone(), target).is_some();
            (name, if existed { "changed" } else { "created" })
        }
        ProfileCommand::Use { name } => {
            file.get(&name)?;
            file.current = Some(name.clone());
            (name, "selected")
        }
        ProfileCommand::Delete { name } => {
            file.get(&name)?;
            file.profiles.remove(&name);
            if file.current.as_ref() == Some(&name) {
                file.current = None;
            }
            (name, "deleted")
        }
    };

    file.save()?;
    let view = json!({"name": name, "outcome": outcome, "currentProfile": file.current});
    print(common.output, &view, |_| match &file.current {
        Some(current) => format!("profile {name} {outcome}; the current profile is {current}"),
        None => format!("profile {name} {outcome}; there is no current profile"),
    })
}

/// Applies `flags` to the profile in `from`, or else to `old`, and validates the result offline.
fn updated(
    name: &str,
    mut old: ClusterTarget,
    mut flags: ClusterTarget,
    from: Option<&Path>,
) -> Result<ClusterTarget, CommandError> {
    if let Some(stdin) = flags.token_file.take_if(|file| file == Path::new("-")) {
        flags.token = Some(TokenText::from_file(&stdin)?);
    }
    if let Some(file) = from {
        old = profile::parse::<ClusterTarget>(file)?.relative_to(file.parent().unwrap_or(file));
    }
    // Consent to plaintext does not extend to new endpoints.
    old.insecure &= flags.endpoints.is_empty();
    let here = std::env::current_dir()
        .map_err(|error| CommandError::failed("working directory", error))?;
    let target = flags.or(old).relative_to(&here);
    if target.endpoints.is_empty() {
        return Err(CommandError::invalid(format!("profile {name}"), "has no endpoint")
            .remedy("add --endpoint URL, or --from with the profile.yaml of `cluster init`"));
    }
    connect::to_target(&target, None)?;
    Ok(target)
}

fn list(file: &Profiles, format: OutputFormat) -> Result<(), CommandError> {
    let views = file.profiles.iter().map(|(name, target)| ProfileView {
        name,
        current: file.current.as_ref() == Some(name),
        endpoints: target.urls(),
        ca: target.ca.as_deref(),
        has_token: target.has_token(),
    });
    let views: Vec<_> = views.collect();
    print(format, &views, |wide| profile_table(&views, wide))
}
