//! Implements `tidewire secret`.

use std::io::IsTerminal;
use std::path::Path;

use console::Term;
use serde_json::json;
use tidewire_client::{Admin, AdminClient, CommandError, Recovery, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::recovery::v1::ResealSecretsRequest;
use tidewire_shared::SecretName;

use super::for_each;
use crate::args::secret::SecretCommand;
use crate::input::read_text;
use crate::output::secret::{SecretView, secret_list};
use crate::output::{OutputFormat, print, progress};

pub(super) async fn run(
    client: &AdminClient,
    command: SecretCommand,
    format: OutputFormat,
) -> Result<(), CommandError> {
    match command {
        SecretCommand::Set { name, file } => set(client, &name, file.as_deref(), format).await,
        SecretCommand::List => list(client, format).await,
        SecretCommand::Reseal => reseal(client, format).await,
        SecretCommand::Delete { names } => {
            for_each(&names, format, async |name| delete(client, name, format).await).await
        }
    }
}

async fn set(
    client: &AdminClient,
    name: &SecretName,
    file: Option<&Path>,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let value = match file {
        None if std::io::stdin().is_terminal() => prompt(name)?,
        _ => strip_final_newline(read_text(file.unwrap_or_else(|| Path::new("-")))?),
    };
    let request = pb::SetSecretRequest { request_id: request_id(), name: name.to_string(), value };
    let response = client.call(&object_name(name), request, Admin::set_secret).await?;
    progress(format, &format!("secret {name} {}", response.outcome));
    let view = SecretView::from(response.secret.unwrap_or_default());
    print(format, &view, |_| secret_list(std::slice::from_ref(&view)))
}

/// Prompts for the secret value without echoing it.
fn prompt(name: &SecretName) -> Result<String, CommandError> {
    let screen = Term::stderr();
    let typed =
        screen.write_str(&format!("secret {name}: ")).and_then(|()| screen.read_secure_line());
    typed.map_err(|error| {
        CommandError::invalid(object_name(name), error)
            .remedy("pass the value on stdin or with --file")
    })
}

fn strip_final_newline(mut text: String) -> String {
    if text.ends_with('\n') {
        text.pop();
        if text.ends_with('\r') {
            text.pop();
        }
    }
    text
}

async fn list(client: &AdminClient, format: OutputFormat) -> Result<(), CommandError> {
    let response = client.call("secrets", pb::ListSecretsRequest {}, Admin::list_secrets).await?;
    let views: Vec<SecretView> = response.secrets.into_iter().map(SecretView::from).collect();
    print(format, &views, |_| secret_list(&views))
}

async fn reseal(client: &AdminClient, format: OutputFormat) -> Result<(), CommandError> {
    let response =
        client.call("secrets", ResealSecretsRequest {}, Recovery::reseal_secrets).await?;
    let key = response.key_id;
    let resealed = response.resealed;
    print(format, &json!({"keyId": key, "resealed": resealed}), |_| {
        format!(
            "all secrets are sealed with key {key}, the first in the key file ({resealed} resealed)"
        )
    })?;
    progress(format, "take a new backup; earlier backups still need the key that sealed them");
    Ok(())
}

async fn delete(
    client: &AdminClient,
    name: &SecretName,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let request = pb::SecretRequest { request_id: request_id(), name: name.to_string() };
    client.call(&object_name(name), request, Admin::delete_secret).await?;
    print(format, &json!({"name": name}), |_| format!("secret {name} deleted"))
}

fn object_name(name: &SecretName) -> String {
    format!("secret {name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_only_the_final_newline() {
        for (text, secret) in [("a\n", "a"), ("a\r\n", "a"), ("a\nb\n\n", "a\nb\n"), ("a ", "a ")] {
            assert_eq!(strip_final_newline(text.to_owned()), secret);
        }
    }
}
