//! Arguments of `tidewire init`.

use std::path::PathBuf;

use tidewire_shared::TaskName;

#[derive(Debug, clap::Args)]
pub(crate) struct InitTaskArgs {
    /// `postgres://USER@HOST:PORT/DATABASE`, or the brokers of a Kafka cluster to copy. The
    /// password of a database can be in PGPASSWORD.
    #[arg(long, value_name = "URL|HOST:PORT,…")]
    pub(crate) source: String,
    /// Brokers of the target.
    #[arg(long, alias = "target", value_name = "HOST:PORT,…")]
    pub(crate) brokers: String,
    /// Name of the task; that of the database, or `copy`, by default.
    #[arg(long)]
    pub(crate) name: Option<TaskName>,
    /// Put before the name of each topic, to keep it apart from those of another installation.
    #[arg(long, value_name = "PREFIX")]
    pub(crate) topic_prefix: Option<String>,
    /// Tables or patterns to replicate, such as `public.*`; all but those of extensions by default.
    #[arg(long, value_name = "TABLE,…", value_delimiter = ',')]
    pub(crate) tables: Vec<String>,
    /// Tables or patterns to leave out.
    #[arg(long, value_name = "TABLE,…", value_delimiter = ',')]
    pub(crate) exclude: Vec<String>,
    /// A publication that an administrator maintains, so that the role only needs to read.
    #[arg(long, value_name = "NAME")]
    pub(crate) publication: Option<String>,
    /// Record format of a PostgreSQL task; debezium_json by default. The others are those of
    /// Alibaba Cloud DTS.
    #[arg(long, value_enum, ignore_case = true)]
    pub(crate) format: Option<RecordFormatArg>,
    /// Properties file of a Java or librdkafka client, with the TLS and SASL settings of a Kafka
    /// source.
    #[arg(long, value_name = "FILE")]
    pub(crate) source_config: Option<PathBuf>,
    /// The same for the target.
    #[arg(long, alias = "command-config", value_name = "FILE")]
    pub(crate) target_config: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum RecordFormatArg {
    #[default]
    #[value(aliases = ["debezium", "debezium-json"])]
    DebeziumJson,
    #[value(aliases = ["dts", "dts-avro"])]
    DtsAvro,
    #[value(aliases = ["shareplex", "shareplex-json"])]
    ShareplexJson,
    #[value(aliases = ["canal", "canal-json"])]
    CanalJson,
}
