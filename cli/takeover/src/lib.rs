//! Finds the position at which an imported task continues the work of Debezium or MirrorMaker 2, and
//! writes it into the task's document. It changes nothing at the source or the target.
//!
//! Kafka Connect stores a connector's offset some time after the records, so the offset is only a lower
//! bound. The last records of each target partition give the exact position. Where they do not, the
//! earlier position is taken, and a warning says what may repeat.

mod cluster;
mod debezium;
mod mirror;
mod worker;

use std::collections::BTreeMap;

use tidewire_import::{Connector, ImportedTask, NewSecret};
use tidewire_shared::{Fault, FaultKind, TaskSpec};

/// Receives what a takeover reports.
pub trait Report {
    /// A step begins.
    fn progress(&mut self, text: &str);
    /// Something may repeat, or needs attention.
    fn warn(&mut self, text: String);
}

/// Makes `task` start after the last record of the connector that it replaces. Kafka calls block.
///
/// # Errors
/// `SourceBusy` while the connector runs. Also fails if its position cannot be read.
pub async fn take_over(
    task: &mut ImportedTask,
    secrets: &BTreeMap<String, NewSecret>,
    report: &mut dyn Report,
) -> Result<(), Fault> {
    let invalid =
        |problems| Fault::new(FaultKind::Configuration, "the imported document", problems);
    let spec = task.document.spec(secrets).map_err(invalid)?;
    if task.worker.offset_topics.is_empty() && task.worker.offset_file.is_none()
        || spec.target().connection.is_some()
    {
        let message = "only the worker's settings say where the connector's position is stored";
        return Err(Fault::new(FaultKind::Configuration, "--take-over", message)
            .remedy("provide them with --worker FILE; it must set offset.storage.topic or offset.storage.file.filename"));
    }
    if let Some(name) = spec.stored_secrets().next() {
        let message = "is needed to read the position, and its value is not available here";
        return Err(Fault::new(FaultKind::Configuration, format!("secret {name}"), message).remedy(
            "replace its reference in the configuration with ${env:NAME}, and set that variable",
        ));
    }
    let ImportedTask { document, connector, worker } = task;
    match (&spec, &*connector) {
        (TaskSpec::PostgresToKafka(spec), Connector::Debezium { name, slot, publication }) => {
            let connector =
                worker::StoppedConnector::find(name.as_deref(), worker, &spec.target, report)?;
            debezium::take_over(spec, &connector, (slot, publication), document, report).await
        }
        (TaskSpec::KafkaToKafka(spec), Connector::Mirror { name, alias }) => {
            let connector =
                worker::StoppedConnector::find(name.as_deref(), worker, &spec.target, report)?;
            mirror::take_over(spec, &connector, alias, document, report)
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
        .remedy("stop it, and keep it from restarting; a killed worker stays in its group for up to a minute")
}
