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
use tidewire_client::{Client, Failure};
use tidewire_document::schema_of;
use tokio::runtime::Builder;

use crate::args::task::TaskCommand;
use crate::args::token::TokenCommand;
use crate::args::{Args, Command, Common, PositionsCommand};
use crate::connect;
use crate::output::{self, Format};
use crate::process;

/// How long a command's exit waits for the runtime's threads. It is long enough for idle threads to
/// end.
const EXIT_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) fn run(command: Command, common: &Common) -> Result<(), Failure> {
    let format = common.output;
    match command {
        Command::Init(args) => block_on(init::run(args, format)),
        Command::Run(args) => run::run(&args, common),
        Command::Coordinator(args) => server::coordinator(&args),
        Command::Node(args) => server::node(&args),
        Command::Console(args) => console::run(args, common),
        Command::Dev(args) => block_on(dev::run(args)),
        Command::Apply(args) => with_client(apply::run, args, common),
        Command::Delete(args) => with_client(apply::delete, args, common),
        Command::Import(args) => block_on(import::run(args, common)),
        Command::Schema { kind } => schema(kind.as_deref(), format),
        // `task explain` works offline, so create no client, which could fail on an invalid
        // endpoint.
        Command::Task(TaskCommand::Explain { file, short }) => task::explain(&file, short, format),
        Command::Task(args) => with_client(task::run, args, common),
        Command::Connection(args) => with_client(connection::run, args, common),
        Command::Alert(args) => with_client(alert::run, args, common),
        Command::Secret(args) => with_client(secret::run, args, common),
        Command::Token(TokenCommand::Generate) => token::generate(format),
        Command::Token(args) => with_client(token::run, args, common),
        Command::Nodes(args) => with_client(nodes::run, args, common),
        Command::Cluster(args) => block_on(cluster::run(args, common)),
        Command::Top(args) => with_client(top::run, args, common),
        Command::Profile(args) => block_on(profile::run(args, common)),
        Command::Drill(args) => with_client(drill::run, args, common),
        Command::Audit(args) => with_client(audit::run, args, common),
        Command::Positions(PositionsCommand::Show(args)) => block_on(positions::run(args, common)),
        Command::Health(args) => health::run(&args, common),
        Command::Version { client } => block_on(version::run(client, common)),
        Command::Man { dir } => man::run(&dir, common.output),
        Command::Completion { shell } => completion(shell),
    }
}

fn with_client<A>(
    command: impl AsyncFnOnce(&Client, A, Format) -> Result<(), Failure>,
    args: A,
    common: &Common,
) -> Result<(), Failure> {
    block_on(async { command(&connect::client(common)?, args, common.output).await })
}

/// Runs `command` for every object, even after a failure. The first failure decides the exit code.
async fn for_each<T>(
    objects: &[T],
    format: Format,
    command: impl AsyncFn(&T) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut failures = Vec::new();
    for object in objects {
        if format == Format::Yaml && objects.len() > 1 {
            output::write("---")?;
        }
        failures.extend(Box::pin(command(object)).await.err());
    }
    let failure = if objects.len() == 1 { failures.pop() } else { Failure::all(failures) };
    failure.map_or(Ok(()), Err)
}

/// Runs `command` to completion on a single-threaded runtime.
fn block_on(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    process::block_on(Builder::new_current_thread(), EXIT_TIMEOUT, command)
}

fn schema(kind: Option<&str>, format: Format) -> Result<(), Failure> {
    let schema = kind.and_then(schema_of).unwrap_or_else(tidewire_document::schema);
    output::print(format, &schema, |_| format!("{schema:#}"))
}

fn completion(shell: clap_complete::Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Args::command(), "tidewire", &mut script);
    output::write(&String::from_utf8_lossy(&script))
}
