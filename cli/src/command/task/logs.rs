//! Implements `tidewire task logs`.

use std::collections::BTreeSet;
use std::time::Duration;

use tidewire_client::{Admin, Client, Failure};
use tidewire_proto::admin::v1 as pb;

use crate::args::task::LogArgs;
use crate::output::history::{LogView, log_line};
use crate::output::{Format, json_line, try_write};

const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// Prints the buffered log lines. With `-f`, follows new lines across leader changes without
/// printing any twice.
pub(super) async fn run(client: &Client, args: LogArgs, format: Format) -> Result<(), Failure> {
    let object = format!("task {}", args.name);
    let mut printed = BTreeSet::new();
    loop {
        let request = pb::TaskLogsRequest { name: args.name.to_string(), follow: args.follow };
        let mut lines = client.stream(&object, request, Admin::task_logs).await?;
        loop {
            let line = match lines.message().await {
                Ok(Some(line)) => line,
                Err(status) if !args.follow => return Err(Failure::from_status(&status, &object)),
                Ok(None) | Err(_) => break,
            };
            if printed.insert((line.node.clone(), line.instance, line.serial)) {
                let view = LogView::from(line);
                let text = match format {
                    Format::Json | Format::Yaml => json_line(&view)?,
                    Format::Table | Format::Wide => log_line(&view),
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
