//! Confirmation prompts for irreversible operations, shown only on a terminal.

use std::io::{BufRead, IsTerminal, Write};

use tidewire_client::status::ParsedTask;
use tidewire_client::{AdminClient, CommandError};
use tidewire_shared::{Desired, TaskName};

use super::wait;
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
