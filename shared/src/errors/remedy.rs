//! How to fix a problem: numbered steps, whose commands are kept apart from their prose.
//!
//! Stored data and the API hold a remedy as text, which only this module writes and parses:
//!
//! ```text
//! 1. create the topic:
//!      kafka-topics.sh --bootstrap-server kafka1:9092 --create --topic orders
//!    or map the tables to another topic
//! 2. resume the task:
//!      tidewire task resume shop
//! ```
//!
//! A single step has no number, so the plain sentences of earlier releases are valid remedies.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::TaskName;
use crate::errors::printable::{dollar_quoted, printable_sql};

const COMMAND_INDENT: &str = "     ";
/// Starts each further line of a command that has several.
const CONTINUATION: &str = "\n       ";
/// Starts a step that has to follow `tidewire task resume`.
const AFTERWARDS: &str = "afterwards, ";
const RECOVER: &str = "tidewire task recover ";

/// The steps that fix a problem. Empty if the user can only wait.
///
/// A string converts to one step of prose, whatever it contains, so a name that a user chose never
/// becomes a command. `Display` gives one line, for logs and table cells.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Remedy(String);

/// One numbered step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemedyStep {
    /// The ways to take the step, of which the user needs only one. Never empty.
    pub choices: Vec<RemedyChoice>,
}

/// One way to take a [`RemedyStep`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemedyChoice {
    /// What to do, as a fragment without a full stop.
    pub text: String,
    /// Complete shell commands or SQL statements, to be run in order.
    pub commands: Vec<String>,
}

impl Remedy {
    /// Creates a step that `command` carries out.
    pub fn run(text: impl Into<Self>, command: impl Into<String>) -> Self {
        text.into().commands([command])
    }

    /// Creates a step that changes the task's document as `change` says, and applies it.
    pub fn apply(change: impl fmt::Display) -> Self {
        Self::run(format!("{change}, and apply the document"), "tidewire task apply -f FILE")
    }

    /// Creates the step for a task whose document now has another name.
    #[must_use]
    pub fn rename(old: impl fmt::Display, new: impl fmt::Display) -> Self {
        let command = format!("tidewire task rename {old} {new}");
        Self::run("rename the task, which keeps its position", command)
            .or("restore the name in the document")
    }

    /// Adds commands to the last choice of the last step. Control characters in quoted SQL become
    /// escapes, and [`shell_word`] does the same for a shell.
    #[must_use]
    pub fn commands(self, commands: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let mut steps = self.steps();
        if steps.is_empty() {
            steps.push(RemedyStep::new("run"));
        }
        if let Some(choice) = last_choice(&mut steps) {
            for command in commands {
                let command: String = command.into();
                choice.commands.push(printable_sql(&command).into_owned());
            }
        }
        Self::from_steps(&steps)
    }

    /// Appends the steps of `next`. Steps from [`Remedy::afterwards`] stay at the end.
    #[must_use]
    pub fn then(self, next: impl Into<Self>) -> Self {
        let mut steps = self.steps();
        steps.extend(next.into().steps());
        steps.sort_by_key(RemedyStep::follows_resume);
        Self::from_steps(&steps)
    }

    /// Adds the first step of `other` as an alternative to the last step, and appends the remaining
    /// steps of `other`.
    #[must_use]
    pub fn or(self, other: impl Into<Self>) -> Self {
        let mut steps = self.steps();
        let mut others = other.into().steps().into_iter();
        if let Some(last) = steps.iter_mut().rfind(|step| !step.follows_resume()) {
            last.choices.extend(others.next().into_iter().flat_map(|step| step.choices));
        }
        Self::from_steps(&steps).then(Self::from_steps(others.as_slice()))
    }

    /// Returns the step that runs `tidewire task recover`.
    #[must_use]
    pub fn recover(text: impl Into<Self>) -> Self {
        Self::run(text, format!("{RECOVER}<task>"))
    }

    /// Whether the last step is [`Remedy::recover`], which also resumes the task.
    #[must_use]
    pub fn ends_with_recovery(&self) -> bool {
        self.all_commands().last().is_some_and(|command| command.starts_with(RECOVER))
    }

