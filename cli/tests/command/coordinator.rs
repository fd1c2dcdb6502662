//! A mock coordinator that serves canned responses over real gRPC.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use prost::Message;
use tidewire_proto::admin::v1::{self as pb, ErrorDetail};
use tidewire_proto::convert::status;
use tidewire_proto::task::v1 as wire;
use tidewire_shared::TaskSpec;
use tidewire_shared::status::wait::inactivity;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http, tokio_stream};
use tonic::server::{Grpc, ServerStreamingService, UnaryService};
use tonic::transport::server::{Server, TcpIncoming};
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;

type RpcResult<T> = Result<T, Status>;
type Reply = BoxFuture<http::Response<Body>, Infallible>;

/// Serves fixed tasks, including `orders`, whose precheck fails, `broken`, which is Failed,
/// `slow`, which is Synchronizing from the third poll on, and `loading`, which takes a snapshot.
#[derive(Clone, Default)]
pub(crate) struct Coordinator {
    calls: Arc<Mutex<Vec<String>>>,
    authorizations: Arc<Mutex<Vec<String>>>,
    nodes_are_gone: bool,
}

/// Runs a default mock.
pub(crate) fn serve() -> SocketAddr {
    Coordinator::default().serve()
}

impl Coordinator {
    pub(crate) fn without_nodes() -> Self {
        Self { nodes_are_gone: true, ..Self::default() }
    }

    /// Runs the mock until the test process exits, and returns its address.
    pub(crate) fn serve(self) -> SocketAddr {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        let listener =
            runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
        let address = listener.local_addr().expect("an address");
        std::thread::spawn(move || {
            runtime
                .block_on(Server::builder().serve_with_incoming(self, TcpIncoming::from(listener)))
        });
        address
    }

    /// Returns the names of the RPCs received so far.
    pub(crate) fn calls(&self) -> Vec<String> {
        self.calls.lock().expect("not poisoned").clone()
    }

    /// Returns the `authorization` headers received since the last call.
    pub(crate) fn take_authorizations(&self) -> Vec<String> {
        std::mem::take(&mut self.authorizations.lock().expect("not poisoned"))
    }

    /// Returns how often a task's status was requested.
    pub(crate) fn polls(&self) -> usize {
        self.count("GetTask") + self.count("WaitTask")
    }

    fn count(&self, rpc: &str) -> usize {
        self.calls().iter().filter(|call| *call == rpc).count()
    }

    fn reply<M, R>(&self, request: http::Request<Body>, rpc: fn(&Self, M) -> RpcResult<R>) -> Reply
    where
        M: Message + Default + 'static,
        R: Message + 'static,
    {
        let handler = Handler(self.clone(), rpc);
        Box::pin(async { Ok(Grpc::new(ProstCodec::default()).unary(handler, request).await) })
    }
}

struct Handler<M, R>(Coordinator, fn(&Coordinator, M) -> RpcResult<R>);

impl<M, R> UnaryService<M> for Handler<M, R> {
    type Response = R;
    type Future = Ready<RpcResult<Response<R>>>;

    fn call(&mut self, request: Request<M>) -> Self::Future {
        ready(self.1(&self.0, request.into_inner()).map(Response::new))
    }
}

/// Sends one update for each call. The client calls again if that update is not the last.
struct WaitHandler(Coordinator);

impl ServerStreamingService<pb::WaitTaskRequest> for WaitHandler {
    type Response = pb::WaitTaskResponse;
    type ResponseStream = tokio_stream::Once<RpcResult<pb::WaitTaskResponse>>;
    type Future = Ready<RpcResult<Response<Self::ResponseStream>>>;

    fn call(&mut self, request: Request<pb::WaitTaskRequest>) -> Self::Future {
        ready(Ok(Response::new(tokio_stream::once(self.0.wait_task(request.into_inner())))))
    }
}

