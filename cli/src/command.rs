//! Command implementations, with one module per top-level command.

mod alert;
mod apply;
mod audit;
mod backup;
mod cluster;
mod confirm;
mod connection;
mod console;
mod dev;
mod drill;
mod health;
mod import;
mod init;
mod man;
mod membership;
mod nodes;
mod positions;
mod profile;
mod run;
mod secret;
mod server;
mod setup;
mod tail;
mod task;
mod token;
mod top;
mod version;
mod wait;

use std::time::Duration;

use clap::CommandFactory;
use tidewire_client::{AdminClient, CommandError};
use tidewire_document::schema_of;
use tokio::runtime::Builder;

use crate::args::task::TaskCommand;
use crate::args::token::TokenSubcommand;
use crate::args::{Args, CliCommand, CommonArgs, PositionsCommand};
use crate::connect;
use crate::output::{self, OutputFormat};
use crate::process;

/// How long a command's exit waits for the runtime's threads. It is long enough for idle threads to
/// end.
const EXIT_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) fn run(command: CliCommand, common: &CommonArgs) -> Result<(), CommandError> {
    let format = common.output;
    match command {
        CliCommand::Init(args) => block_on(init::run(args, format)),
        CliCommand::Run(args) => run::run(&args, common),
        CliCommand::Coordinator(args) => server::coordinator(&args),
        CliCommand::Node(args) => server::node(&args),
        CliCommand::Console(args) => console::run(args, common),
        CliCommand::Dev(args) => block_on(dev::run(args)),
        CliCommand::Apply(args) => with_client(apply::run, args, common),
        CliCommand::Delete(args) => with_client(apply::delete, args, common),
        CliCommand::Import(args) => block_on(import::run(args, common)),
        CliCommand::Schema { kind } => schema(kind.as_deref(), format),
        // `task explain` works offline, so create no client, which could fail on an invalid
        // endpoint.
        CliCommand::Task(TaskCommand::Explain { file, short }) => {
            task::explain(&file, short, format)
        }
        CliCommand::Task(args) => with_client(task::run, args, common),
        CliCommand::Connection(args) => with_client(connection::run, args, common),
        CliCommand::Alert(args) => with_client(alert::run, args, common),
        CliCommand::Secret(args) => with_client(secret::run, args, common),
        CliCommand::Token(TokenSubcommand::Generate) => token::generate(format),
        CliCommand::Token(args) => with_client(token::run, args, common),
        CliCommand::Nodes(args) => with_client(nodes::run, args, common),
        CliCommand::Cluster(args) => block_on(cluster::run(args, common)),
        CliCommand::Top(args) => with_client(top::run, args, common),
        CliCommand::Profile(args) => block_on(profile::run(args, common)),
        CliCommand::Drill(args) => with_client(drill::run, args, common),
        CliCommand::Audit(args) => with_client(audit::run, args, common),
        CliCommand::Positions(PositionsCommand::Show(args)) => {
            block_on(positions::run(args, common))
        }
        CliCommand::Health(args) => health::run(&args, common),
        CliCommand::Version { client } => block_on(version::run(client, common)),
        CliCommand::Man { dir } => man::run(&dir, common.output),
        CliCommand::Completion { shell } => completion(shell),
    }
}

fn with_client<A>(
    command: impl AsyncFnOnce(&AdminClient, A, OutputFormat) -> Result<(), CommandError>,
    args: A,
    common: &CommonArgs,
) -> Result<(), CommandError> {
    block_on(async { command(&connect::client(common)?, args, common.output).await })
}

/// Runs `command` for every object, even after a failure. The first failure decides the exit code.
async fn for_each<T>(
    objects: &[T],
    format: OutputFormat,
    command: impl AsyncFn(&T) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let mut failures = Vec::new();
    for object in objects {
        if format == OutputFormat::Yaml && objects.len() > 1 {
            output::write("---")?;
        }
        failures.extend(Box::pin(command(object)).await.err());
    }
    let failure = if objects.len() == 1 { failures.pop() } else { CommandError::all(failures) };
    failure.map_or(Ok(()), Err)
}

/// Runs `command` to completion on a single-threaded runtime.
fn block_on(command: impl Future<Output = Result<(), CommandError>>) -> Result<(), CommandError> {
    process::block_on(Builder::new_current_thread(), EXIT_TIMEOUT, command)
}

fn schema(kind: Option<&str>, format: OutputFormat) -> Result<(), CommandError> {
    let schema = kind.and_then(schema_of).unwrap_or_else(tidewire_document::schema);
    output::print(format, &schema, |_| format!("{schema:#}"))
}

fn completion(shell: clap_complete::Shell) -> Result<(), CommandError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Args::command(), "tidewire", &mut script);
    output::write(&String::from_utf8_lossy(&script))
}
