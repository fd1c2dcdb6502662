//! Words the warnings of a table, and chooses the steps that remove them.

use std::hash::Hash;

use crate::errors::remedy::{Remedy, shell_word};
use crate::status::drift::{DriftCause, RepairFailure, Resolution};
use crate::{Fault, FaultKind, TableReport, TableState, VerdictKind};

impl TableReport {
    /// Describes the table's drift, with the command that resolves it in `task`.
    #[must_use]
    pub fn warning(&self, task: &str) -> Option<Fault> {
        self.warning_for(task, &table_flags([self.name.as_str()]))
    }

    /// Like [`Self::warning`], with commands for the tables that `flags` select.
    pub(crate) fn warning_for(&self, task: &str, flags: &str) -> Option<Fault> {
        if self.drift.is_empty() {
            return None;
        }

        let mut messages: Vec<_> = self.drift.iter().map(|drift| drift.message.clone()).collect();
        if let Some(failure) = self.repair_failure() {
            messages.push(format!("the last repair failed: {}", failure.message));
        }

        let fault =
            Fault::new(FaultKind::SourceState, format!("table {}", self.name), messages.join("; "));
        Some(fault.remedy(Advice { table: self, task, flags }.remedy()))
    }

    /// Whether the task no longer delivers the table, whose topic has values that were meant to be
    /// hidden.
    fn has_left_with_values(&self) -> bool {
        !self.published && self.drift.iter().any(|drift| drift.cause.reveals_values())
    }

    /// Returns a key for grouping tables. Tables with equal keys have the same warning and remedy,
    /// apart from their names.
    pub(crate) fn warning_key(&self) -> impl Eq + Hash {
        let names_topic = self.has_drift(DriftCause::TopicExpires) || self.has_left_with_values();
        let topic = names_topic.then_some(&self.topic);
        let repair = [self.repairable, self.will_be_repaired, self.is_being_repaired()];
        let remedies = [self.difference_remedy(), self.comparison_remedy()];
        (&self.drift, repair, self.repair_failure(), remedies, topic)
    }

    /// Returns the steps that a difference needs instead of a plain repair, if there are any.
    fn difference_remedy(&self) -> Option<&Remedy> {
        let verdict =
            self.verdict.as_ref().filter(|verdict| verdict.kind == VerdictKind::Differs)?;
        (!verdict.remedy.is_empty()).then_some(&verdict.remedy)
    }

    /// Returns the steps after which a comparison can remove the table's warnings.
    fn comparison_remedy(&self) -> Option<&Remedy> {
        let verdict =
            self.verdict.as_ref().filter(|verdict| verdict.kind == VerdictKind::Unknown)?;
        let can_match =
            self.drift.iter().all(|drift| drift.cause.is_resolved_by(Resolution::Match));
        (can_match && verdict.is_problem() && !self.is_being_repaired()).then_some(&verdict.remedy)
    }

    /// Says why the table's changes are not delivered, if it waits or they have been skipped.
    #[must_use]
    pub fn describe_if_held_back(&self) -> Option<String> {
        if self.state == TableState::Waiting {
            return Some(format!("table {} is waiting", self.name));
        }
        let skipped = self.drift.iter().find(|drift| drift.cause == DriftCause::ChangesSkipped)?;
        Some(format!("table {}: {}", self.name, skipped.message))
    }

    fn has_drift(&self, cause: DriftCause) -> bool {
        self.drift.iter().any(|drift| drift.cause == cause)
    }

    fn has_only_drift(&self, cause: DriftCause) -> bool {
        self.drift.iter().all(|drift| drift.cause == cause)
    }

    /// Whether a repair would remove one of the table's warnings.
    fn needs_repair(&self) -> bool {
        self.drift.iter().any(|drift| drift.cause.is_resolved_by(Resolution::Repair))
    }

    /// Returns why the last repair failed, unless one of the table's warnings already gives that
    /// reason. The warning about a dead letter is such a case.
    fn repair_failure(&self) -> Option<&RepairFailure> {
        let repair =
            self.repair.as_ref().filter(|repair| self.needs_repair() && !repair.running)?;
        let failure = repair.failure.as_ref()?;
        let is_repeated = self.drift.iter().any(|drift| failure.message.ends_with(&drift.message));
        (!is_repeated).then_some(failure)
    }
}

/// Returns the options that select tables in a command.
pub(crate) fn table_flags<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let flags: Vec<_> =
        names.into_iter().map(|name| format!("--table {}", shell_word(name))).collect();
    flags.join(" ")
}

/// Builds the remedy for the warnings of one table.
struct Advice<'a> {
    table: &'a TableReport,
    /// The task's name, for commands.
    task: &'a str,
    /// The `--table` options of commands, which may select further tables with the same warnings.
    flags: &'a str,
}

