//! Implements `tidewire import`.

mod dry_run;

use std::path::Path;

use serde_json::json;
use tidewire_client::{Admin, CommandError, request_id, secret_users};
use tidewire_document::DocumentProblem;
use tidewire_import::{Import, ImportInput, ImportPurpose, VariableReference};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::{Fault, FaultKind, Remedy};
use tidewire_takeover::{ConnectApi, Connectors, TakeoverOptions, TakeoverReport, take_over};

use crate::args::CommonArgs;
use crate::args::import::ImportArgs;
use crate::connect;
use crate::input::read_text;
use crate::output::{OutputFormat, print_json, progress, warn, write};

pub(super) async fn run(args: ImportArgs, common: &CommonArgs) -> Result<(), CommandError> {
    let format = common.output;
    let api = args.connect.as_deref().map(ConnectApi::new).transpose()?;
    let mut import = translate(&args, api.as_ref())?;
    if args.store_secrets && !args.overwrite_secrets {
        check_unused(&import, common).await?;
    }

    if args.take_over {
        let is_version_known = api.is_some() && args.from_version.is_none();
        let options =
            TakeoverOptions { api: api.as_ref(), is_dry_run: args.dry_run, is_version_known };
        let mut report = Messages { format, warnings: &mut import.warnings };
        for task in &mut import.tasks {
            take_over(task, &import.secrets, options, &mut report).await.map_err(refusal)?;
        }
    }

    for (reason, names) in &import.unused {
        let names = names.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        progress(format, &format!("no effect on the records, because {reason}: {names}"));
    }
    import.warnings.iter().for_each(|warning| warn(format, warning));

    if args.dry_run {
        return dry_run::check(&connect::client(common)?, &import, args.store_secrets, format)
            .await;
    }

    store_or_list_secrets(&import, args.store_secrets, common).await?;
    if format != OutputFormat::Json {
        return write(&import.yaml());
    }
    let documents: Vec<_> = import.tasks.iter().map(|task| &task.document).collect();
    print_json(
        &json!({"documents": documents, "secrets": import.secrets, "unused": import.unused, "warnings": import.warnings}),
    )
}

fn translate(args: &ImportArgs, api: Option<&ConnectApi>) -> Result<Import, CommandError> {
    let (origin, Connectors { configuration, version }) = match (api, &args.file) {
        (Some(api), name) => {
            let name = name.as_ref().map(|name| name.to_string_lossy());
            (api.object(), api.connectors(name.as_deref())?)
        }
        (None, Some(file)) => (
            file.display().to_string(),
            Connectors { configuration: read_text(file)?, version: None },
        ),
        (None, None) => unreachable!("clap requires a file or --connect"),
    };
    let worker = args.worker.as_deref().map(read_text).transpose()?;
    let request = ImportInput {
        configuration: &configuration,
        worker: worker.as_deref(),
        version: args.from_version.as_deref().or(version.as_deref()),
        resolver: Some(&resolve),
        purpose: match (args.take_over, args.rehearse) {
            (true, _) => ImportPurpose::Takeover,
            (_, true) => ImportPurpose::Rehearsal,
            _ => ImportPurpose::NewTask,
        },
    };
    tidewire_import::import(request).map_err(|problems| failure(&origin, &problems))
}

/// Returns the value of a variable or a file that a configuration refers to, if this machine has
/// it.
pub(super) fn resolve(reference: &VariableReference<'_>) -> Option<String> {
    match reference {
        VariableReference::Variable(name) => std::env::var(name).ok(),
        VariableReference::File(path) => {
            file_content(path).map(|content| content.trim_end_matches(['\r', '\n']).to_owned())
        }
        VariableReference::Property { path, name } => {
            VariableReference::property(&file_content(path)?, name)
        }
        VariableReference::External => None,
    }
}

fn file_content(path: &str) -> Option<String> {
    read_text(Path::new(path)).ok()
}

/// Fails if a secret that the import would store is in use.
async fn check_unused(import: &Import, common: &CommonArgs) -> Result<(), CommandError> {
    let is_stored =
        |name: &String| import.secrets.get(name).is_some_and(|secret| secret.value.is_some());
    if !import.secrets.keys().any(is_stored) {
        return Ok(());
    }
    let existing = connect::client(common)?
        .call("secrets", pb::ListSecretsRequest {}, Admin::list_secrets)
        .await?;
    for secret in existing.secrets.iter().filter(|secret| is_stored(&secret.name)) {
        let users = secret_users(secret);
        if !users.is_empty() {
            let remedy =
                Remedy::from("if that is the result of an earlier import, keep it or delete it")
                    .or("leave out --store-secrets to use the stored value")
                    .or("add --overwrite-secrets to replace it")
                    .or("give the connector another name in the configuration");
            return Err(CommandError::refused(
                format!("secret {}", secret.name),
                format!("is used by {users}"),
            )
            .remedy(remedy));
        }
    }
    Ok(())
}

/// Stores the secrets if `stores` is set and their values are known, and says how to store the
/// others.
async fn store_or_list_secrets(
    import: &Import,
    stores: bool,
    common: &CommonArgs,
) -> Result<(), CommandError> {
    for (name, secret) in &import.secrets {
        if stores && let Some(value) = secret.value.as_ref() {
            let request = pb::SetSecretRequest {
                request_id: request_id(),
                name: name.clone(),
                value: value.expose().to_owned(),
            };
            let response = connect::client(common)?
                .call(&format!("secret {name}"), request, Admin::set_secret)
                .await?;
            progress(common.output, &format!("secret {name} {}", response.outcome));
        } else {
            let alternative = if secret.value.is_some() { ", or add --store-secrets" } else { "" };
            progress(
                common.output,
                &format!(
                    "before applying, store the secret of {} with `tidewire secret set {name}`{alternative}",
                    secret.property
                ),
            );
        }
    }
    Ok(())
}

/// Combines the problems of a configuration into one error. A problem without a path is attributed
/// to `origin`, which is the configuration's file or server.
pub(super) fn failure(origin: &str, problems: &[DocumentProblem]) -> CommandError {
    let failures = problems.iter().map(|problem| {
        let object = match (problem.line, problem.path.as_str()) {
            (0, "") => origin.to_owned(),
            (_, "") => format!("{origin}:{}", problem.location()),
            _ => problem.location(),
        };
        CommandError::invalid(object, &problem.problem).remedy(&problem.remedy)
    });
    CommandError::all(failures).expect("a failed import has a problem")
}

fn refusal(fault: Fault) -> CommandError {
    match fault.kind {
        FaultKind::SourceBusy | FaultKind::SourceState => {
            CommandError::refused(fault.object, fault.message).remedy(fault.remedy)
        }
        _ => fault.into(),
    }
}

struct Messages<'a> {
    format: OutputFormat,
    warnings: &'a mut Vec<String>,
}

impl TakeoverReport for Messages<'_> {
    fn progress(&mut self, text: &str) {
        progress(self.format, text);
    }

    fn warn(&mut self, text: String) {
        self.warnings.push(text);
    }
}
