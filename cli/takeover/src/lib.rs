//! Finds the position at which an imported task continues the work of Debezium or MirrorMaker 2,
//! and writes it into the task's document. It changes nothing at the source or the target.
//!
//! Kafka Connect stores a connector's offset some time after the records, so the offset is only a
//! lower bound. A later record counts as delivered only if it is found in its topic. Where records
//! cannot be recognized, a warning says what may repeat.

mod cluster;
mod debezium;
mod mirror;
mod rest;
mod worker;

use std::collections::BTreeMap;

use serde_json::Value;
use tidewire_import::{ConnectorIdentity, ImportedTask, NewSecret, TaskDocument};
use tidewire_shared::{Fault, FaultKind, TaskSpec};

pub use rest::{ConnectApi, Connectors};

/// How a takeover reads the old tool's state.
#[derive(Clone, Copy, Debug)]
pub struct TakeoverOptions<'a> {
    /// The worker's REST API, which has the connector's state and offsets. Without the API, they
    /// are read from the worker's topics.
    pub api: Option<&'a ConnectApi>,
    /// Whether this is a dry run, in which the old tool may still be running. The position found is
    /// then immediately outdated.
    pub is_dry_run: bool,
    /// Whether the connector's version comes from the worker's REST API rather than from the user.
    pub is_version_known: bool,
}

/// Receives what a takeover reports.
pub trait TakeoverReport {
    /// Reports that a step of the takeover begins.
    fn progress(&mut self, text: &str);
    /// Reports a warning, for example that records may be delivered twice.
    fn warn(&mut self, text: String);
}

/// The inputs and outputs that the takeovers from Debezium and from MirrorMaker 2 share.
struct TakeoverContext<'a> {
    /// The connector's source partitions, each with its stored offset.
    offsets: Vec<(Value, Value)>,
    is_dry_run: bool,
    /// Whether the connector's version comes from the worker's REST API.
    is_version_known: bool,
    document: &'a mut TaskDocument,
    report: &'a mut dyn TakeoverReport,
}

/// Makes `task` start after the last record of the connector that it replaces. Kafka calls block.
///
/// # Errors
/// `SourceBusy` while the connector runs. Also fails if its position cannot be read.
pub async fn take_over(
    task: &mut ImportedTask,
    secrets: &BTreeMap<String, NewSecret>,
    options: TakeoverOptions<'_>,
    report: &mut dyn TakeoverReport,
) -> Result<(), Fault> {
    let spec = task.document.spec(secrets).map_err(|problems| {
        Fault::new(FaultKind::Configuration, "the imported document", problems)
    })?;

    if spec.target().connection.is_some() {
        let message =
            "only the worker's settings name the brokers that have the connector's records";
        return Err(Fault::new(FaultKind::Configuration, "--take-over", message)
            .remedy("provide them with --worker FILE"));
    }
    if let Some(name) = spec.stored_secrets().next() {
        let message = "is needed to read the position, and its value is not available here";
        return Err(Fault::new(FaultKind::Configuration, format!("secret {name}"), message).remedy(
            "replace its reference in the configuration with ${env:NAME}, and set that variable",
        ));
    }

    let ImportedTask { document, connector, worker } = task;
    let (ConnectorIdentity::Debezium { name, .. } | ConnectorIdentity::Mirror { name, .. }) =
        &*connector;
    let offsets = worker::stored_offsets(name.as_deref(), worker, spec.target(), options, report)?;
    let TakeoverOptions { is_dry_run, is_version_known, .. } = options;
    let takeover = TakeoverContext { offsets, is_dry_run, is_version_known, document, report };

    match (&spec, &*connector) {
        (
            TaskSpec::PostgresToKafka(spec),
            ConnectorIdentity::Debezium { slot, publication, .. },
        ) => debezium::take_over(spec, slot, publication, takeover).await,
        (TaskSpec::KafkaToKafka(spec), ConnectorIdentity::Mirror { alias, .. }) => {
            mirror::take_over(spec, alias, takeover)
        }
        _ => Err(Fault::new(
            FaultKind::Internal,
            "--take-over",
            "the task does not fit its connector",
        )),
    }
}

fn still_running(object: impl Into<String>, evidence: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::SourceBusy, object.into(), format!("is still running: {evidence}"))
        .remedy(
            "stop it, and keep it from restarting (a killed worker stays in its group for up \
             to a minute)",
        )
}
