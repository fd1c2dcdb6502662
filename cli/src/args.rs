//! Command-line arguments of `tidewire`.

pub(crate) mod alert;
pub(crate) mod apply;
pub(crate) mod backup;
pub(crate) mod connection;
pub(crate) mod console;
pub(crate) mod consumer;
pub(crate) mod drill;
pub(crate) mod goal;
pub(crate) mod health;
pub(crate) mod help;
pub(crate) mod import;
pub(crate) mod init;
pub(crate) mod membership;
pub(crate) mod parse;
pub(crate) mod profile;
#[cfg(test)]
mod reference;
pub(crate) mod run;
pub(crate) mod secret;
pub(crate) mod server;
pub(crate) mod setup;
pub(crate) mod tail;
pub(crate) mod task;
pub(crate) mod tls;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod verify;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Args as ClapArgs, Parser, Subcommand, ValueEnum};
use tidewire_shared::{NodeName, Period, TaskName};

use crate::output::OutputFormat;
use crate::target::ClusterTarget;

/// Replicate PostgreSQL changes and Kafka topics into Kafka, exactly once, on a cluster.
#[derive(Debug, Parser)]
#[command(name = "tidewire", version, after_help = EXAMPLE)]
pub(crate) struct Args {
    /// Format of the log on stderr; set TIDEWIRE_LOG to choose the level, such as `info` or
    /// `debug`.
    #[arg(
        long,
        global = true,
        value_enum,
        default_value = "text",
        env = "TIDEWIRE_LOG_FORMAT",
        hide_env = true
    )]
    pub(crate) log_format: LogFormat,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

impl Args {
    /// Returns the output format of the command.
    pub(crate) fn format(&self) -> OutputFormat {
        match &self.command {
            CliCommand::Dev(server::DevArgs { json: true, .. }) => OutputFormat::Json,
            _ => self.common.output,
        }
    }
}

const EXAMPLE: &str = "Example: replicate a database
  tidewire init --source postgres://tidewire@db1:5432/shop --brokers kafka1:9092 > tasks.yaml
  tidewire run -f tasks.yaml

