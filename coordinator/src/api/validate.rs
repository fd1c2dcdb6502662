//! Decodes submitted specs and texts, and validates them with the document library, as the CLI
//! does.
//!
//! Only requests pass through here. Stored specs are never validated again, so one that predates a
//! rule keeps running until the operator corrects it.

use prost::Message;
use tidewire_document::{
    DocumentProblems, ParsedDocument, validate_channel, validate_connection, validate_task,
};
use tidewire_import::{Import, ImportPurpose};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::{ConvertError, Mapped, MessageDecoder, invalid_spec};
use tidewire_proto::{alert, connection, task};
use tidewire_shared::documents::connection::{
    Endpoint, KAFKA_PORT, POSTGRES_PORT, REDACTED, with_default_port,
};
use tidewire_shared::{ByteSize, Channel, Connection, SecretRef, TaskSpec};
use tonic::Status;

use crate::error;
use crate::leader::{LeaderHandle, SizeError};

/// Maximum encoded size of a spec that is validated: the largest that any release has
/// stored. A larger spec could never be stored, because `leader::limits` has a lower limit for
/// specs that are new or grow.
const SPEC_BYTES_MAX: ByteSize = ByteSize(4 << 20);

pub(crate) async fn task(
    leader: &LeaderHandle,
    wire: Option<task::v1::TaskSpec>,
) -> Result<TaskSpec, Status> {
    let mut spec = validated("spec", wire, validate_task).await?;
    let state = leader.handle().state();
    let stored = state.task_named(spec.name()).map(|task| task.spec().as_ref());
    let stored_source = stored.map(|stored| match stored {
        TaskSpec::PostgresToKafka(task) => task.source.hosts.as_slice(),
        TaskSpec::KafkaToKafka(task) => task.source.brokers.as_slice(),
    });
    let (source, port) = match &mut spec {
        TaskSpec::PostgresToKafka(task) => (&mut task.source.hosts, POSTGRES_PORT),
        TaskSpec::KafkaToKafka(task) => (&mut task.source.brokers, KAFKA_PORT),
    };
    add_ports(source, port, stored_source);
    let stored_target = stored.map(|stored| stored.target().brokers.as_slice());
    add_ports(&mut spec.target_mut().brokers, KAFKA_PORT, stored_target);
    Ok(spec)
}

pub(crate) async fn connection(
    leader: &LeaderHandle,
    wire: Option<connection::v1::Connection>,
) -> Result<Connection, Status> {
    let mut connection = validated("connection", wire, validate_connection).await?;
    let state = leader.handle().state();
    let stored = state.connection(&connection.name).map(|stored| stored.document().addresses());
    match &mut connection.endpoint {
        Endpoint::Postgres(server) => add_ports(&mut server.hosts, POSTGRES_PORT, stored),
        Endpoint::Kafka(cluster) => add_ports(&mut cluster.brokers, KAFKA_PORT, stored),
    }
    Ok(connection)
}

pub(crate) async fn channel(wire: Option<alert::v1::Channel>) -> Result<Channel, Status> {
    validated("channel", wire, validate_channel).await
}

/// Parses documents of any kinds, and returns them in dependency order.
pub(crate) async fn documents(text: String) -> Result<Vec<ParsedDocument>, Status> {
    in_background(move || {
        tidewire_document::parse_all(&text).map_err(|problems| wire_problems(&problems))
    })
    .await
}

/// Translates another tool's configuration. References are not resolved: they would read this
/// server's files.
pub(crate) async fn import(
    request: tidewire_proto::admin::v1::ImportConfigurationRequest,
) -> Result<Import, Status> {
    in_background(move || {
        let [worker, version] = [&request.worker, &request.from_version]
            .map(|field| Some(field.as_str()).filter(|text| !text.is_empty()));
        let request = tidewire_import::ImportInput {
            configuration: &request.configuration,
            worker,
            version,
            resolver: None,
            purpose: if request.rehearse {
                ImportPurpose::Rehearsal
            } else {
                ImportPurpose::NewTask
            },
        };
        tidewire_import::import(request).map_err(|problems| wire_problems(&problems))
    })
    .await
}

/// Rejects redacted secrets, for requests that cannot restore them from a stored document.
pub(crate) fn unredacted(object: &str, secrets: &[Option<&mut SecretRef>]) -> Result<(), Status> {
    if secrets.iter().flatten().any(|secret| secret.is_redacted()) {
        let message = format!("the document contains a redacted secret (`{REDACTED}`)");
        let remedy = format!("provide the actual secret, or test the registered {object} by name");
        return Err(error::invalid(object, &message, &remedy));
    }
    Ok(())
}

/// Decodes a request field, and reports its decoding and validation problems together.
async fn validated<W: Message + 'static, T: Mapped<W> + Send + 'static>(
    field: &'static str,
    wire: Option<W>,
    validate: fn(&T) -> Result<(), DocumentProblems>,
) -> Result<T, Status> {
    let wire = wire.ok_or_else(|| ConvertError::new(field, "is missing"))?;
    let bytes = wire.encoded_len() as u64;
    if bytes > SPEC_BYTES_MAX.0 {
        let too_large = SizeError::Document(bytes);
        return Err(error::invalid(field, &too_large.to_string(), too_large.remedy()));
    }
    in_background(move || {
        let mut decoder = MessageDecoder::default();
        let value: Option<T> = decoder.field(field, wire);
        let mut problems: Vec<_> = decoder.into_errors().into_iter().map(Into::into).collect();
        if let Some(Err(more)) = value.as_ref().map(validate) {
            problems.extend(wire_problems(&more));
        }
        match value {
            Some(value) if problems.is_empty() => Ok(value),
            _ => Err(problems),
        }
    })
    .await
}

/// Runs `check` on the blocking pool, so that a large document does not delay Raft heartbeats.
pub(crate) async fn in_background<T: Send + 'static>(
    check: impl FnOnce() -> Result<T, Vec<pb::Problem>> + Send + 'static,
) -> Result<T, Status> {
    let checked = tokio::task::spawn_blocking(|| check().map_err(invalid_spec)).await;
    checked.map_err(|_| Status::internal("validation did not finish; see the coordinator's log"))?
}

fn wire_problems(problems: &[tidewire_document::DocumentProblem]) -> Vec<pb::Problem> {
    problems.iter().cloned().map(wire_problem).collect()
}

fn wire_problem(problem: tidewire_document::DocumentProblem) -> pb::Problem {
    let tidewire_document::DocumentProblem { line, column, path, problem: message, remedy } =
        problem;
    pb::Problem { path, message, remedy, line, column }
}

/// Adds default ports, unless the list repeats the stored one. Release 0.1.0 stored addresses
/// without ports, and a redacted secret is restored only if its addresses are unchanged.
fn add_ports(addresses: &mut [String], port: u16, stored: Option<&[String]>) {
    if stored == Some(&*addresses) {
        return;
    }
    for address in addresses {
        *address = with_default_port(address, port);
    }
}
