//! Implements `tidewire cluster backup` and `tidewire cluster restore`.

use std::fs::File;
use std::io::{IsTerminal, Read, Write, stdin, stdout};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::IgnoredAny;
use tidewire_client::{AdminClient, CommandError, Recovery};
use tidewire_coordinator::restore::{RestoreOptions, RestoreTarget, STDIN};
use tidewire_coordinator::{BACKUP_MAGIC, create_key_file};
use tidewire_proto::recovery::v1::BackupRequest;

use super::server::settings;
use crate::args::CommonArgs;
use crate::args::backup::{BackupArgs, BackupCommand, RestoreArgs};
use crate::cert_dir::CERT;
use crate::connect;
use crate::output::backup::{BackupView, RestoreView};
use crate::output::{OutputFormat, print, progress, warn};
use crate::{input, private_file};

pub(super) async fn run(command: BackupCommand, common: &CommonArgs) -> Result<(), CommandError> {
    match command {
        BackupCommand::Backup(args) => {
            backup(&connect::client(common)?, &args, common.output).await
        }
        BackupCommand::Restore(args) => restore(&args, common.output).await,
    }
}

async fn backup(
    client: &AdminClient,
    args: &BackupArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let key = args.secret_key_file.as_deref().map(|path| {
        create_key_file(path)?;
        input::read_text(path)
    });
    let request = BackupRequest { key: key.transpose()?.unwrap_or_default() };

    let to_stdout = args.file == Path::new("-");
    if to_stdout && stdout().is_terminal() {
        return Err(
            CommandError::invalid("stdout", "is a terminal").remedy("redirect it, or name a file")
        );
    }
    if !to_stdout && holds_other_data(&args.file) {
        let path = args.file.display().to_string();
        let failure = CommandError::refused(path, "exists and is not a backup");
        return Err(failure.remedy("choose another path"));
    }

    let response = client.call("backup", request, Recovery::backup).await?;
    for name in &response.secrets_with_other_keys {
        warn(
            format,
            &format!("secret {name} is sealed with another key; run `tidewire secret reseal`"),
        );
    }

    let view = BackupView::new(&args.file, &response);
    if to_stdout {
        let written = stdout().write_all(&response.file).and_then(|()| stdout().flush());
        written.map_err(|error| private_file::unwritable(Path::new("stdout"), &error))?;
        progress(format, &view.text());
        return Ok(());
    }
    private_file::replace(&args.file, &response.file)?;
    print(format, &view, |_| view.text())
}

/// Whether `path` is a file that is unreadable or is not a backup. A mistyped path must not
/// overwrite other files, such as the key.
fn holds_other_data(path: &Path) -> bool {
    if !path.is_file() {
        return false;
    }
    let mut start = Vec::new();
    let read = File::open(path)
        .and_then(|file| file.take(BACKUP_MAGIC.len() as u64).read_to_end(&mut start));
    read.is_err() || !BACKUP_MAGIC.starts_with(&start)
}

/// The keys of a coordinator's configuration that locate its certificate.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CertificateSettings {
    tls: Option<IgnoredAny>,
    cert_dir: Option<PathBuf>,
}

impl CertificateSettings {
    /// Returns a warning if the coordinator has neither `tls` settings nor an enrolled certificate.
    fn warning(self, data_dir: &Path) -> Option<String> {
        let dir = self.cert_dir.unwrap_or_else(|| data_dir.join("tls"));
        (self.tls.is_none() && !dir.join(CERT).exists()).then(|| {
            format!(
                "the cluster has tokens, but no certificate was found for this coordinator, \
                 so it will refuse to start. Before you start the \
                 coordinator, copy its enrolled credentials to {}, or give it --ca, --cert \
                 and --key",
                dir.display()
            )
        })
    }
}

async fn restore(args: &RestoreArgs, format: OutputFormat) -> Result<(), CommandError> {
    if args.source == Path::new(STDIN) && stdin().is_terminal() {
        return Err(
            CommandError::invalid("stdin", "is a terminal").remedy("redirect it, or name a file")
        );
    }

    let target: RestoreTarget = settings("coordinator", args.config.as_deref(), &args.target)?;
    let certificate: CertificateSettings =
        settings("coordinator", args.config.as_deref(), &args.target)?;

    let options = RestoreOptions { pause: args.pause, keep_tokens: args.keep_tokens };
    let report = tidewire_coordinator::restore::restore(&args.source, &target, options).await?;
    for name in &report.unreadable_secrets {
        warn(
            format,
            &format!("no key was provided for secret {name}; the coordinators will need it"),
        );
    }
    if report.has_tokens
        && let Some(warning) = certificate.warning(&target.data_dir)
    {
        warn(format, &warning);
    }

    let view = RestoreView::new(&target, &report);
    print(format, &view, |_| view.text())?;

    let next = format!(
        "next: start coordinator {}, then the others with empty data directories. Apply any documents \
         that changed since, and never start the old data directories again",
        target.name
    );
    progress(format, &next);
    if report.admin_token.is_some() {
        progress(
            format,
            "CLI profiles still hold revoked tokens; enter the new one with \
             `tidewire profile set NAME --token-file -`",
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn restore_warns_until_the_coordinator_has_a_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let warns = |keys| {
            let found: CertificateSettings = settings("coordinator", None, &keys).unwrap();
            found.warning(dir.path()).is_some()
        };
        assert!(warns(json!({"name": "c1"})));
        assert!(!warns(json!({"tls": {"cert": "tls.crt"}})));
        std::fs::create_dir(dir.path().join("tls")).unwrap();
        std::fs::write(dir.path().join("tls").join(CERT), "").unwrap();
        assert!(!warns(json!({"name": "c1"})));
        assert!(warns(json!({"certDir": dir.path()})));
    }
}