/// Other RPCs are answered with `Unimplemented`.
impl Service<http::Request<Body>> for Coordinator {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Reply;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Reply {
        let rpc = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        self.calls.lock().expect("not poisoned").push(rpc.clone());
        if let Some(header) = request.headers().get("authorization") {
            let header = header.to_str().expect("text").to_owned();
            self.authorizations.lock().expect("not poisoned").push(header);
        }
        match rpc.as_str() {
            "ApplyTask" => self.reply(request, Self::apply_task),
            "AuditLog" => self.reply(request, Self::audit_log),
            "ClusterStatus" => self.reply(request, Self::cluster_status),
            "DeleteTask" => self.reply(request, Self::delete_task),
            "DrainNode" => self.reply(request, Self::drain_node),
            "GetTask" => self.reply(request, Self::get_task),
            "ListAlerts" => self.reply(request, Self::list_alerts),
            "ListNodes" => self.reply(request, Self::list_nodes),
            "ListSecrets" => self.reply(request, Self::list_secrets),
            "ListTasks" => self.reply(request, Self::list_tasks),
            "PauseTask" => self.reply(request, Self::pause_task),
            "PrecheckTask" => self.reply(request, Self::precheck_task),
            "ResumeNode" => self.reply(request, Self::resume_node),
            "ResumeTask" => self.reply(request, Self::resume_task),
            "RewindTask" => self.reply(request, Self::rewind_task),
            "SetSecret" => self.reply(request, Self::set_secret),
            "SnapshotTask" => self.reply(request, Self::snapshot_task),
            "StartTask" => self.reply(request, Self::start_task),
            "TerminateTask" => self.reply(request, Self::terminate_task),
            "TestChannel" => self.reply(request, Self::test_channel),
            "WaitTask" => {
                let handler = WaitHandler(self.clone());
                let mut grpc = Grpc::new(ProstCodec::default());
                Box::pin(async move { Ok(grpc.server_streaming(handler, request).await) })
            }
            "ApplyChannel" => self.reply(request, |_, ()| {
                Ok(pb::ApplyChannelResponse { channel: None, outcome: "created".into() })
            }),
            "ApplyConnection" => self.reply(request, |_, ()| {
                Ok(pb::ApplyConnectionResponse { connection: None, outcome: "created".into() })
            }),
            "ListConnections" | "DeleteChannel" | "DeleteConnection" => {
                self.reply(request, |_, ()| Ok(()))
            }
            _ => Box::pin(async { Ok(Status::unimplemented("").into_http()) }),
        }
    }
}

fn refusal<T>(
    code: Code,
    error_code: &str,
    object: &str,
    message: &str,
    remedy: &str,
) -> RpcResult<T> {
    let detail = ErrorDetail {
        code: error_code.into(),
        message: message.into(),
        remedy: remedy.into(),
        object: object.into(),
        ..ErrorDetail::default()
    };
    Err(status(code, &detail))
}

fn task(name: &str, phase: &str) -> pb::Task {
    pb::Task {
        name: name.into(),
        id: "k3v9".into(),
        kind: "postgres_to_kafka".into(),
        phase: phase.into(),
        desired: "running".into(),
        ..pb::Task::default()
    }
}

/// Returns a task that has yet to see its snapshot request at the first poll, takes the snapshot at
/// the next two, and is done from the fourth. Its other table is locked until the fifth.
fn loading(poll: usize) -> pb::Task {
    let progress =
        wire::SnapshotProgress { rows: 40, estimated_rows: Some(100), remaining_ms: None };
    let snapshot = matches!(poll, 2 | 3).then_some(progress);
    let state = if snapshot.is_some() {
        wire::TableState::Snapshotting
    } else {
        wire::TableState::Streaming
    };
    let fault = wire::Fault {
        kind: "SourceBusy".into(),
        object: "table public.b".into(),
        message: "is locked by process 7".into(),
        remedy: "end it".into(),
        ..Default::default()
    };
    let table = |oid, name: &str, state: wire::TableState| wire::TableReport {
        oid,
        name: name.into(),
        published: true,
        state: state.into(),
        ..wire::TableReport::default()
    };
    let other = if poll < 5 {
        wire::TableReport { fault: Some(fault), ..table(2, "public.b", wire::TableState::Waiting) }
    } else {
        table(2, "public.b", wire::TableState::Streaming)
    };
    let tables = vec![wire::TableReport { snapshot, ..table(1, "public.a", state) }, other];
    let snapshot_request = if poll > 1 { 9 } else { 0 };
    let report =
        Some(wire::ShardReport { tables, snapshot_request, ..wire::ShardReport::default() });
    let shards = vec![pb::Shard { report, ..pb::Shard::default() }];
    pb::Task { shards, snapshot_request: 9, ..task("loading", "Synchronizing") }
}

fn failed_precheck() -> wire::PrecheckReport {
    wire::PrecheckReport {
        at_ms: 1,
        items: vec![wire::CheckItem {
            name: "wal_level".into(),
            result: wire::CheckResult::Fail.into(),
            found: "replica".into(),
            message: "the server writes no logical log".into(),
            remedy: "ALTER SYSTEM SET wal_level = logical, then restart".into(),
            ..wire::CheckItem::default()
        }],
        clusters: None,
    }
}

