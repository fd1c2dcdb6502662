//! Confirmation prompts for irreversible operations, shown only on a terminal.

use std::io::{BufRead, IsTerminal, Write};

use tidewire_client::{AdminClient, CommandError, ExitStatus};
use tidewire_proto::convert::required as required_field;
use tidewire_shared::status::precheck::{CheckItem, CheckResult};
use tidewire_shared::{Desired, Phase, TaskName, TaskSpec};

use super::task::change;
use super::wait;
use crate::args::apply::WaiveArgs;
use crate::terminal::escape_line;

/// On a terminal, asks for confirmation before deleting a task whose desired state is running.
///
/// # Errors
/// If the user declines or the task cannot be fetched.
pub(super) async fn deletion(client: &AdminClient, name: &TaskName) -> Result<(), CommandError> {
    if !is_interactive() {
        return Ok(());
    }
    let task = wait::get(client, name).await?;
    if task.desired() != Some(Desired::Running) {
        return Ok(());
    }
    let question = format!(
        "task {name} is {}: delete it with its slot, publication and positions? Pending changes \
         will not be delivered. [y/N] ",
        task.phase
    );
    if confirm(&question, &mut std::io::stdin().lock(), &mut std::io::stderr().lock()) {
        return Ok(());
    }
    Err(CommandError::invalid(format!("task {name}"), "nothing was deleted")
        .remedy("answer y or add --yes to confirm"))
}

/// On a terminal, asks for confirmation before terminating a task.
///
/// # Errors
/// If the user declines or the task cannot be fetched.
pub(super) async fn termination(client: &AdminClient, name: &TaskName) -> Result<(), CommandError> {
    if !is_interactive() {
        return Ok(());
    }
    let phase = wait::get(client, name).await?.phase;
    required(
        &format!("task {name}"),
        &format!("is {phase}, and can never run again once it is terminated"),
        "Terminate",
    )
}

/// On a terminal, asks for confirmation before an edit makes hidden rows or columns visible, or if
/// the precheck cannot rule that out. A stored waiver of the item confirms no later edit.
///
/// # Errors
/// If the user declines or the task cannot be fetched.
pub(super) async fn revealing_edit(
    client: &AdminClient,
    spec: &TaskSpec,
) -> Result<(), CommandError> {
    if !is_interactive() {
        return Ok(());
    }
    let Some(warning) = revealed_by(client, spec).await? else { return Ok(()) };

    let object = format!("task {}", spec.name());
    let mut screen = std::io::stderr().lock();
    let is_shown = warning.iter().all(|line| writeln!(screen, "{}", escape_line(line)).is_ok());
    let question = format!("Apply the edit of {object}? [y/N] ");
    if is_shown && confirm(&question, &mut std::io::stdin().lock(), &mut screen) {
        return Ok(());
    }
    Err(CommandError::invalid(object, "was not changed").remedy("answer y or add --yes to confirm"))
}

/// Returns the lines that say what applying `spec` may reveal, or `None` if it reveals nothing.
async fn revealed_by(
    client: &AdminClient,
    spec: &TaskSpec,
) -> Result<Option<Vec<String>>, CommandError> {
    let Some(edited) = spec.as_postgres() else { return Ok(None) };
    let task = match wait::get(client, spec.name()).await {
        Err(failure) if failure.exit == ExitStatus::NotFound => return Ok(None),
        task => task?,
    };
    let current: TaskSpec = required_field("spec", task.spec.clone())?;
    let has_other_rules = current.as_postgres().is_some_and(|task| task.objects != edited.objects);
    if !has_other_rules || task.is(Phase::NotStarted) {
        return Ok(None);
    }

    let unknown = |cause: &str| {
        Some(vec![format!(
            "this edit may make hidden data visible, which was not checked: {cause}"
        )])
    };
    let report = match change::precheck(client, spec, &WaiveArgs::default()).await {
        Ok(report) => report,
        Err(failure) => return Ok(unknown(&failure.message)),
    };
    Ok(match report.items.iter().find(|item| item.name == CheckItem::REVEALED_DATA) {
        Some(item) if item.result == CheckResult::Pass => None,
        Some(item) => {
            let found = item.found.lines().map(|line| format!("  {line}"));
            Some(std::iter::once(format!("{}:", item.message)).chain(found).collect())
        }
        None if change::is_unstarted(&task) => None,
        None => match report.items.iter().find(|item| item.blocks()) {
            Some(failed) => unknown(&failed.fault().to_string()),
            None => unknown("the node that ran the precheck runs release 0.7.0"),
        },
    })
}

pub(super) fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Shows the effects of a rewind and asks for confirmation. Scripts must pass `--yes`.
///
/// # Errors
/// If the user declines or there is no terminal.
pub(super) fn rewind(name: &TaskName, effects: &[String]) -> Result<(), CommandError> {
    required(&format!("task {name}"), &effects.join("; "), "Rewind")
}

/// Shows the effects of an action on `object` and asks for confirmation. Scripts must pass `--yes`.
///
/// # Errors
/// If the user declines or there is no terminal.
pub(super) fn required(object: &str, effects: &str, action: &str) -> Result<(), CommandError> {
    if is_interactive() {
        let question = format!("{object}: {effects}. {action}? [y/N] ");
        if confirm(&question, &mut std::io::stdin().lock(), &mut std::io::stderr().lock()) {
            return Ok(());
        }
    }
    Err(CommandError::invalid(object, effects).remedy("add --yes to confirm"))
}

/// Returns the error for a rewind that was not confirmed.
pub(super) fn unconfirmed(name: &TaskName, effects: &str) -> CommandError {
    CommandError::invalid(format!("task {name}"), effects).remedy("add --yes to confirm")
}

/// Prompts and returns whether the answer is yes. Empty input means no.
fn confirm(question: &str, answers: &mut impl BufRead, screen: &mut impl Write) -> bool {
    let mut answer = String::new();
    let prompted = screen.write_all(escape_line(question).as_bytes()).and_then(|()| screen.flush());
    let read = prompted.and_then(|()| answers.read_line(&mut answer));
    read.is_ok() && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_y_or_yes_confirms() {
        let read = |answer: &str| confirm("? ", &mut answer.as_bytes(), &mut Vec::new());
        assert!(read("y\n") && read("YES\r\n"));
        assert!(!read("\n") && !read("") && !read("no\n") && !read("yellow\n"));
    }
}