    /// Appends a step that has to follow `tidewire task resume`, which the API inserts before it.
    #[must_use]
    pub fn afterwards(self, text: &str, command: impl Into<String>) -> Self {
        self.then(Self::run(format!("{AFTERWARDS}{text}"), command))
    }

    /// Returns only the steps from [`Remedy::afterwards`].
    #[must_use]
    pub fn after_resume(&self) -> Self {
        Self::from_steps(
            &self.steps().into_iter().filter(RemedyStep::follows_resume).collect::<Vec<_>>(),
        )
    }

    /// Fills the `<task>` placeholders. They let code suggest commands without knowing the task.
    #[must_use]
    pub fn of_task(&self, task: &TaskName) -> Self {
        Self(self.0.replace("<task>", task.as_str()))
    }

    /// Fills the `<topic>` placeholders with the name of a copy's source topic.
    #[must_use]
    pub fn of_topic(&self, topic: &str) -> Self {
        Self(self.0.replace("<topic>", topic))
    }

    /// Says in the first step which of several objects the remedy is for.
    #[must_use]
    pub fn concerning(&self, object: &str) -> Self {
        let mut steps = self.steps();
        if let Some(choice) = steps.first_mut().and_then(|step| step.choices.first_mut()) {
            choice.text = Self::from(format!("for {object}, {}", choice.text)).0;
        }
        Self::from_steps(&steps)
    }

    /// Returns the steps without their commands.
    #[must_use]
    pub fn prose(&self) -> Self {
        let mut steps = self.steps();
        for choice in steps.iter_mut().flat_map(|step| &mut step.choices) {
            choice.commands.clear();
        }
        Self::from_steps(&steps)
    }

    /// Combines remedies that have the same [`Remedy::prose`]. Each choice gets every distinct
    /// command once.
    #[must_use]
    pub fn merge<'a>(remedies: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut remedies = remedies.into_iter().peekable();
        let Some(mut merged) = remedies.peek().map(|first| first.prose().steps()) else {
            return Self::default();
        };

        let mut seen = BTreeSet::new();
        for remedy in remedies {
            let targets = merged.iter_mut().flat_map(|step| &mut step.choices);
            let choices = remedy.steps().into_iter().flat_map(|step| step.choices);
            for (index, (target, choice)) in targets.zip(choices).enumerate() {
                for command in choice.commands {
                    if seen.insert((index, command.clone())) {
                        target.commands.push(command);
                    }
                }
            }
        }
        Self::from_steps(&merged)
    }

    /// Keeps the first `limit` commands of each choice. The text of a shortened choice states the
    /// original number of commands.
    #[must_use]
    pub fn abridged(&self, limit: usize) -> Self {
        let mut steps = self.steps();
        for RemedyChoice { text, commands } in steps.iter_mut().flat_map(|step| &mut step.choices) {
            if commands.len() > limit {
                *text = format!("{text} (the first {limit} of {} commands)", commands.len());
                commands.truncate(limit);
            }
        }
        Self::from_steps(&steps)
    }

    /// Changes the prose, and leaves the commands as they are.
    #[must_use]
    pub(crate) fn reworded(&self, reword: impl Fn(&str) -> String) -> Self {
        let mut steps = self.steps();
        for choice in steps.iter_mut().flat_map(|step| &mut step.choices) {
            choice.text = reword(&choice.text);
        }
        Self::from_steps(&steps)
    }

    /// Changes the commands of each choice, and leaves the prose as it is.
    #[must_use]
    pub fn with_edited_commands(&self, edit: impl Fn(&mut Vec<String>)) -> Self {
        let mut steps = self.steps();
        for choice in steps.iter_mut().flat_map(|step| &mut step.choices) {
            edit(&mut choice.commands);
        }
        Self::from_steps(&steps)
    }

    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the text form, with a line for each step and each command.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0
    }

    /// Returns the text form after `label`, with its further lines aligned below the first.
    #[must_use]
    pub fn after_label(&self, label: &str) -> String {
        format!("{label}{}", self.0.replace('\n', &format!("\n{}", " ".repeat(label.len()))))
    }

    /// Returns the commands of all steps and choices.
    #[must_use]
    pub fn all_commands(&self) -> Vec<String> {
        let choices = self.steps().into_iter().flat_map(|step| step.choices);
        choices.flat_map(|choice| choice.commands).collect()
    }

    /// Reads the text form from a protobuf message. Any text is valid, and is kept unchanged.
    pub fn from_text(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Parses the text form.
    #[must_use]
    pub fn steps(&self) -> Vec<RemedyStep> {
        if !self.0.contains('\n') {
            return steps_of_sentence(&self.0);
        }
        let mut steps: Vec<RemedyStep> = Vec::new();
        for line in self.0.split('\n') {
            let numbered = line.strip_prefix(&format!("{}. ", steps.len() + 1));
            if numbered.is_none()
                && let Some(step) = steps.last_mut()
            {
                step.add_line(line);
            } else {
                steps.push(RemedyStep::new(numbered.unwrap_or(line)));
            }
        }
        steps
    }

    fn from_steps(steps: &[RemedyStep]) -> Self {
        let mut lines = Vec::new();
        for (step, number) in steps.iter().zip(1..) {
            let label = if steps.len() > 1 { format!("{number}. ") } else { String::new() };
            let alternative = format!("{}or ", " ".repeat(label.len()));
            for (index, RemedyChoice { text, commands }) in step.choices.iter().enumerate() {
                let start = if index == 0 { &label } else { &alternative };
                let end = if commands.is_empty() { "" } else { ":" };
                lines.push(format!("{start}{text}{end}"));
                for command in commands {
                    let command = command.trim_start().replace('\n', CONTINUATION);
                    lines.push(format!("{COMMAND_INDENT}{command}"));
                }
            }
        }
        Self(lines.join("\n"))
    }
}