impl Coordinator {
    /// Returns the secret's length as its revision.
    fn set_secret(&self, request: pb::SetSecretRequest) -> RpcResult<pb::SetSecretResponse> {
        let pb::SetSecretRequest { name, value, .. } = request;
        let revision = value.len().try_into().expect("a length");
        let secret = Some(pb::StoredSecret { name, revision, ..pb::StoredSecret::default() });
        Ok(pb::SetSecretResponse { secret, outcome: "created".into() })
    }

    fn list_secrets(&self, _: pb::ListSecretsRequest) -> RpcResult<pb::ListSecretsResponse> {
        let secret = pb::StoredSecret { name: "stored".into(), ..pb::StoredSecret::default() };
        Ok(pb::ListSecretsResponse { secrets: vec![secret] })
    }

    fn list_alerts(&self, _: pb::ListAlertsRequest) -> RpcResult<pb::ListAlertsResponse> {
        let rule = wire::AlertRule {
            name: "late".into(),
            delay_above_ms: Some(30_000),
            to: vec!["ops".into()],
            ..wire::AlertRule::default()
        };
        let alert = tidewire_proto::alert::v1::Alert {
            task: "orders".into(),
            rule: Some(rule),
            condition: "delay above 30s".into(),
            state: "firing".into(),
            since_ms: 1_000,
            held_back: 2,
        };
        let alerts = vec![alert];
        Ok(pb::ListAlertsResponse { channels: Vec::new(), alerts })
    }

    fn test_channel(&self, request: pb::TestChannelRequest) -> RpcResult<pb::TestChannelResponse> {
        use pb::test_channel_request::Subject;
        let channel = match request.subject {
            Some(Subject::Name(name)) => name,
            _ => "of-a-document".into(),
        };
        let why = if channel == "dead" { "https://host answered 500" } else { "" };
        let result = if why.is_empty() { "delivered" } else { "failed" };
        let push = tidewire_proto::alert::v1::Push {
            channel,
            result: result.into(),
            at_ms: 1_000,
            attempts: 1,
            why: why.into(),
        };
        Ok(pb::TestChannelResponse { push: Some(push) })
    }

    /// Returns a rejected pause and a removal for any object.
    fn audit_log(&self, request: pb::AuditLogRequest) -> RpcResult<pb::AuditLogResponse> {
        let object = request.object;
        let entry = |at_ms, by: &str, action: &str, refused: Option<&str>| pb::AuditEntry {
            at_ms,
            by: by.into(),
            object: object.clone(),
            action: action.into(),
            refused: refused.map(Into::into),
        };
        let refused = entry(1_000, "ann@laptop", "pause", Some("it does not run"));
        let done = entry(2_000, "", "remove", None);
        Ok(pb::AuditLogResponse { entries: vec![refused, done] })
    }

    fn apply_task(&self, request: pb::ApplyTaskRequest) -> RpcResult<pb::ApplyTaskResponse> {
        let spec = request.spec.unwrap_or_default();
        let spec: TaskSpec = spec.try_into().expect("a task");
        if spec.name().as_str() == "locked" {
            return Err(Status::failed_precondition("format cannot change"));
        }
        let task = Some(task(spec.name().as_str(), "NotStarted"));
        Ok(pb::ApplyTaskResponse { task, created: true, revision: 1 })
    }

    fn precheck_task(&self, _: pb::PrecheckTaskRequest) -> RpcResult<pb::PrecheckTaskResponse> {
        Ok(pb::PrecheckTaskResponse { report: Some(failed_precheck()) })
    }

    fn start_task(&self, request: pb::TaskRequest) -> RpcResult<pb::TaskResponse> {
        let task = task(&request.name, "Prechecking");
        Ok(pb::TaskResponse { task: Some(task) })
    }

    fn snapshot_task(&self, request: pb::SnapshotTaskRequest) -> RpcResult<pb::TaskResponse> {
        Ok(pb::TaskResponse { task: Some(task(&request.name, "Modifying")) })
    }

    fn pause_task(&self, _: pb::TaskRequest) -> RpcResult<pb::TaskResponse> {
        refusal(
            Code::FailedPrecondition,
            "refused",
            "task orders",
            "is NotStarted and cannot be paused; legal are start, terminate, delete",
            "start it first",
        )
    }

    fn resume_task(&self, _: pb::TaskRequest) -> RpcResult<pb::TaskResponse> {
        Err(Status::permission_denied("viewers may not resume"))
    }

    fn terminate_task(&self, _: pb::TaskRequest) -> RpcResult<pb::TaskResponse> {
        refusal(Code::Unknown, "unknown_outcome", "task orders", "no quorum answered", "look again")
    }

