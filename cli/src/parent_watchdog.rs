//! Stops the children of `tidewire dev` when it exits, even if it is killed.
//!
//! The parent holds the write end of each child's stdin, and the kernel closes it when the parent
//! dies. `PR_SET_PDEATHSIG` is unsuitable because it tracks the parent thread, not the process.

use std::io::Read;

use tidewire_client::CommandError;

/// Spawns a thread that exits this process when stdin closes.
pub(crate) fn exit_with_parent() -> Result<(), CommandError> {
    std::thread::Builder::new()
        .name("parent-watchdog".to_owned())
        .spawn(exit_at_end_of_stdin)
        .map(drop)
        .map_err(|error| {
            CommandError::failed("parent watchdog thread", error)
                .remedy("raise the limit on threads")
        })
}

fn exit_at_end_of_stdin() {
    let mut byte = [0];
    // Discard all input, until stdin ends or cannot be read.
    while std::io::stdin().read(&mut byte).is_ok_and(|count| count > 0) {}
    tracing::warn!("parent process has exited; shutting down");
    std::process::exit(1);
}
