//! `AdminService`, the gRPC API for the CLI and other clients. The leader handles every call.

use tidewire_coordinator_core::TaskAction::{Pause, Resume, Start, Terminate};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::admin_service_client::AdminServiceClient;
use tidewire_proto::admin::v1::admin_service_server::AdminService;
use tidewire_proto::compare::v1::{CompareTaskRequest, CompareTaskResponse};
use tidewire_proto::consumer::v1::{GetConsumerDefinitionsRequest, GetConsumerDefinitionsResponse};
use tidewire_proto::copy::v1::{
    ListCopyGroupsRequest, ListCopyGroupsResponse, ListCopyTopicsRequest, ListCopyTopicsResponse,
};
use tidewire_proto::cutover::v1::{
    CutOverTaskRequest, CutOverTaskResponse, TranslateOffsetsRequest, TranslateOffsetsResponse,
};
use tidewire_proto::position::v1::{Backlog, SourceEnd};
use tidewire_proto::tail::v1::{TailTaskRequest, TailTaskResponse};
use tidewire_proto::verify::v1::{VerifyTaskRequest, VerifyTaskResponse};
use tidewire_shared::TopicHold;

use super::access::audit;
use super::cluster::status;
use super::relay::leader_service;
use super::resource::{alert, connection, document, secret};
use super::task::{
    consumer, control, copy_topics, cutover, files, inspect, lifecycle, recover, release, rewind,
    snapshot, tail, topics, translate, verify, wait,
};
use crate::startup::ApiContext;

/// The `AdminService` implementation.
#[derive(Debug)]
pub(crate) struct AdminApi(pub(crate) ApiContext);

