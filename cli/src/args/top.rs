//! Arguments of `tidewire top`.

use clap::Args;
use tidewire_shared::Period;

use crate::output::top::TopOrder;

const MIN_INTERVAL: Period = Period(500);

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  tidewire top
  tidewire top --sort rate --interval 5s
  tidewire top -o json")]
pub(crate) struct TopArgs {
    /// Time between refreshes, at least 500ms.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = interval)]
    pub(crate) interval: Period,
    /// Order of the tasks.
    #[arg(long, value_enum, default_value = "delay")]
    pub(crate) sort: TopOrder,
    /// Print one sample and exit. Implied if stdout is not a terminal, and by JSON or YAML output.
    #[arg(long)]
    pub(crate) once: bool,
}

fn interval(text: &str) -> Result<Period, String> {
    // A bare number means seconds, as for top(1) and watch(1).
    let unit = if text.ends_with(|character: char| character.is_ascii_digit()) { "s" } else { "" };
    match format!("{text}{unit}").parse::<Period>() {
        Ok(period) if period.0 < MIN_INTERVAL.0 => Err(format!("must be at least {MIN_INTERVAL}")),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}
