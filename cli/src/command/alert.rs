//! Implements `tidewire alert`.

use serde_json::json;
use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::test_channel_request::Subject;
use tidewire_shared::{Channel, ChannelName, TaskName};

use super::for_each;
use crate::args::alert::{AlertCommand, ChannelTestArgs};
use crate::input;
use crate::output::alert::{
    AlertsView, ChannelView, MessageView, PushView, alerts_table, channel_table, history_table,
};
use crate::output::{OutputFormat, print, print_yaml, progress};

pub(super) async fn run(
    client: &AdminClient,
    command: AlertCommand,
    format: OutputFormat,
) -> Result<(), CommandError> {
    match command {
        AlertCommand::Apply { file } => {
            let channel = input::channel(&file, format)?;
            let object = object_name(&channel.name);
            let response = apply(client, channel).await?;
            progress(format, &format!("{object} {}", response.outcome));
            show(response.channel.unwrap_or_default().try_into()?, format)
        }
        AlertCommand::List => list(client, format).await,
        AlertCommand::Get { names } => {
            for_each(&names, format, async |name| get(client, name, format).await).await
        }
        AlertCommand::Delete { names } => {
            for_each(&names, format, async |name| delete(client, name, format).await).await
        }
        AlertCommand::History { task, last } => history(client, task.as_ref(), last, format).await,
        AlertCommand::Test(subject) => test(client, subject, format).await,
    }
}

pub(super) async fn apply(
    client: &AdminClient,
    channel: Channel,
) -> Result<pb::ApplyChannelResponse, CommandError> {
    let object = object_name(&channel.name);
    let request =
        pb::ApplyChannelRequest { request_id: request_id(), channel: Some(channel.into()) };
    client.call(&object, request, Admin::apply_channel).await
}

async fn get(
    client: &AdminClient,
    name: &ChannelName,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let request = pb::GetChannelRequest { name: name.to_string() };
    let response = client.call(&object_name(name), request, Admin::get_channel).await?;
    show(response.channel.unwrap_or_default().try_into()?, format)
}

/// Prints a channel. The YAML form is a document that can be edited and reapplied.
fn show(view: ChannelView, format: OutputFormat) -> Result<(), CommandError> {
    match format {
        OutputFormat::Yaml => print_yaml(&view.document),
        _ => print(format, &view, |wide| channel_table(std::slice::from_ref(&view), wide)),
    }
}

async fn list(client: &AdminClient, format: OutputFormat) -> Result<(), CommandError> {
    let response = client.call("alerts", pb::ListAlertsRequest {}, Admin::list_alerts).await?;
    let view = AlertsView::try_from(response)?;
    print(format, &view, |wide| alerts_table(&view, wide))
}

pub(super) async fn delete(
    client: &AdminClient,
    name: &ChannelName,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let request = pb::ChannelRequest { request_id: request_id(), name: name.to_string() };
    client.call(&object_name(name), request, Admin::delete_channel).await?;
    print(format, &json!({"name": name}), |_| format!("channel {name} deleted"))
}

async fn history(
    client: &AdminClient,
    task: Option<&TaskName>,
    last: usize,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let task = task.map_or_else(String::new, TaskName::to_string);
    let response =
        client.call("alerts", pb::AlertHistoryRequest { task }, Admin::alert_history).await?;
    let skipped = response.messages.len().saturating_sub(last);
    let views: Vec<MessageView> =
        response.messages.into_iter().skip(skipped).map(MessageView::from).collect();
    print(format, &views, |wide| history_table(&views, wide))
}

async fn test(
    client: &AdminClient,
    args: ChannelTestArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let (object, subject) = match (args.name, &args.file) {
        (Some(name), _) => (object_name(&name), Subject::Name(name.to_string())),
        (None, Some(file)) => {
            let channel = input::channel(file, format)?;
            (object_name(&channel.name), Subject::Channel(channel.into()))
        }
        (None, None) => unreachable!("clap requires a name or a file"),
    };
    let request = pb::TestChannelRequest { subject: Some(subject) };
    let response = client.call(&object, request, Admin::test_channel).await?;
    let view = PushView::from(response.push.unwrap_or_default());
    print(format, &view, |_| view.line())?;
    if view.is_delivered() {
        return Ok(());
    }
    let reason = view.why.unwrap_or_default();
    Err(CommandError::new(ExitStatus::Failed, "not_delivered", object, reason)
        .remedy("fix the channel or its receiver, then test again"))
}

fn object_name(name: &ChannelName) -> String {
    format!("channel {name}")
}
