//! Implements `tidewire positions show`. Positions are read from the target; coordinators are used
//! only to locate it.

use tidewire_client::{CALL_TIMEOUT, CommandError, ExitStatus};
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::positions::show;
use tidewire_proto::convert::required;
use tidewire_shared::documents::connection::Endpoint;
use tidewire_shared::documents::spec::KafkaSecurity;
use tidewire_shared::{Connection, Fault, FaultKind, TaskSpec};

use super::connection;
use super::wait::get;
use crate::args::{CommonArgs, ShowArgs};
use crate::output::positions::{PositionRecordView, position_table};
use crate::output::print;
use crate::{connect, input};

pub(super) async fn run(args: ShowArgs, common: &CommonArgs) -> Result<(), CommandError> {
    let (brokers, security, name) = target(&args, common).await?;
    let settings = KafkaSettings::for_inspection(&brokers, &security)?;
    let fetched = show(&settings, name.as_deref(), common.timeout().unwrap_or(CALL_TIMEOUT))
        .map_err(map_missing_topic)?;
    if let Some(name) = &name
        && fetched.is_empty()
    {
        let object = format!("positions of task {name}");
        let reason = format!("not found on {}", brokers.join(","));
        return Err(CommandError::not_found(object, reason)
            .remedy("check the brokers; a task has no positions until its first start"));
    }
    let views: Vec<_> = fetched.into_iter().map(PositionRecordView::from).collect();
    print(common.output, &views, |wide| position_table(&views, wide))
}

/// Maps a missing positions topic to `not_found`: the topic does not exist until a task has
/// started.
fn map_missing_topic(fault: Fault) -> CommandError {
    match fault.kind {
        FaultKind::TargetState => CommandError::not_found(fault.object, fault.message)
            .remedy("check the brokers; a task has no positions until its first start"),
        _ => fault.into(),
    }
}

/// Returns the target brokers, their security settings and the name of the task to show.
async fn target(
    args: &ShowArgs,
    common: &CommonArgs,
) -> Result<(Vec<String>, KafkaSecurity, Option<String>), CommandError> {
    let client = || connect::client(common);
    let name = args.name.as_ref().map(ToString::to_string);
    let spec: TaskSpec = match (&args.file, &args.name) {
        (Some(file), _) => input::task(file, common.output)?,
        (None, Some(task)) if args.brokers.is_empty() => {
            required("spec", get(&client()?, task).await?.spec).map_err(|error| {
                CommandError::new(ExitStatus::Failed, "unreadable", format!("task {task}"), error)
                    .remedy("use the same tidewire release as the coordinators")
            })?
        }
        _ => return Ok((args.brokers.clone(), KafkaSecurity::default(), name)),
    };
    let mut target = spec.target().clone();
    if let Some(connection) = &target.connection {
        let registered = connection::get(&client()?, connection).await?;
        let connection: Connection = required("connection", registered.connection)?;
        if let Endpoint::Kafka(to) = connection.endpoint {
            to.fill(&mut target);
        }
    }
    Ok((target.brokers, target.security, name.or_else(|| Some(spec.name().to_string()))))
}