    /// The first request takes effect, but its response is lost.
    fn rewind_task(&self, _: pb::RewindTaskRequest) -> RpcResult<pb::RewindTaskResponse> {
        if self.count("RewindTask") == 1 {
            return refusal(Code::Unknown, "unknown_outcome", "task orders", "no answer came", "");
        }
        let moved = vec!["orders/0: 20 → 20, as before".into()];
        Ok(pb::RewindTaskResponse { task: None, moved })
    }

    fn delete_task(&self, _: pb::TaskRequest) -> RpcResult<pb::DeleteTaskResponse> {
        let left =
            vec!["slot tidewire_k3v9: SELECT pg_drop_replication_slot('tidewire_k3v9')".into()];
        Ok(pb::DeleteTaskResponse { left })
    }

    fn get_task(&self, request: pb::GetTaskRequest) -> RpcResult<pb::TaskResponse> {
        let name = request.name;
        let found = match name.as_str() {
            "orders" => {
                pb::Task { precheck: Some(failed_precheck()), ..task("orders", "PrecheckFailed") }
            }
            "broken" => pb::Task {
                error: Some(wire::Fault {
                    kind: "SourceState".into(),
                    object: "slot tidewire_k3v9".into(),
                    message: "was dropped".into(),
                    remedy: "delete the task and create it again".into(),
                    ..Default::default()
                }),
                ..task("broken", "Failed")
            },
            "resting" => pb::Task { desired: "paused".into(), ..task("resting", "Paused") },
            "loading" => loading(self.polls()),
            "slow" => match self.polls() {
                1 | 2 => task("slow", "Initializing"),
                _ => task("slow", "Synchronizing"),
            },
            _ => {
                let object = format!("task {name}");
                return refusal(
                    Code::NotFound,
                    "not_found",
                    &object,
                    "there is none",
                    "see `tidewire task list`",
                );
            }
        };
        Ok(pb::TaskResponse { task: Some(found) })
    }

    fn wait_task(&self, request: pb::WaitTaskRequest) -> RpcResult<pb::WaitTaskResponse> {
        let task = self.get_task(pb::GetTaskRequest { name: request.name })?.task.expect("a task");
        if let Some(fault) = inactivity(&task.name, task.phase(), task.desired()) {
            let (code, remedy) = (Code::FailedPrecondition, fault.remedy.text());
            return refusal(code, "refused", &fault.object, &fault.message, remedy);
        }
        let done = match (task.name.as_str(), request.condition.as_str()) {
            ("loading", "snapshots-done") => self.polls() >= 4,
            ("loading", "caught-up") => self.polls() >= 5,
            (_, phase) => task.phase == phase,
        };
        Ok(pb::WaitTaskResponse { task: Some(task), done, ..Default::default() })
    }

    fn list_tasks(&self, _: pb::ListTasksRequest) -> RpcResult<pb::ListTasksResponse> {
        let tasks = vec![task("broken", "Failed"), task("orders", "PrecheckFailed")];
        Ok(pb::ListTasksResponse { tasks, ..Default::default() })
    }

    fn list_nodes(&self, _: pb::ListNodesRequest) -> RpcResult<pb::ListNodesResponse> {
        let state = if self.nodes_are_gone { "gone" } else { "ready" };
        Ok(pb::ListNodesResponse { nodes: vec![node("node-1", state)] })
    }

    fn drain_node(&self, request: pb::NodeRequest) -> RpcResult<pb::NodeResponse> {
        let node = node(&request.name, "draining");
        Ok(pb::NodeResponse { node: Some(node) })
    }

    fn resume_node(&self, request: pb::NodeRequest) -> RpcResult<pb::NodeResponse> {
        let node = node(&request.name, "ready");
        Ok(pb::NodeResponse { node: Some(node) })
    }

    fn cluster_status(&self, _: pb::ClusterStatusRequest) -> RpcResult<pb::ClusterStatusResponse> {
        Ok(pb::ClusterStatusResponse {
            cluster_id: "t1".into(),
            leader: "c1".into(),
            term: 2,
            committed_index: 9,
            members: vec![pb::Member {
                id: "c1".into(),
                address: "127.0.0.1:7400".into(),
                role: "leader".into(),
                healthy: true,
                ..pb::Member::default()
            }],
            nodes: vec![node("node-1", "ready")],
            tasks: [("Failed".to_owned(), 1)].into(),
            ..pb::ClusterStatusResponse::default()
        })
    }
}

fn node(name: &str, state: &str) -> pb::Node {
    let (name, state) = (name.into(), state.into());
    pb::Node { name, state, capacity: 100, last_heartbeat_ms: Some(0), ..pb::Node::default() }
}
