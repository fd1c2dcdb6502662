//! The definition for a consumer, which the Records tab shows on request.

use tidewire_client::{Admin, CommandError};
use tidewire_proto::consumer::v1::{Consumer, GetConsumerDefinitionsRequest};
use tidewire_shared::Fault;

use super::TaskHeader;

/// A button that requests a definition.
pub(super) struct ConsumerChoice {
    /// The value of the parameter `for`.
    pub(super) value: &'static str,
    pub(super) label: &'static str,
    consumer: Consumer,
}

pub(super) const CHOICES: &[ConsumerChoice] = &[
    ConsumerChoice { value: "flink", label: "Flink", consumer: Consumer::Flink },
    ConsumerChoice { value: "spark", label: "Spark", consumer: Consumer::Spark },
    ConsumerChoice { value: "clickhouse", label: "ClickHouse", consumer: Consumer::Clickhouse },
    ConsumerChoice { value: "connect", label: "Kafka Connect", consumer: Consumer::Connect },
];

pub(super) struct ConsumerPage {
    pub(super) label: &'static str,
    pub(super) text: Result<String, CommandError>,
}

/// Returns the definition that the page's parameters ask for, if any.
pub(super) async fn requested(page: &TaskHeader<'_>) -> Option<ConsumerPage> {
    let choice = CHOICES.iter().find(|choice| choice.value == page.cx.params.get("for"))?;
    Some(ConsumerPage { label: choice.label, text: fetch(page, choice.consumer).await })
}

async fn fetch(page: &TaskHeader<'_>, consumer: Consumer) -> Result<String, CommandError> {
    let request = GetConsumerDefinitionsRequest {
        name: page.task.name.clone(),
        consumer: consumer.into(),
        tables: vec![page.cx.params.get("table").to_owned()],
    };
    let response =
        page.cx.worker().call(&page.object(), request, Admin::get_consumer_definitions).await?;
    let mut text = String::new();
    for definition in response.definitions {
        if let Some(fault) = definition.fault {
            let fault = Fault::try_from(fault)?;
            return Err(CommandError::refused(fault.object, fault.message).remedy(fault.remedy));
        }
        text += &definition.text;
    }
    Ok(text)
}