/// Parses a remedy of a release up to 0.3.0, which stored the step after a resume in the same line
/// as the other steps.
fn steps_of_sentence(text: &str) -> Vec<RemedyStep> {
    match text.split_once(&format!("; {AFTERWARDS}")) {
        Some((first, later)) => {
            vec![RemedyStep::new(first), RemedyStep::new(&format!("{AFTERWARDS}{later}"))]
        }
        None if text.is_empty() => Vec::new(),
        None => vec![RemedyStep::new(text)],
    }
}

fn last_choice(steps: &mut [RemedyStep]) -> Option<&mut RemedyChoice> {
    steps.last_mut()?.choices.last_mut()
}

impl RemedyStep {
    fn new(text: &str) -> Self {
        Self { choices: vec![RemedyChoice { text: text.to_owned(), commands: Vec::new() }] }
    }

    fn follows_resume(&self) -> bool {
        self.choices.first().is_some_and(|choice| choice.text.starts_with(AFTERWARDS))
    }

    /// Parses a line that follows the step's first one.
    fn add_line(&mut self, line: &str) {
        let Some(choice) = self.choices.last_mut() else { return };
        let continued = line.strip_prefix(CONTINUATION.trim_start_matches('\n'));
        if let Some((command, rest)) = choice.commands.last_mut().zip(continued) {
            command.push('\n');
            command.push_str(rest);
        } else if let Some(command) = line.strip_prefix(COMMAND_INDENT) {
            if choice.commands.is_empty() && choice.text.ends_with(':') {
                choice.text.pop();
            }
            choice.commands.push(command.to_owned());
        } else if let Some(text) = line.trim_start().strip_prefix("or ") {
            self.choices.extend(Self::new(text).choices);
        } else {
            // Earlier releases wrote several lines of prose.
            choice.text.push(' ');
            choice.text.push_str(line);
        }
    }
}

impl From<&str> for Remedy {
    fn from(prose: &str) -> Self {
        Self(prose.replace(char::is_control, " ").trim_start().to_owned())
    }
}

impl From<String> for Remedy {
    fn from(prose: String) -> Self {
        prose.as_str().into()
    }
}

impl From<&String> for Remedy {
    fn from(prose: &String) -> Self {
        prose.as_str().into()
    }
}

