//! The error texts that releases 0.1.0 and 0.2.0 stored for an acknowledged problem.
//!
//! Do not change a character of them, and do not share code with the messages that users see.

use super::{
    Acknowledgement, ChangedEntries, EntryChange, EntryKind, ProposedKey, PublicationGap,
    RestoreConflict,
};

impl Acknowledgement {
    /// Whether `text` is the stored error of this problem.
    pub(super) fn matches_legacy_text(&self, text: &str) -> bool {
        match self {
            Self::ErrorText(own) => text == own,
            // Match only the proposed key. The rest of the error text names one change, but the
            // accepted key applies to all affected changes.
            Self::ProposedKey(key) => text.contains(&proposal(key)),
            Self::PublicationGap(gap) => {
                text == format!("publication {}: {}", gap.publication, gap_message(gap))
            }
            Self::RestoreConflict { task, restored_at_ms, conflict } => {
                let message = conflict_message(conflict, *restored_at_ms);
                text == format!("position records of task {task}: {message}")
            }
        }
    }
}

fn proposal(ProposedKey { columns, table, created_by, dropped_columns }: &ProposedKey) -> String {
    let key = if columns.is_empty() { "none".to_owned() } else { columns.join(", ") };
    format!("proposed key: ({key}), schema version [{table}.{created_by}.{dropped_columns}]")
}

fn gap_message(gap: &PublicationGap) -> String {
    let altered = gap
        .altered_by
        .map(|xid| format!("was altered, if only for a moment, by transaction {xid}"));
    altered.into_iter().chain(gap.entries.iter().map(clause)).collect::<Vec<_>>().join("; ")
}

fn clause(ChangedEntries { kind, change, names, unnamed, xid }: &ChangedEntries) -> String {
    let noun = match kind {
        EntryKind::Table => "table",
        EntryKind::Schema => "schema",
    };
    let event = match change {
        EntryChange::Readded => "taken out and put back",
        EntryChange::Moved => "out of its schema",
        EntryChange::Recreated => "dropped and made again",
        EntryChange::Replaced => "taken out while another entry came in",
    };
    if let [name] = names.as_slice() {
        return format!("{noun} {name} was {event} by transaction {xid}");
    }
    let more = if *unnamed == 0 { String::new() } else { format!(" and {unnamed} more") };
    format!("{noun}s {}{more} were {event}, last by transaction {xid}", names.join(", "))
}

fn conflict_message(conflict: &RestoreConflict, restore: i64) -> String {
    match conflict {
        RestoreConflict::TakenOver => {
            format!("show that a restored copy of this cluster (restore {restore}) has taken over")
        }
        RestoreConflict::Modified(revision) => format!(
            "show that the task was modified after the backup, up to revision {revision} (restore \
             {restore})"
        ),
        RestoreConflict::Successors(tasks) => format!(
            "show that tasks started after the backup wrote to the same topics: {} (restore \
             {restore})",
            tasks.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Xid;

    /// Problems, each with the error that release 0.2.0 reports for it.
    fn released_errors() -> Vec<(Acknowledgement, &'static str)> {
        let strings = |names: &[&str]| names.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>();
        let key = |columns| {
            let key =
                ProposedKey { columns, table: 16_400, created_by: Xid(751), dropped_columns: 2 };
            Acknowledgement::ProposedKey(key)
        };
        let entries = |kind, change, names: &[&str], unnamed| ChangedEntries {
            kind,
            change,
            names: strings(names),
            unnamed,
            xid: Xid(12),
        };
        let gap = |altered_by, entries| {
            let publication = "p".to_owned();
            Acknowledgement::PublicationGap(PublicationGap { publication, altered_by, entries })
        };
        let restore = |conflict| {
            let task = "k3v9".parse().unwrap();
            Acknowledgement::RestoreConflict { task, restored_at_ms: 30, conflict }
        };
        let (table, schema) = (EntryKind::Table, EntryKind::Schema);
        vec![
            (
                key(strings(&["a", "b"])),
                "table t at 0/1: the table was altered before this change was decoded, so its key \
                 is not known any more; proposed key: (a, b), schema version [16400.751.2]",
            ),
            (
                key(Vec::new()),
                "table t at 0/1: the table was altered before this change was decoded, so its key \
                 is not known any more; proposed key: (none), schema version [16400.751.2]",
            ),
            (
                gap(Some(Xid(15)), Vec::new()),
                "publication p: was altered, if only for a moment, by transaction 15",
            ),
            (
                gap(Some(Xid(15)), vec![entries(schema, EntryChange::Readded, &["s"], 0)]),
                "publication p: was altered, if only for a moment, by transaction 15; schema s was \
                 taken out and put back by transaction 12",
            ),
            (
                gap(None, vec![entries(table, EntryChange::Moved, &["a", "b"], 0)]),
                "publication p: tables a, b were out of its schema, last by transaction 12",
            ),
            (
                gap(None, vec![entries(table, EntryChange::Recreated, &["a", "b"], 3)]),
                "publication p: tables a, b and 3 more were dropped and made again, last by \
                 transaction 12",
            ),
            (
                gap(None, vec![entries(table, EntryChange::Replaced, &["a"], 0)]),
                "publication p: table a was taken out while another entry came in by transaction 12",
            ),
            (
                restore(RestoreConflict::TakenOver),
                "position records of task k3v9: show that a restored copy of this cluster (restore \
                 30) has taken over",
            ),
            (
                restore(RestoreConflict::Modified(5)),
                "position records of task k3v9: show that the task was modified after the backup, \
                 up to revision 5 (restore 30)",
            ),
            (
                restore(RestoreConflict::Successors(strings(&["a", "b"]))),
                "position records of task k3v9: show that tasks started after the backup wrote to \
                 the same topics: a, b (restore 30)",
            ),
        ]
    }

    #[test]
    fn each_form_of_an_acknowledgement_accepts_only_its_own_problem() {
        for (accepted, text) in released_errors() {
            let forms = [
                Acknowledgement::from_json(&accepted.to_json()).unwrap(),
                Acknowledgement::ErrorText(text.to_owned()),
            ];
            for form in forms.chunks(1) {
                for (problem, _) in released_errors() {
                    assert_eq!(problem.is_in(form), problem == accepted, "{form:?}, {problem:?}");
                }
            }
        }
    }
}