Exit codes: 0 success, 1 failed, 2 invalid usage or document, 3 not found,
4 refused in this state, 5 precheck failed, 6 unreachable or the outcome is unknown, 7 not allowed";

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Inspect a source and a target, and print a task document for them.
    ///
    /// Changes nothing. Exits with 5, after printing the document, if its precheck needs further
    /// steps.
    #[command(
        after_help = "Examples: a database; the same for consumers of DTS; another Kafka cluster
  tidewire init --source postgres://tidewire@db1:5432/shop --brokers kafka1:9092 > tasks.yaml
  tidewire init --source postgres://tidewire@db1:5432/shop --brokers kafka1:9092 --format dts_avro > tasks.yaml
  tidewire init --source old1:9092 --brokers new1:9092 --target-config client.properties > tasks.yaml"
    )]
    Init(init::InitTaskArgs),
    /// Run the tasks of some documents in one process, which is a coordinator, a node and the
    /// console.
    ///
    /// SIGHUP reads the documents again, and SIGTERM stops the process. With several tasks,
    /// --ignore and --override take TASK:ITEM.
    #[command(after_help = "Examples:
  tidewire run -f tasks.yaml
  tidewire run -f /etc/tidewire/tasks --data-dir /var/lib/tidewire-run")]
    Run(Box<run::RunArgs>),
    /// Run a coordinator.
    ///
    /// To serve other machines, it needs the certificates of `tidewire cluster init`.
    #[command(after_help = "Examples:
  tidewire coordinator --config /etc/tidewire/coordinator/coordinator.yaml
  tidewire coordinator --name c1 --listen 127.0.0.1:7400 --data-dir /var/lib/tidewire/c1 --bootstrap")]
    Coordinator(Box<server::CoordinatorArgs>),
    /// Run a node.
    #[command(after_help = "Examples:
  tidewire node --config /etc/tidewire/node/node.yaml
  tidewire node --name node-1 --coordinators http://127.0.0.1:7400")]
    Node(Box<server::NodeArgs>),
    /// Serve the web console.
    ///
    /// The console reaches the cluster through the client options, but never uses their token: on a
    /// secure cluster, each user signs in with their own.
    #[command(after_help = "Examples:
  tidewire console
  tidewire console --listen 0.0.0.0:7490 --host console.example.com --tls-cert tls.crt --tls-key tls.key \\
      --endpoint c1.example:7400,c2.example:7400,c3.example:7400 --ca ca.crt")]
    Console(console::ConsoleArgs),
    /// Run a local development cluster until interrupted.
    #[command(after_help = "Example:
  tidewire dev --coordinators 3 --nodes 2 --port 7400")]
    Dev(server::DevArgs),
    /// Create or update connections, channels and tasks from documents, in dependency order.
    #[command(after_help = "Examples:
  tidewire apply -f tasks/ --diff --prune
  tidewire apply -f connections.yaml -f orders.yaml --start --wait")]
    Apply(apply::ApplyArgs),
    /// Delete the tasks, channels and connections that documents define; on a terminal, prompts
    /// first.
    #[command(after_help = "Example:
  tidewire delete -f tasks/")]
    Delete(apply::DeleteDocumentsArgs),
    /// Print the tasks that replace a Debezium connector or MirrorMaker 2, with the same topics and
    /// records.
    ///
    /// Exits with 2 if a property cannot be reproduced. Connects to nothing unless a flag asks for
    /// it.
    #[command(after_help = "Examples:
  tidewire import connector.json --worker connect-distributed.properties --from-version 2.7.4 > orders.yaml
  tidewire import --connect http://connect:8083 orders --worker connect-distributed.properties --rehearse
  tidewire import mm2.properties --take-over --store-secrets | tidewire apply -f - --start")]
    Import(import::ImportArgs),
    /// Print the JSON Schema of documents, for editors and linters.
    #[command(after_help = "Example:
  tidewire schema > tidewire.schema.json")]
    Schema {
        /// Describe only this kind of document.
        #[arg(value_parser = PossibleValuesParser::new(tidewire_document::KINDS))]
        kind: Option<String>,
    },
    /// Create, run and monitor tasks.
    #[command(subcommand, alias = "tasks")]
    Task(task::TaskCommand),
    /// Register, test and browse named connections to PostgreSQL and Kafka.
    #[command(subcommand, alias = "connections")]
    Connection(connection::ConnectionCommand),
    /// Register and test alert channels, and show sent alerts.
    #[command(subcommand, alias = "alerts")]
    Alert(alert::AlertCommand),
    /// Manage stored secrets, which documents reference by name.
    #[command(subcommand, alias = "secrets")]
    Secret(secret::SecretCommand),
    /// Manage the tokens that grant access to a secure cluster.
    #[command(subcommand, alias = "tokens")]
    Token(token::TokenSubcommand),
    /// List and drain nodes.
    #[command(subcommand)]
    Nodes(NodesCommand),
    /// Create, inspect, back up and upgrade the cluster, and manage its coordinators.
    #[command(subcommand, alias = "clusters")]
    Cluster(ClusterCommand),
    /// Show a live view of the delay and throughput of tasks and nodes.
    Top(top::TopArgs),
    /// Store the endpoints and credentials of several clusters.
    #[command(subcommand, alias = "profiles")]
    Profile(profile::ProfileCommand),
    /// Run failover drills and show their reports.
    #[command(subcommand, alias = "drills")]
    Drill(drill::DrillCommand),
    /// Show the audit log: changes, uses of secrets, reads of rows, rejected requests and task
    /// failures.
    #[command(after_help = "Examples:
  tidewire audit
  tidewire audit task orders
  tidewire audit task --last 20 -o json")]
    Audit(AuditArgs),
    /// Read task positions directly from the target Kafka cluster, even without coordinators.
    #[command(subcommand, alias = "position")]
    Positions(PositionsCommand),
    /// Request a server's HTTP health endpoint, and print the response.
    ///
    /// Exits with 1 if the server is not ready, and with 6 if it does not answer.
    #[command(after_help = "Examples:
  tidewire health
  tidewire health c1.example:7480
  tidewire health 127.0.0.1:7480 --tasks
  tidewire health http://127.0.0.1:7490/healthz")]
    Health(health::HealthArgs),
    /// Show the release of this program, and of every coordinator and node.
    #[command(after_help = "Examples:
  tidewire version
  tidewire version --client")]
    Version {
        /// Do not contact the cluster.
        #[arg(long)]
        client: bool,
    },
    /// Write a man page for every command.
    #[command(after_help = "Example:
  tidewire man ~/.local/share/man/man1")]
    Man {
        /// Directory for the pages; created if missing.
        dir: PathBuf,
    },
    /// Print a shell completion script.
    #[command(after_help = "Example:
  tidewire completion bash > /etc/bash_completion.d/tidewire")]
    Completion {
        /// Shell to generate the script for.
        shell: clap_complete::Shell,
    },
}