impl From<&Self> for Remedy {
    fn from(remedy: &Self) -> Self {
        remedy.clone()
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, step) in self.steps().iter().enumerate() {
            match index {
                0 => {}
                _ if step.follows_resume() => f.write_str("; ")?,
                _ => f.write_str("; then ")?,
            }
            for (index, RemedyChoice { text, commands }) in step.choices.iter().enumerate() {
                write!(f, "{}{text}", if index == 0 { "" } else { ", or " })?;
                for (index, command) in commands.iter().enumerate() {
                    let separator = if index == 0 { ":" } else { "," };
                    write!(f, "{separator} `{}`", command.replace('\n', " "))?;
                }
            }
        }
        Ok(())
    }
}

/// Quotes `text` for a POSIX shell if necessary.
#[must_use]
pub fn shell_word(text: &str) -> String {
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-:=/".contains(c)) && !text.is_empty() {
        return text.to_owned();
    }
    if text.contains(char::is_control) {
        return dollar_quoted(text);
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns the command that deletes one topic. The tool reads its name as a regular expression.
#[must_use]
pub fn delete_topic_command(brokers: &str, topic: &str) -> String {
    let pattern = shell_word(&topic.replace('.', r"\."));
    format!("kafka-topics.sh --bootstrap-server {brokers} --delete --if-exists --topic {pattern}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_numbered_and_commands_have_their_own_lines() {
        let remedy = Remedy::from("grant the privileges")
            .commands(["GRANT a TO b;", "GRANT c TO b;"])
            .afterwards("repair the tables", "tidewire task verify <task> --repair")
            .or("use another account")
            .then(Remedy::run("resume the task", "tidewire task resume <task>"))
            .of_task(&"shop".parse().expect("a name"));
        expect_test::expect![[r#"
            1. grant the privileges:
                 GRANT a TO b;
                 GRANT c TO b;
               or use another account
            2. resume the task:
                 tidewire task resume shop
            3. afterwards, repair the tables:
                 tidewire task verify shop --repair"#]]
        .assert_eq(remedy.text());
        assert_eq!(
            remedy.to_string(),
            "grant the privileges: `GRANT a TO b;`, `GRANT c TO b;`, or use another account; then \
             resume the task: `tidewire task resume shop`; afterwards, repair the tables: \
             `tidewire task verify shop --repair`"
        );
        assert_eq!(remedy.after_resume().all_commands(), ["tidewire task verify shop --repair"]);
    }

    #[test]
    fn single_step_has_no_number() {
        assert_eq!(Remedy::default().then("wait").or(Remedy::default()).text(), "wait");
        assert_eq!(Remedy::default().or("wait").text(), "wait");
        assert_eq!(
            Remedy::run("list them", "ls").or("wait").text(),
            "list them:\n     ls\nor wait"
        );
    }

    #[test]
    fn delete_command_matches_only_its_topic() {
        assert!(delete_topic_command("k:9092", "dr.orders").ends_with(r"--topic 'dr\.orders'"));
    }

    #[test]
    fn names_neither_add_nor_split_commands() {
        for name in ["a\n     rm x", "a\n2. b:\n     rm x", "a\nor b", "`rm x`", "a\n\n       b:"] {
            let statement = format!("DROP TABLE \"{name}\";");
            let remedy = Remedy::run(format!("drop {name}"), &statement).then(name);
            assert_eq!(remedy.all_commands(), [printable_sql(&statement)], "{name:?}");
            assert_eq!(
                remedy.steps().iter().map(|it| it.choices.len()).collect::<Vec<_>>(),
                [1, 1]
            );
        }
    }

    #[test]
    fn text_of_earlier_releases_is_prose_and_keeps_its_order() {
        let stored =
            "run `tidewire task rewind a`; afterwards, `tidewire task verify a` repairs it";
        let remedy = Remedy::from_text(stored);
        assert_eq!((remedy.text(), remedy.to_string().as_str()), (stored, stored));
        assert_eq!(
            remedy.then("resume").text(),
            "1. run `tidewire task rewind a`\n2. resume\n3. afterwards, `tidewire task verify a` repairs it"
        );
        let lines = Remedy::from_text("GRANT a TO b;\nGRANT c TO b;");
        assert_eq!(lines.steps(), [RemedyStep::new("GRANT a TO b; GRANT c TO b;")]);
    }
}
