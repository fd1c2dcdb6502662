//! The `tidewire` command.
//!
//! * [`args`] defines the command line, and [`command`] implements it.
//! * [`client`] calls the coordinators, and [`document`] parses YAML and JSON documents.
//! * [`output`] prints tables and JSON, and [`failure`] defines errors and exit codes.

mod args;
mod client;
mod command;
mod failure;
mod logs;
mod output;
mod parent_watchdog;

use std::process::ExitCode;

use clap::Parser;

/// Parses the process arguments and runs the command.
#[must_use]
pub fn main() -> ExitCode {
    let args = args::Args::parse();
    let format = args.format();
    logs::start(args.log_format, args.command.is_server());
    match command::run(args.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            failure.report(format);
            ExitCode::from(failure.exit.code())
        }
    }
}
