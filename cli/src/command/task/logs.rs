//! Implements `tidewire task logs`.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_client::{Admin, AdminClient, CommandError};
use tidewire_proto::admin::v1 as pb;

use crate::args::task::LogArgs;
use crate::output::history::{LogLineView, log_line};
use crate::output::{OutputFormat, json_line, try_write};
use crate::terminal::escape_line;

const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// Prints the buffered log lines. With `-f`, follows new lines across leader changes without
/// printing any twice.
pub(super) async fn run(
    client: &AdminClient,
    args: LogArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let object = format!("task {}", args.name);
    let mut printed = PrintedLines::default();
    loop {
        let request = pb::TaskLogsRequest { name: args.name.to_string(), follow: args.follow };
        let mut lines = client.stream(&object, request, Admin::task_logs).await?;
        loop {
            let line = match lines.message().await {
                Ok(Some(line)) => line,
                Err(status) if !args.follow => {
                    return Err(CommandError::from_status(&status, &object));
                }
                Ok(None) | Err(_) => break,
            };
            if printed.insert(&line.node, line.instance, line.serial) {
                let view = LogLineView::from(line);
                let text = match format {
                    OutputFormat::Json | OutputFormat::Yaml => json_line(&view)?,
                    OutputFormat::Table | OutputFormat::Wide => {
                        escape_line(&log_line(&view)).into_owned()
                    }
                };
                if !try_write(&text)? {
                    return Ok(());
                }
            }
        }
        if !args.follow {
            return Ok(());
        }
        tokio::time::sleep(RECONNECT_INTERVAL).await;
    }
}

/// The serial of the last printed line of each node process. A process's lines arrive in order.
#[derive(Default)]
struct PrintedLines(BTreeMap<(String, u64), u64>);

impl PrintedLines {
    /// Records a line, and returns whether it is new.
    fn insert(&mut self, node: &str, instance: u64, serial: u64) -> bool {
        let process = (node.to_owned(), instance);
        let is_new = self.0.get(&process).is_none_or(|last| serial > *last);
        if is_new {
            self.0.insert(process, serial);
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lines_are_recognized_from_one_entry_per_process() {
        let mut printed = PrintedLines::default();
        assert!((1..=100).all(|serial| printed.insert("n1", 7, serial)));
        assert!(!(1..=100).any(|serial| printed.insert("n1", 7, serial)));
        assert!(printed.insert("n1", 8, 1), "a restarted node counts from 1 again");
        assert_eq!(printed.0.len(), 2);
    }
}
