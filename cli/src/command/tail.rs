//! `tidewire task tail`: prints a task's delivered records.

use std::time::Duration;

use tidewire_client::{Admin, AdminClient, CommandError};
use tidewire_proto::tail::v1::TailTaskRequest;

use crate::args::tail::TailArgs;
use crate::output::{OutputFormat, note, tail, try_write, warn};

/// Delay before asking for new records. Each request makes a node connect to the brokers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(
    client: &AdminClient,
    args: TailArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let object = format!("task {}", args.name);
    let [key, start] =
        [&args.with_key, &args.from].map(|argument| argument.as_deref().unwrap_or_default());
    let mut request = TailTaskRequest {
        name: args.name.to_string(),
        topic: args.topic.clone().unwrap_or_default(),
        limit: args.records,
        search: tidewire_client::record::search(key, start)?,
        ..TailTaskRequest::default()
    };

    let mut page = client.call(&object, request.clone(), Admin::tail_task).await?;
    if page.records.is_empty() && args.records > 0 && format != OutputFormat::Json {
        let topics = args.topic.as_deref().unwrap_or("its target topics");
        let next = if args.follow { "waiting for new ones" } else { "use -f to wait for new ones" };
        let which = if request.search.is_some() { "such" } else { "delivered" };
        note(&format!("{object} has no {which} records in {topics}; {next}"));
    }

    loop {
        page.warnings.iter().for_each(|warning| warn(format, warning));
        for record in &page.records {
            if !try_write(&tail::line(record, format))? {
                return Ok(());
            }
        }
        if !args.follow {
            return Ok(());
        }

        if !page.more {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        request = TailTaskRequest { limit: TailArgs::RECORDS_MAX, cursor: page.cursor, ..request };
        page = client.call(&object, request.clone(), Admin::tail_task).await?;
    }
}