impl Advice<'_> {
    /// Returns the remedy for the table's warnings. Steps that prevent further drift come before
    /// steps that correct the topic.
    fn remedy(&self) -> Remedy {
        let table = self.table;
        if table.has_left_with_values() {
            let topic = if table.topic.is_empty() {
                "its topic".to_owned()
            } else {
                format!("topic {}", table.topic)
            };
            return self.then_dismiss(format!(
                "the task no longer delivers the table, but {topic} keeps the values, so delete that topic or its records"
            ));
        }

        let mut remedy = self.correction();
        if table.has_drift(DriftCause::ValueOmitted)
            && !table.is_being_repaired()
            && table.repair_failure().is_none()
        {
            remedy = Remedy::from(
                "to deliver complete rows, set source.unchangedValues: fetch, or set REPLICA \
                 IDENTITY FULL on the table",
            )
            .then(remedy)
            .or(self.dismiss("accept placeholders from now on"));
        }

        if let Some(comparison) = table.comparison_remedy() {
            remedy = remedy.or(comparison);
        }
        if table.has_drift(DriftCause::ColumnExposed) {
            remedy = Remedy::from("move that entry of objects before the pattern").then(remedy);
        }
        remedy
    }

    /// Returns the steps that make the topic match the table again, or that accept the difference.
    fn correction(&self) -> Remedy {
        let table = self.table;
        if table.is_being_repaired() {
            return "wait for the running repair".into();
        }
        if table.has_drift(DriftCause::TopicShared) {
            return Remedy::apply(
                "give the table its own topic in another entry of objects, or set escapeNames: \
                 true if the names are not ASCII",
            )
            .or(self.dismiss("keep sharing the topic"));
        }
        if let Some(failure) = table.repair_failure() {
            return failure.remedy.clone().or(self.accept_difference());
        }

        if !table.needs_repair() {
            self.without_repair()
        } else if !table.repairable && table.drift.iter().any(|drift| drift.cause.reveals_values())
        {
            self.then_dismiss(
                "delete the table's topic or its records, because they keep the values, and only a \
                 table with a key in an exactly_once task can be repaired",
            )
        } else if !table.repairable {
            self.then_dismiss(
                "correct the consumers' data, because only a table with a key in an exactly_once \
                 task can be repaired",
            )
        } else if table.has_drift(DriftCause::ChangesRejected) {
            self.for_dead_letters()
        } else if table.will_be_repaired {
            "wait, because the task repairs the table by itself".into()
        } else if let Some(remedy) = table.difference_remedy() {
            remedy.clone().then(self.repair()).or(self.accept_difference())
        } else if table.has_drift(DriftCause::Unexplained) {
            self.show_keys("list the keys that differ, and find out what else writes to the topic")
                .then(self.repair())
        } else {
            self.repair()
        }
    }

    /// Returns the remedy for rows that became dead letters. No repair can succeed until those rows
    /// can be written.
    fn for_dead_letters(&self) -> Remedy {
        self.show_keys("show the keys of the rows")
            .then(
                "remove the cause in the source, or raise limits.recordBytes if the rows exceed it",
            )
            .then(self.repair())
            .or(self.accept_difference())
    }

    /// Returns the remedy for warnings that no repair removes.
    fn without_repair(&self) -> Remedy {
        let table = self.table;
        if table.has_only_drift(DriftCause::ChunkCompressed) {
            self.then_dismiss("compress only chunks whose rows no longer change")
        } else if table.has_only_drift(DriftCause::ChangelogBroken) {
            self.then_dismiss(
                "if a consumer subtracts old rows, as Flink does, let it read the topic again \
                 and deduplicate by key; consumers that upsert need nothing",
            )
        } else if table.has_drift(DriftCause::ColumnCopied) {
            self.then_dismiss(Remedy::apply(
                "hide that column too, or exclude the table and delete its topic",
            ))
        } else if table.has_only_drift(DriftCause::StrayRecords) {
            self.then_dismiss(format!(
                "find out what else writes to topic {}, and let consumers skip its records",
                table.topic
            ))
        } else if table.has_drift(DriftCause::TopicExpires) {
            Remedy::from(format!("set cleanup.policy=compact on topic {}", table.topic))
                .or(self.accept_difference())
        } else {
            Remedy::from("load the table into a new topic with a new task")
                .or(self.accept_difference())
        }
    }

    fn show_keys(&self, text: &str) -> Remedy {
        Remedy::run(text, format!("tidewire task verify {} {} --show-keys", self.task, self.flags))
    }

    fn repair(&self) -> Remedy {
        let command = format!("tidewire task verify {} --repair {} --yes", self.task, self.flags);
        Remedy::run("repair the table", command)
    }

    fn dismiss(&self, text: &str) -> Remedy {
        Remedy::run(text, format!("tidewire task dismiss {} {}", self.task, self.flags))
    }

    fn accept_difference(&self) -> Remedy {
        self.dismiss("accept the difference")
    }

    fn then_dismiss(&self, first: impl Into<Remedy>) -> Remedy {
        first.into().then(self.dismiss("dismiss the warning"))
    }
}
