//! Arguments of `tidewire task tail`.

use clap::{Args, value_parser};
use tidewire_shared::TaskName;

#[derive(Debug, Args)]
pub(crate) struct TailArgs {
    /// Task name.
    pub(crate) name: TaskName,
    /// Number of records to show, up to 1000.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = value_parser!(u32).range(0..=i64::from(TailArgs::RECORDS_MAX)))]
    pub(crate) records: u32,
    /// Keep printing new records until interrupted.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Read only the target topics that match. Accepts `*` and `?`.
    #[arg(long, value_name = "PATTERN")]
    pub(crate) topic: Option<String>,
    /// Show only records with this key, or with this value in a column of a JSON key.
    #[arg(long, value_name = "TEXT")]
    pub(crate) with_key: Option<String>,
    /// Show the first records from an offset, from `PARTITION@OFFSET` or from a time, instead of
    /// the last.
    #[arg(long, value_name = "START")]
    pub(crate) from: Option<String>,
}

impl TailArgs {
    /// The admin API's limit on the records of one request.
    pub(crate) const RECORDS_MAX: u32 = 1_000;
}
