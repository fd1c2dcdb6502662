//! Admin API handlers for alert channels, alert states and alert history.

use std::sync::Arc;

use tidewire_coordinator_core::{
    AlertMessage, ClusterState, CommandKind, PushStatus, RegisteredResource,
};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::alert::v1 as wire;
use tidewire_proto::convert::{ConvertError, parsed};
use tidewire_shared::{Channel, ChannelName, Remedy, TaskName};
use tonic::Status;

use crate::alert::{Notification, delivery_status, subject};
use crate::api::context::{propose, request_id, with_term};
use crate::api::validate;
use crate::api::view::{apply_outcome, task_alerts};
use crate::leader::LeaderHandle;
use crate::{clock, error};

pub(crate) async fn apply(
    leader: LeaderHandle,
    request: pb::ApplyChannelRequest,
) -> Result<pb::ApplyChannelResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let channel = validate::channel(request.channel).await?;
    let name = channel.name.clone();
    let object = format!("channel {}", channel.name);
    let kind = CommandKind::ApplyChannel { channel: Arc::new(channel) };
    let outcome = propose(&leader, request_id, kind, &object).await?;
    let state = leader.handle().state();
    let registered = state.alerts().channel(&name).ok_or_else(|| channel_not_found(&name))?;
    Ok(pb::ApplyChannelResponse {
        channel: Some(view(&state, registered)),
        outcome: apply_outcome(&outcome, registered.revision()).to_owned(),
    })
}

pub(crate) async fn delete(
    leader: LeaderHandle,
    request: pb::ChannelRequest,
) -> Result<pb::DeleteChannelResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let name: ChannelName = parsed("name", &request.name)?;
    let object = format!("channel {name}");
    propose(&leader, request_id, CommandKind::DeleteChannel { name }, &object).await?;
    Ok(pb::DeleteChannelResponse {})
}

pub(crate) async fn get(
    leader: LeaderHandle,
    request: pb::GetChannelRequest,
) -> Result<pb::ChannelResponse, Status> {
    let name: ChannelName = parsed("name", &request.name)?;
    let state = leader.handle().state();
    let registered = state.alerts().channel(&name).ok_or_else(|| channel_not_found(&name))?;
    Ok(pb::ChannelResponse { channel: Some(view(&state, registered)) })
}

pub(crate) async fn list(
    leader: LeaderHandle,
    _: pb::ListAlertsRequest,
) -> Result<pb::ListAlertsResponse, Status> {
    let state = leader.handle().state();
    let channels = state.alerts().channels().map(|channel| view(&state, channel)).collect();
    let mut alerts: Vec<wire::Alert> = with_term(&leader, |term| {
        state.tasks().flat_map(|task| task_alerts(&state, task, term)).collect()
    })?;
    alerts.sort_by_cached_key(|alert| {
        (alert.task.clone(), alert.rule.as_ref().map(|rule| rule.name.clone()))
    });
    Ok(pb::ListAlertsResponse { channels, alerts })
}

pub(crate) async fn history(
    leader: LeaderHandle,
    request: pb::AlertHistoryRequest,
) -> Result<pb::AlertHistoryResponse, Status> {
    let task: Option<TaskName> = match request.task.as_str() {
        "" => None,
        name => Some(parsed("task", name)?),
    };
    let state = leader.handle().state();
    let mut messages: Vec<wire::Message> = (state.alerts().history())
        .chain(state.alerts().outbox())
        .filter(|message| task.as_ref().is_none_or(|task| message.task == *task))
        .map(|message| view_message(message))
        .collect();
    messages.sort_by_key(|message| message.id);
    Ok(pb::AlertHistoryResponse { messages })
}

/// Sends a test notification immediately, bypassing the outbox and the Raft log.
pub(crate) async fn test(
    leader: LeaderHandle,
    request: pb::TestChannelRequest,
) -> Result<pb::TestChannelResponse, Status> {
    use pb::test_channel_request::Subject;
    let subject = request.subject.ok_or_else(|| ConvertError::new("subject", "is missing"))?;
    let state = leader.handle().state();
    let channel: Arc<Channel> = match subject {
        Subject::Channel(channel) => {
            let mut channel = validate::channel(Some(channel)).await?;
            validate::unredacted(&format!("channel {}", channel.name), &channel.secrets_mut())?;
            Arc::new(channel)
        }
        Subject::Name(name) => {
            let name: ChannelName = parsed("name", &name)?;
            let registered =
                state.alerts().channel(&name).ok_or_else(|| channel_not_found(&name))?;
            Arc::clone(registered.document())
        }
    };

    let notification = Notification::for_channel_test(
        &channel.name,
        &leader.handle().identity().cluster,
        clock::wall_now(),
    );
    state
        .check_secrets_exist(channel.stored_secrets())
        .map_err(|rejection| error::rejected(&rejection))?;
    let result = leader.test_channel(&channel, &notification).await;

    let at_ms = clock::wall_now().as_millis();
    let attempts = 1;
    let push = match result {
        Ok(()) => PushStatus::Delivered { at_ms, attempts },
        Err(error) => PushStatus::Failed { at_ms, attempts, why: error.why },
    };
    tracing::info!(channel = %channel.name, ?push, by = leader.caller(), "channel tested");
    Ok(pb::TestChannelResponse { push: Some(view_delivery(&channel.name, &push)) })
}

fn channel_not_found(name: &ChannelName) -> Status {
    error::not_found(
        &format!("channel {name}"),
        Remedy::run("register it", "tidewire alert apply -f FILE")
            .or(Remedy::run("check the name", "tidewire alert list")),
    )
}

fn view(state: &ClusterState, registered: &RegisteredResource<Channel>) -> wire::RegisteredChannel {
    let channel = registered.document().as_ref();
    let tasks = state.tasks_using_channel(&channel.name);
    wire::RegisteredChannel {
        leads_to: channel.destination(),
        channel: Some(channel.clone().redacted().into()),
        revision: registered.revision(),
        created_at_ms: registered.created_at_ms(),
        updated_at_ms: registered.updated_at_ms(),
        tasks: tasks.iter().map(TaskName::to_string).collect(),
    }
}

fn view_message(message: &AlertMessage) -> wire::Message {
    let status = message.seen.as_ref();
    wire::Message {
        id: message.id,
        kind: message.kind.as_str().to_owned(),
        at_ms: message.at_ms,
        since_ms: message.since_ms,
        task: message.task.to_string(),
        task_id: message.task_id.to_string(),
        alert: message.alert.to_string(),
        condition: message.condition.clone(),
        phase: status.map_or_else(String::new, |status| status.phase.to_string()),
        delay_ms: status.and_then(|status| status.delay_ms),
        error: status.and_then(|status| status.fault.clone()).map(Into::into),
        held_back: message.held_back,
        pushes: message.pushes.iter().map(|(name, push)| view_delivery(name, push)).collect(),
        text: subject(message),
    }
}

fn view_delivery(channel: &ChannelName, push: &PushStatus) -> wire::Push {
    let (at_ms, attempts, why) = match push {
        PushStatus::Waiting => (0, 0, ""),
        PushStatus::Delivered { at_ms, attempts } => (*at_ms, *attempts, ""),
        PushStatus::Failed { at_ms, attempts, why } => (*at_ms, *attempts, why.as_str()),
    };
    wire::Push {
        channel: channel.to_string(),
        result: delivery_status(push).to_string(),
        at_ms,
        attempts,
        why: why.to_owned(),
    }
}
