//! The definition for a consumer, which the Records tab shows on request.

use tidewire_client::{Admin, Failure};
use tidewire_proto::consumer::v1::{Consumer, GetConsumerDefinitionsRequest};
use tidewire_shared::Fault;

use super::Header;

/// A button that requests a definition.
pub(super) struct Choice {
    /// The value of the parameter `for`.
    pub(super) value: &'static str,
    pub(super) label: &'static str,
    consumer: Consumer,
}

pub(super) const CHOICES: &[Choice] = &[
    Choice { value: "flink", label: "Flink", consumer: Consumer::Flink },
    Choice { value: "spark", label: "Spark", consumer: Consumer::Spark },
    Choice { value: "clickhouse", label: "ClickHouse", consumer: Consumer::Clickhouse },
    Choice { value: "connect", label: "Kafka Connect", consumer: Consumer::Connect },
];

pub(super) struct Definition {
    pub(super) label: &'static str,
    pub(super) text: Result<String, Failure>,
}

/// Returns the definition that the page's parameters ask for, if any.
pub(super) async fn requested(page: &Header<'_>) -> Option<Definition> {
    let choice = CHOICES.iter().find(|choice| choice.value == page.cx.params.get("for"))?;
    Some(Definition { label: choice.label, text: fetch(page, choice.consumer).await })
}

async fn fetch(page: &Header<'_>, consumer: Consumer) -> Result<String, Failure> {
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
            return Err(Failure::refused(fault.object, fault.message).remedy(fault.remedy));
        }
        text += &definition.text;
    }
    Ok(text)
}
