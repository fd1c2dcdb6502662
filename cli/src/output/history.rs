//! The history and the log of a task, as JSON and as text.

use serde::Serialize;
use tidewire_proto::admin::v1 as pb;

use super::time;

/// A task's revisions and actions, oldest first.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HistoryView {
    name: String,
    revisions: Vec<RevisionView>,
    actions: Vec<ActionView>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct RevisionView {
    revision: u64,
    at: Option<String>,
    /// The caller's self-reported identity.
    by: String,
    verdict: String,
    failed: Vec<String>,
    changes: Vec<ChangeView>,
}

#[derive(Clone, Debug, Serialize)]
struct ChangeView {
    path: String,
    old: Option<String>,
    new: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
struct ActionView {
    at: Option<String>,
    by: String,
    action: String,
}

impl HistoryView {
    pub(crate) fn new(name: &str, response: pb::TaskHistoryResponse) -> Self {
        let revisions = response.revisions.into_iter().map(|revision| RevisionView {
            revision: revision.number,
            at: time(revision.at_ms),
            by: revision.by,
            verdict: revision.verdict,
            failed: revision.failed,
            changes: revision.changes.into_iter().map(ChangeView::from).collect(),
        });
        let actions = response.deeds.into_iter().map(|action| ActionView {
            at: time(action.at_ms),
            by: if action.by.is_empty() { "cluster".to_owned() } else { action.by },
            action: action.what,
        });
        Self { name: name.to_owned(), revisions: revisions.collect(), actions: actions.collect() }
    }
}

impl From<pb::Change> for ChangeView {
    fn from(change: pb::Change) -> Self {
        Self { path: change.path, old: change.old, new: change.new }
    }
}

impl ChangeView {
    fn text(&self) -> String {
        match (&self.old, &self.new) {
            (None, Some(new)) => format!("+ {}: {new}", self.path),
            (Some(old), None) => format!("- {}: {old}", self.path),
            (old, new) => {
                let old = old.as_deref().unwrap_or_default();
                let new = new.as_deref().unwrap_or_default();
                format!("~ {}: {old} → {new}", self.path)
            }
        }
    }
}

/// Renders the history in chronological order, with changes below their revision.
pub(crate) fn history_table(view: &HistoryView) -> String {
    let mut entries: Vec<(Option<String>, String)> = Vec::new();
    for revision in &view.revisions {
        let mut text = format!(
            "{}  revision {} {}",
            author(&revision.by),
            revision.revision,
            revision.verdict
        );
        if !revision.failed.is_empty() {
            text.push_str(&format!(" at {}", revision.failed.join(", ")));
        }
        for change in &revision.changes {
            text.push_str(&format!("\n      {}", change.text()));
        }
        entries.push((revision.at.clone(), text));
    }
    for action in &view.actions {
        entries.push((action.at.clone(), format!("{}  {}", author(&action.by), action.action)));
    }
    // The times are in UTC and have a fixed width, so they sort as text.
    entries.sort_by(|(at, _), (other_at, _)| at.cmp(other_at));
    let lines = entries.into_iter().map(|(at, text)| format!("{}  {text}", at.unwrap_or_default()));
    lines.collect::<Vec<_>>().join("\n")
}

fn author(name: &str) -> &str {
    if name.is_empty() { "-" } else { name }
}

/// A line of a task's log.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct LogLineView {
    at: Option<String>,
    level: String,
    node: String,
    shard: u32,
    epoch: u64,
    text: String,
}

impl From<pb::TaskLogLine> for LogLineView {
    fn from(line: pb::TaskLogLine) -> Self {
        Self {
            at: time(line.at_ms),
            level: line.level,
            node: line.node,
            shard: line.shard,
            epoch: line.epoch,
            text: line.text,
        }
    }
}

/// Renders a log line as text.
pub(crate) fn log_line(line: &LogLineView) -> String {
    let at = line.at.clone().unwrap_or_default();
    format!("{at} {:<5} {} /{} e{}  {}", line.level, line.node, line.shard, line.epoch, line.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_chronological() {
        let change = |path: &str, old: Option<&str>, new: Option<&str>| pb::Change {
            path: path.to_owned(),
            old: old.map(str::to_owned),
            new: new.map(str::to_owned),
        };
        let revision = |number, at_ms, verdict: &str, changes| pb::Revision {
            number,
            at_ms,
            by: "ann@laptop".to_owned(),
            verdict: verdict.to_owned(),
            failed: if verdict == "refused" { vec!["tables_exist".into()] } else { vec![] },
            changes,
        };
        let response = pb::TaskHistoryResponse {
            revisions: vec![
                revision(1, 1_000, "taken", vec![]),
                revision(
                    2,
                    3_000,
                    "refused",
                    vec![
                        change("objects[0].tables", None, Some("public.b")),
                        change("limits.rowsPerSecond", Some("0"), Some("7")),
                    ],
                ),
            ],
            deeds: vec![pb::Deed { at_ms: 2_000, by: String::new(), what: "start".to_owned() }],
        };
        assert_eq!(
            history_table(&HistoryView::new("orders", response)),
            "1970-01-01T00:00:01.000Z  ann@laptop  revision 1 taken\n\
             1970-01-01T00:00:02.000Z  cluster  start\n\
             1970-01-01T00:00:03.000Z  ann@laptop  revision 2 refused at tables_exist\n      \
             + objects[0].tables: public.b\n      \
             ~ limits.rowsPerSecond: 0 → 7"
        );
    }
}
