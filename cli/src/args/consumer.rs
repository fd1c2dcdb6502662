//! Arguments of `tidewire task consumer`.

use clap::{Args, ValueEnum};
use serde::Serialize;
use tidewire_shared::TaskName;

#[derive(Debug, Args)]
pub(crate) struct ConsumerArgs {
    /// Task name.
    pub(crate) name: TaskName,
    /// System that is to read the topics.
    #[arg(long = "for", value_name = "CONSUMER", ignore_case = true)]
    pub(crate) consumer: ConsumerArg,
    /// Only this source table, as TABLE or SCHEMA.TABLE; repeatable.
    #[arg(long = "table", value_name = "TABLE")]
    pub(crate) tables: Vec<String>,
}

#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ConsumerArg {
    Flink,
    Spark,
    Clickhouse,
    Connect,
}
