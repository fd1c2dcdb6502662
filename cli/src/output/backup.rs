//! JSON and text output of a backup and a restore.

use std::path::Path;

use serde::Serialize;
use tidewire_coordinator::restore::{RestoreNotice, RestoreReport, RestoreTarget};
use tidewire_proto::recovery::v1::BackupResponse;
use tidewire_shared::Secret;

use super::{or_dash, size, time};

/// JSON view of a backup that was written.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BackupView<'a> {
    file: String,
    bytes: u64,
    cluster_id: &'a str,
    taken_at: Option<String>,
    key_id: &'a str,
    tasks: u64,
}

impl<'a> BackupView<'a> {
    pub(crate) fn new(file: &Path, backup: &'a BackupResponse) -> Self {
        Self {
            file: file.display().to_string(),
            bytes: backup.file.len() as u64,
            cluster_id: &backup.cluster_id,
            taken_at: time(backup.taken_at_ms),
            key_id: &backup.key_id,
            tasks: backup.tasks,
        }
    }

    pub(crate) fn text(&self) -> String {
        let Self { file, cluster_id, key_id, .. } = self;
        let size = size(self.bytes);
        format!("cluster {cluster_id} backed up to {file} ({size}); a restore needs key {key_id}")
    }
}

/// JSON view of a restore.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RestoreView<'a> {
    cluster_id: &'a str,
    data_dir: String,
    state_at: Option<String>,
    tasks: usize,
    held: &'a [RestoreNotice],
    token: Option<&'a str>,
}

impl<'a> RestoreView<'a> {
    pub(crate) fn new(target: &RestoreTarget, report: &'a RestoreReport) -> Self {
        Self {
            cluster_id: report.cluster_id.as_str(),
            data_dir: target.data_dir.display().to_string(),
            state_at: time(report.state_at.as_millis()),
            tasks: report.tasks,
            held: &report.notices,
            token: report.admin_token.as_ref().map(Secret::expose),
        }
    }

    pub(crate) fn text(&self) -> String {
        let Self { cluster_id, data_dir, tasks, .. } = self;
        let state_at = or_dash(self.state_at.as_ref());
        let mut lines = vec![format!(
            "cluster {cluster_id} restored into {data_dir} as of {state_at}; tasks: {tasks}"
        )];
        for RestoreNotice { task, message, remedy } in self.held {
            lines
                .push(format!("task {task} is held: {message}\n{}", remedy.after_label("  fix: ")));
        }
        if let Some(token) = self.token {
            lines.push(format!(
                "all tokens were revoked; the new admin token is shown only once:\n{token}"
            ));
        }
        lines.join("\n")
    }
}
