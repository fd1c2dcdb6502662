//! The `tidewire` command.
//!
//! Each module imports only modules that follow it in this list:
//!
//! * `command` implements the command line, which `args` defines.
//! * `connect` creates the API client, and `input` reads files and documents.
//! * `output` prints tables and JSON.
//!
//! `tidewire-client` calls the coordinators, and defines errors and exit codes.

mod args;
mod cert_dir;
mod command;
mod connect;
mod input;
mod join_token;
mod logs;
mod output;
mod parent_watchdog;
mod private_file;
mod process;
mod profile;
mod stderr;
mod systemd;
mod target;
mod terminal;

use std::ffi::OsString;
use std::process::ExitCode;

/// Parses the process arguments and runs the command.
#[must_use]
pub fn main() -> ExitCode {
    let words: Vec<_> = std::env::args_os().collect();
    let args = args::parse::parse(&words).unwrap_or_else(|error| exit_with_usage(&error, &words));
    let format = args.format();
    logs::start(args.log_format, args.command.is_server());

    let code = match command::run(args.command, &args.common) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            output::error(format, &failure);
            ExitCode::from(failure.exit as u8)
        }
    };
    stderr::drain();
    code
}

/// Prints clap's message and exits. An error quotes the arguments between its own colours, so it is
/// printed without colours if an argument has control characters.
fn exit_with_usage(error: &clap::Error, words: &[OsString]) -> ! {
    if error.use_stderr()
        && words.iter().any(|word| word.to_string_lossy().contains(char::is_control))
    {
        stderr::write(&error.to_string());
        std::process::exit(error.exit_code());
    }
    error.exit()
}
