//! Inspects a task's source and target without a Tidewire cluster. The specs must not refer to a
//! named connection.

mod abandoned;
mod heartbeat;
mod predecessor;

use tidewire_cdc::precheck::setup::DatabaseInventory;
use tidewire_delivery::facts::KafkaRelease;
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::precheck::CONNECT_TIMEOUT;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_postgres::SourceConnector;
use tidewire_proto::node::v1 as pb;
use tidewire_shared::documents::spec::{KafkaTask, Limits, PostgresSource};
use tidewire_shared::status::precheck::PrecheckReport;
use tidewire_shared::{Fault, TaskSpec};

pub use self::abandoned::{AbandonedSlot, abandoned_slots};
pub use self::heartbeat::{ProcessHeartbeat, has_heartbeat};
pub use self::predecessor::{FoundTask, predecessor};
use crate::copy::clients::source_settings;
use crate::runtime::blocking::blocking;
use crate::runtime::work_order::invalid;
use crate::work_order::connection::APPLICATION_NAME;
use crate::{addresses, work_order};

/// Runs the precheck of a new task.
///
/// # Errors
/// If a secret of the task cannot be read.
pub async fn precheck(spec: TaskSpec) -> Result<PrecheckReport, Fault> {
    let order = pb::Precheck { spec: Some(spec.into()), ..pb::Precheck::default() };
    let cluster = "precheck".parse().map_err(invalid)?;
    Box::pin(work_order::precheck(&cluster, order)).await?.try_into().map_err(invalid)
}

/// Describes a database and one of its publications.
///
/// # Errors
/// If the server cannot be reached, or refuses the login.
pub async fn inventory(
    source: &PostgresSource,
    publication: &str,
) -> Result<DatabaseInventory, Fault> {
    let source = SourceConnector::new(source, APPLICATION_NAME)?;
    Box::pin(tidewire_postgres::inventory::read(&source, publication))
        .await
        .map_err(addresses::add_to_fault)
}

/// Returns the feature level of a task's target, if its brokers tell it.
///
/// # Errors
/// If the brokers cannot be reached, or refuse the login.
pub async fn target_release(spec: &TaskSpec) -> Result<Option<KafkaRelease>, Fault> {
    let settings = KafkaSettings::new(spec.target(), Limits::default().record_bytes)?;
    blocking(move || {
        let topics = KafkaAdmin::new(&settings)?;
        // The client learns the version with its first request.
        topics.list_basic(CONNECT_TIMEOUT)?;
        Ok(topics.release())
    })
    .await
}

/// Returns the names of the topics at the source of a copy.
///
/// # Errors
/// If the brokers cannot be reached, or refuse the login.
pub async fn source_topics(task: &KafkaTask) -> Result<Vec<String>, Fault> {
    let settings = source_settings(task)?;
    let listing = blocking(move || KafkaAdmin::new(&settings)?.list_basic(CONNECT_TIMEOUT)).await?;
    Ok(listing.described().into_iter().map(|topic| topic.name).collect())
}