leader_service! {
    AdminService for AdminApi via AdminServiceClient;
    unary {
        Keyed apply_documents(pb::ApplyDocumentsRequest) -> pb::ApplyDocumentsResponse =
            document::apply;
        Read check_documents(pb::CheckDocumentsRequest) -> pb::CheckDocumentsResponse = document::check;
        Read get_task_document(pb::GetTaskRequest) -> pb::GetTaskDocumentResponse = document::of_task;
        Read import_configuration(pb::ImportConfigurationRequest) -> pb::ImportConfigurationResponse =
            document::import;
        Keyed apply_task(pb::ApplyTaskRequest) -> pb::ApplyTaskResponse = control::apply;
        Read precheck_task(pb::PrecheckTaskRequest) -> pb::PrecheckTaskResponse = inspect::precheck;
        Keyed start_task(pb::TaskRequest) -> pb::TaskResponse = control::request_action, Start;
        Keyed pause_task(pb::TaskRequest) -> pb::TaskResponse = control::request_action, Pause;
        Keyed resume_task(pb::TaskRequest) -> pb::TaskResponse = control::request_action, Resume;
        Keyed pause_topics(pb::TopicsRequest) -> pb::TaskResponse = topics::hold, Some(TopicHold::Paused);
        Keyed resume_topics(pb::TopicsRequest) -> pb::TaskResponse = topics::hold, None;
        Read list_copy_topics(ListCopyTopicsRequest) -> ListCopyTopicsResponse = copy_topics::list;
        Read list_copy_groups(ListCopyGroupsRequest) -> ListCopyGroupsResponse =
            cutover::survey::list;
        Write cut_over_task(CutOverTaskRequest) -> CutOverTaskResponse = cutover::step;
        Read translate_offsets(TranslateOffsetsRequest) -> TranslateOffsetsResponse = translate::run;
        Keyed terminate_task(pb::TaskRequest) -> pb::TaskResponse = control::request_action, Terminate;
        Keyed delete_task(pb::TaskRequest) -> pb::DeleteTaskResponse = control::delete;
        Read get_task(pb::GetTaskRequest) -> pb::TaskResponse = control::get;
        Read get_source_end(pb::GetTaskRequest) -> SourceEnd = inspect::source_end;
        Read task_history(pb::GetTaskRequest) -> pb::TaskHistoryResponse = lifecycle::history;
        Read task_indicators(pb::GetTaskRequest) -> pb::TaskIndicatorsResponse =
            lifecycle::indicators;
        Read tail_task(TailTaskRequest) -> TailTaskResponse = tail::read;
        Read get_consumer_definitions(GetConsumerDefinitionsRequest) -> GetConsumerDefinitionsResponse =
            consumer::definitions;
        Read compare_task(CompareTaskRequest) -> CompareTaskResponse = tail::compare;
        Keyed rewind_task(pb::RewindTaskRequest) -> pb::RewindTaskResponse = rewind::rewind;
        Keyed recover_task(pb::RecoverTaskRequest) -> pb::RecoverTaskResponse = recover::recover;
        Write release_slot(pb::GetTaskRequest) -> pb::TaskResponse = release::release_slot;
        Read count_backlog(pb::GetTaskRequest) -> Backlog = release::count_backlog;
        Keyed rename_task(pb::RenameTaskRequest) -> pb::TaskResponse = control::rename;
        Write declare_files(pb::DeclareFilesRequest) -> pb::DeclareFilesResponse = files::declare;
        Keyed snapshot_task(pb::SnapshotTaskRequest) -> pb::TaskResponse = snapshot::request;
        Keyed repair_task(pb::RepairTaskRequest) -> pb::RepairTaskResponse = snapshot::repair;
        Keyed move_task(pb::MoveTaskRequest) -> pb::TaskResponse = lifecycle::move_task;
        Keyed forget_leftovers(pb::TaskRequest) -> pb::ForgetLeftoversResponse =
            lifecycle::forget_leftovers;
        Keyed remove_node(pb::NodeRequest) -> pb::RemoveNodeResponse = status::remove_node;
        Read list_tasks(pb::ListTasksRequest) -> pb::ListTasksResponse = control::list;
        Keyed apply_connection(pb::ApplyConnectionRequest) -> pb::ApplyConnectionResponse =
            connection::apply;
        Keyed delete_connection(pb::ConnectionRequest) -> pb::DeleteConnectionResponse =
            connection::delete;
        Read get_connection(pb::GetConnectionRequest) -> pb::ConnectionResponse = connection::get;
        Read list_connections(pb::ListConnectionsRequest) -> pb::ListConnectionsResponse =
            connection::list;
        Read test_connection(pb::TestConnectionRequest) -> pb::TestConnectionResponse =
            connection::test;
        Read discover_connection(pb::DiscoverConnectionRequest) -> pb::DiscoverConnectionResponse =
            connection::discover;
        Read discover_columns(pb::DiscoverColumnsRequest) -> pb::DiscoverColumnsResponse =
            connection::discover_columns;
        Keyed set_secret(pb::SetSecretRequest) -> pb::SetSecretResponse = secret::set;
        Keyed delete_secret(pb::SecretRequest) -> pb::DeleteSecretResponse = secret::delete;
        Read list_secrets(pb::ListSecretsRequest) -> pb::ListSecretsResponse = secret::list;
        Keyed apply_channel(pb::ApplyChannelRequest) -> pb::ApplyChannelResponse = alert::apply;
        Keyed delete_channel(pb::ChannelRequest) -> pb::DeleteChannelResponse = alert::delete;
        Read get_channel(pb::GetChannelRequest) -> pb::ChannelResponse = alert::get;
        Read list_alerts(pb::ListAlertsRequest) -> pb::ListAlertsResponse = alert::list;
        Read alert_history(pb::AlertHistoryRequest) -> pb::AlertHistoryResponse = alert::history;
        Write test_channel(pb::TestChannelRequest) -> pb::TestChannelResponse = alert::test;
        Read list_nodes(pb::ListNodesRequest) -> pb::ListNodesResponse = status::nodes;
        Keyed drain_node(pb::NodeRequest) -> pb::NodeResponse = status::drain_node;
        Keyed resume_node(pb::NodeRequest) -> pb::NodeResponse = status::resume_node;
        Read cluster_status(pb::ClusterStatusRequest) -> pb::ClusterStatusResponse =
            status::status;
        Keyed finalize_upgrade(pb::FinalizeUpgradeRequest) -> pb::FinalizeUpgradeResponse =
            status::finalize_upgrade;
        Read audit_log(pb::AuditLogRequest) -> pb::AuditLogResponse = audit::log;
    }
    streaming {
        task_logs(pb::TaskLogsRequest) -> TaskLogsStream<pb::TaskLogLine> = lifecycle::logs;
        verify_task(VerifyTaskRequest) -> VerifyTaskStream<VerifyTaskResponse> = verify::run;
        wait_task(pb::WaitTaskRequest) -> WaitTaskStream<pb::WaitTaskResponse> = wait::run;
        catch_up_and_release_slot(pb::CatchUpAndReleaseSlotRequest)
            -> CatchUpAndReleaseSlotStream<pb::WaitTaskResponse> = release::catch_up_and_release;
    }
}
