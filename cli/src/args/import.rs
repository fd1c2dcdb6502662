//! Arguments of `tidewire import`.

use std::path::PathBuf;

use clap::Args as ClapArgs;

#[derive(Debug, ClapArgs)]
pub(crate) struct ImportArgs {
    /// A connector's JSON or properties file, a Strimzi resource, mm2.properties, or `-` for stdin.
    /// With --connect, the name of a connector; all of them by default.
    #[arg(required_unless_present = "connect")]
    pub(crate) file: Option<PathBuf>,
    /// Read the connector's configuration, version, state and offsets from this REST API of Kafka
    /// Connect.
    #[arg(long, value_name = "URL")]
    pub(crate) connect: Option<String>,
    /// The settings of the Kafka Connect worker, which name the brokers and the default converters.
    #[arg(long, value_name = "FILE")]
    pub(crate) worker: Option<PathBuf>,
    /// The release of Debezium that runs the connector, such as 2.7.4, or of Kafka for
    /// MirrorMaker 2.
    #[arg(long, value_name = "VERSION")]
    pub(crate) from_version: Option<String>,
    /// Read the position of the stopped connector, and start the task after its last record.
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Check that the takeover will succeed, while the old tool still runs. Changes nothing.
    #[arg(long, requires = "take_over")]
    pub(crate) dry_run: bool,
    /// Print a task that runs beside the old tool, with its own name and topics, for
    /// `task compare`.
    #[arg(long, conflicts_with = "take_over")]
    pub(crate) rehearse: bool,
    /// Store the configuration's passwords in the cluster, under the names that the documents use.
    #[arg(long)]
    pub(crate) store_secrets: bool,
    /// Let --store-secrets replace secrets that a task, connection or channel uses.
    #[arg(long, requires = "store_secrets")]
    pub(crate) overwrite_secrets: bool,
}