impl CliCommand {
    /// Whether the command runs a server, which needs more verbose logging.
    pub(crate) fn is_server(&self) -> bool {
        matches!(
            self,
            Self::Run(_) | Self::Coordinator(_) | Self::Node(_) | Self::Console(_) | Self::Dev(_)
        )
    }
}

/// Options shared by all commands that contact the coordinators.
#[derive(Debug, ClapArgs)]
pub(crate) struct CommonArgs {
    #[command(flatten)]
    pub(crate) target: ClusterTarget,
    /// Profile with the cluster's endpoints and credentials. Defaults to TIDEWIRE_PROFILE, then the
    /// current profile.
    #[arg(long, global = true, value_name = "NAME", help_heading = crate::target::HELP_HEADING)]
    pub(crate) profile: Option<String>,
    /// Output format.
    #[arg(short, long, global = true, value_enum, default_value = "table")]
    pub(crate) output: OutputFormat,
    /// Total time limit including retries, such as `30s`; the default depends on the command.
    #[arg(long, global = true, value_name = "DURATION")]
    timeout: Option<Period>,
}

impl CommonArgs {
    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.timeout.map(Period::duration)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum NodesCommand {
    /// List all nodes.
    #[command(after_help = "Example:
  tidewire nodes list")]
    List,
    /// Move all shards off a node and stop assigning new ones to it.
    #[command(after_help = "Example:
  tidewire nodes drain node-1")]
    Drain {
        /// Node names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<NodeName>,
    },
    /// Remove a node that is gone and has no shards.
    #[command(after_help = "Example:
  tidewire nodes remove node-1")]
    Remove {
        /// Node names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<NodeName>,
    },
    /// Allow a drained node to run shards again.
    #[command(after_help = "Example:
  tidewire nodes resume node-1")]
    Resume {
        /// Node names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<NodeName>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    #[command(flatten)]
    Setup(setup::SetupCommand),
    /// Show coordinators, nodes and tasks.
    #[command(after_help = "Example:
  tidewire cluster status -o json")]
    Status,
    #[command(flatten)]
    Membership(membership::MembershipCommand),
    #[command(flatten)]
    Backup(backup::BackupCommand),
    /// Enable the features of this release after all coordinators are upgraded.
    ///
    /// Raises the cluster version. Coordinators cannot be rolled back to the previous release
    /// afterwards.
    #[command(after_help = "Example:
  tidewire cluster finalize-upgrade")]
    FinalizeUpgrade,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct AuditArgs {
    /// Show only this object, such as `task orders`, even if it was deleted; `task` selects all
    /// tasks.
    pub(crate) object: Vec<String>,
    /// Show only the N most recent entries.
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub(crate) last: usize,
}

#[derive(Debug, Subcommand)]
pub(crate) enum PositionsCommand {
    /// Show the latest position record of each shard of a task.
    #[command(after_help = "Examples:
  tidewire positions show orders
  tidewire positions show orders --brokers k1:9092
  tidewire positions show -f orders.yaml -o json")]
    Show(ShowArgs),
}

#[derive(Debug, ClapArgs)]
pub(crate) struct ShowArgs {
    /// Task name; omit it with --brokers to show all tasks on the target.
    #[arg(required_unless_present_any = ["brokers", "file"])]
    pub(crate) name: Option<TaskName>,
    /// Target brokers; without --brokers or --file, the target is fetched from the coordinators.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…", conflicts_with = "file")]
    pub(crate) brokers: Vec<String>,
    /// Task document from which to read the task name and the target.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::{Args, OutputFormat};

    #[test]
    fn clap_definition_is_valid() {
        Args::command().debug_assert();
    }

    #[test]
    fn global_options_work_in_any_position() {
        let orders = [
            ["tidewire", "--endpoint", "http://a:1", "-o", "json", "task", "list"],
            ["tidewire", "task", "--endpoint", "http://a:1", "list", "-o", "json"],
            ["tidewire", "task", "list", "-o", "json", "--endpoint", "http://a:1"],
        ];
        for argv in orders {
            let args = Args::parse_from(argv);
            assert_eq!(args.format(), OutputFormat::Json);
            assert_eq!(args.common.target.endpoints, ["http://a:1"]);
        }
    }

    #[test]
    fn every_command_has_an_example() {
        fn check(command: &clap::Command) {
            let name = command.get_name();
            if command.has_subcommands() {
                command.get_subcommands().for_each(check);
                return;
            }
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(help.contains("Example") && help.contains("tidewire "), "{name}");
        }
        check(&Args::command());
    }
}
