//! Implements `tidewire task consumer`.

use serde::Serialize;
use tidewire_client::{Admin, AdminClient, CommandError};
use tidewire_proto::consumer::v1 as pb;
use tidewire_shared::Fault;

use super::WORK_TIMEOUT;
use crate::args::consumer::{ConsumerArg, ConsumerArgs};
use crate::output::{OutputFormat, print};

#[derive(Serialize)]
struct DefinitionsView {
    task: String,
    consumer: ConsumerArg,
    tables: Vec<TableView>,
}

#[derive(Serialize)]
struct TableView {
    table: String,
    topic: String,
    definition: String,
}

/// Prints the definitions that exist, and fails if a table has none.
pub(super) async fn run(
    client: &AdminClient,
    args: ConsumerArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let ConsumerArgs { name, consumer, tables } = args;
    let request = pb::GetConsumerDefinitionsRequest {
        name: name.to_string(),
        consumer: to_wire(consumer).into(),
        tables,
    };
    let object = format!("task {name}");
    let client = client.with_default_timeout(WORK_TIMEOUT);
    let response = client.call(&object, request, Admin::get_consumer_definitions).await?;

    let mut view = DefinitionsView { task: name.to_string(), consumer, tables: Vec::new() };
    let mut faults = Vec::new();
    for pb::ConsumerDefinition { table, topic, text, fault } in response.definitions {
        match fault {
            Some(fault) => faults.push(Fault::try_from(fault)?),
            None => view.tables.push(TableView { table, topic, definition: text }),
        }
    }
    if !view.tables.is_empty() {
        let texts: Vec<_> = view.tables.iter().map(|table| table.definition.as_str()).collect();
        print(format, &view, |_| texts.join("\n"))?;
    }

    let refusals = faults
        .into_iter()
        .map(|fault| CommandError::refused(fault.object, fault.message).remedy(fault.remedy));
    CommandError::all(refusals).map_or(Ok(()), Err)
}

fn to_wire(consumer: ConsumerArg) -> pb::Consumer {
    match consumer {
        ConsumerArg::Flink => pb::Consumer::Flink,
        ConsumerArg::Spark => pb::Consumer::Spark,
        ConsumerArg::Clickhouse => pb::Consumer::Clickhouse,
        ConsumerArg::Connect => pb::Consumer::Connect,
    }
}
