//! A fake node that registers, sends heartbeats, and reports every assigned shard as running.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidewire_proto::connection::v1 as connection_pb;
use tidewire_proto::convert::LEADER_METADATA;
use tidewire_proto::node::v1::from_node::Message;
use tidewire_proto::node::v1::node_service_client::NodeServiceClient;
use tidewire_proto::node::v1::to_node::Message as LeaderMessage;
use tidewire_proto::node::v1::work_done::Outcome;
use tidewire_proto::node::v1::work_order::Work;
use tidewire_proto::node::v1::{
    Assign, CleanUpDone, FromNode, Heartbeat, Leaving, LogLine, LogLines, Register, Released,
    Revoke, RewindDone, ToNode, WorkDone, WorkOrder,
};
use tidewire_proto::task::v1 as task_pb;
use tidewire_shared::{Fault, FaultKind, version};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

use crate::group::{Group, eventually, password_of};

/// The table state that a fake node shares between all its shards.
#[derive(Default)]
pub(crate) struct Tables {
    /// The tables to report.
    pub(crate) reports: Vec<task_pb::TableReport>,
    /// The snapshot requests in the latest assignment.
    pub(crate) requests: Vec<task_pb::SnapshotRequest>,
}

/// What a fake node shares between its background tasks and the test.
#[derive(Default)]
pub(crate) struct NodeState {
    /// The epoch of each running shard, keyed by task ID and shard index.
    pub(crate) shards: Mutex<BTreeMap<(String, u32), u64>>,
    /// Sequence number of the latest heartbeat that was granted a lease.
    pub(crate) leased: Mutex<u64>,
    pub(crate) dismissed: Mutex<bool>,
    /// If set, every shard is reported as failed with this error.
    pub(crate) fault: Mutex<Option<task_pb::Fault>>,
    pub(crate) tables: Mutex<Tables>,
    /// The passwords in the assigned specs, in order and without consecutive duplicates.
    passwords: Mutex<Vec<String>>,
}

/// A connected fake node.
pub(crate) struct NodeClient {
    pub(crate) name: String,
    pub(crate) instance: u64,
    state: Arc<NodeState>,
    to_leader: mpsc::Sender<FromNode>,
    tasks: Vec<JoinHandle<()>>,
}

impl Deref for NodeClient {
    type Target = NodeState;

    fn deref(&self) -> &NodeState {
        &self.state
    }
}

pub(crate) fn node_service(address: &str) -> NodeServiceClient<Channel> {
    let endpoint = Channel::from_shared(format!("http://{address}")).expect("address");
    NodeServiceClient::new(endpoint.connect_lazy())
}

/// Opens a session at one coordinator, as a node of the previous release.
pub(crate) async fn open(address: &str, name: &str, instance: u64) -> Result<Session, Status> {
    open_as(address, name, instance, version::OLDEST).await
}

pub(crate) async fn open_as(
    address: &str,
    name: &str,
    instance: u64,
    supported: u32,
) -> Result<Session, Status> {
    let (to_leader, messages) = mpsc::channel(16);
    let register = Register {
        name: name.to_owned(),
        instance,
        capacity: 100,
        version: "0.1.0".to_owned(),
        host: "127.0.0.1".to_owned(),
        pid: 1,
        ..Register::default()
    };
    let first = FromNode { message: Some(Message::Register(register)) };
    to_leader.send(first).await.expect("channel is open");
    let mut request = Request::new(ReceiverStream::new(messages));
    request.metadata_mut().insert(version::METADATA_KEY, supported.into());
    let response = node_service(address).session(request).await?;
    Ok((to_leader, response.into_inner()))
}

impl Group {
    /// Connects a node of the previous release.
    pub(crate) async fn connect_node(&self, name: &str, instance: u64) -> NodeClient {
        NodeClient::connect_as(&self.endpoints(), name, instance, version::OLDEST).await
    }
}

impl NodeClient {
    /// Finds the leader among `endpoints` and opens session and work stream there, as a node that
    /// supports the given cluster version.
    pub(crate) async fn connect_as(
        endpoints: &[String],
        name: &str,
        instance: u64,
        supported: u32,
    ) -> Self {
        let find = || find_leader(endpoints, name, instance, supported);
        let (address, (to_leader, received)) = eventually("a session", find).await;
        let (done, messages) = mpsc::channel(16);
        let hello = WorkDone { id: 0, node: name.to_owned(), instance, outcome: None };
        done.send(hello).await.expect("channel is open");
        let orders = node_service(&address).work(ReceiverStream::new(messages)).await;
        let orders = orders.expect("a work stream").into_inner();
        let state = Arc::new(NodeState::default());
        let tasks = vec![
            tokio::spawn(work(orders, done, name.to_owned(), instance)),
            tokio::spawn(send_heartbeats(Arc::clone(&state), to_leader.clone())),
            tokio::spawn(listen(received, Arc::clone(&state), to_leader.clone())),
        ];
        Self { name: name.to_owned(), instance, state, to_leader, tasks }
    }

    /// Simulates a killed process by closing the connections without notice.
    pub(crate) fn kill(self) {
        for task in &self.tasks {
            task.abort();
        }
    }

    /// Returns the passwords in the assigned specs, in order and without consecutive duplicates.
    pub(crate) fn passwords(&self) -> Vec<String> {
        self.passwords.lock().expect("lock").clone()
    }

    /// Announces a graceful shutdown.
    pub(crate) async fn leave(&self) {
        let leaving = FromNode { message: Some(Message::Leaving(Leaving {})) };
        self.to_leader.send(leaving).await.expect("session");
    }

    /// Reports a shard as released, whether or not this node owns it.
    pub(crate) async fn release(
        &self,
        task: &str,
        epoch: u64,
        report: Option<task_pb::ShardReport>,
    ) {
        let released = Released { task_id: task.to_owned(), shard: 0, epoch, report };
        let released = FromNode { message: Some(Message::Released(released)) };
        self.to_leader.send(released).await.expect("session");
    }

    /// Returns the epoch in which this node runs the task's first shard.
    pub(crate) fn runs(&self, task: &str) -> Option<u64> {
        self.shards.lock().expect("lock").get(&(task.to_owned(), 0)).copied()
    }
}

type Session = (mpsc::Sender<FromNode>, Streaming<ToNode>);

async fn find_leader(
    endpoints: &[String],
    name: &str,
    instance: u64,
    supported: u32,
) -> Option<(String, Session)> {
    for endpoint in endpoints {
        match open_as(endpoint, name, instance, supported).await {
            Ok(session) => return Some((endpoint.clone(), session)),
            Err(status) => {
                let leader = status.metadata().get(LEADER_METADATA)?.to_str().ok()?;
                let leader = leader.strip_prefix("http://")?.to_owned();
                if let Ok(session) = open_as(&leader, name, instance, supported).await {
                    return Some((leader, session));
                }
            }
        }
    }
    None
}

async fn send_heartbeats(state: Arc<NodeState>, to_leader: mpsc::Sender<FromNode>) {
    for sequence in 1.. {
        let running = state.shards.lock().expect("lock").clone();
        let fault = state.fault.lock().expect("lock").clone();
        let (tables, snapshot_request) = {
            let tables = state.tables.lock().expect("lock");
            (tables.reports.clone(), tables.requests.last().map_or(0, |request| request.id))
        };
        let phase = match fault {
            None => task_pb::ShardPhase::Synchronizing,
            Some(_) => task_pb::ShardPhase::Failed,
        };
        let reports = running.into_iter().map(|((task_id, shard), epoch)| task_pb::ShardReport {
            task_id,
            shard,
            epoch,
            phase: phase.into(),
            fault: fault.clone(),
            durable_lsn: 100 + sequence,
            serial: sequence,
            caught_up: true,
            tables: tables.clone(),
            snapshot_request,
            counters: Some(task_pb::Counters::default()),
            ..task_pb::ShardReport::default()
        });
        let heartbeat = Heartbeat { sequence, shards: reports.collect(), ..Default::default() };
        let message = FromNode { message: Some(Message::Heartbeat(heartbeat)) };
        if to_leader.send(message).await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn listen(
    mut received: Streaming<ToNode>,
    state: Arc<NodeState>,
    to_leader: mpsc::Sender<FromNode>,
) {
    while let Ok(Some(message)) = received.message().await {
        match message.message {
            Some(LeaderMessage::Assign(assign)) => {
                let Assign { task_id, shard, epoch, spec, snapshot_requests, .. } = assign;
                state.tables.lock().expect("lock").requests = snapshot_requests;
                if let Some(password) = password_of(spec) {
                    let mut passwords = state.passwords.lock().expect("lock");
                    passwords.push(password);
                    passwords.dedup();
                }
                state.shards.lock().expect("lock").insert((task_id, shard), epoch);
            }
            Some(LeaderMessage::Revoke(Revoke { task_id, shard, epoch })) => {
                state.shards.lock().expect("lock").remove(&(task_id.clone(), shard));
                let released = Message::Released(Released { task_id, shard, epoch, report: None });
                drop(to_leader.send(FromNode { message: Some(released) }).await);
            }
            Some(LeaderMessage::Lease(lease)) => {
                *state.leased.lock().expect("lock") = lease.sequence
            }
            Some(LeaderMessage::Dismissed(_)) => *state.dismissed.lock().expect("lock") = true,
            Some(LeaderMessage::Registered(_) | LeaderMessage::Prepare(_)) | None => {}
        }
    }
}

/// Serves work orders. Every precheck passes, and every cleanup leaves one object behind.
/// The node `slow` delays its first result.
async fn work(
    mut orders: Streaming<WorkOrder>,
    done: mpsc::Sender<WorkDone>,
    node: String,
    instance: u64,
) {
    let mut received = 0;
    while let Ok(Some(order)) = orders.message().await {
        let outcome = match order.work {
            Some(Work::Precheck(precheck)) => {
                received += 1;
                if node == "slow" && received == 1 {
                    // Outlast the period in which the leader repeats no order.
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                send_log_line(&done, (&node, instance), received, precheck.task_id).await;
                let item = task_pb::CheckItem {
                    name: "wal_level".to_owned(),
                    result: task_pb::CheckResult::Pass.into(),
                    ..task_pb::CheckItem::default()
                };
                Outcome::Precheck(task_pb::PrecheckReport {
                    at_ms: 1,
                    items: vec![item],
                    clusters: None,
                })
            }
            Some(Work::CleanUp(_)) => {
                Outcome::CleanUp(CleanUpDone { left: vec!["the slot".to_owned()] })
            }
            Some(Work::Test(work)) => Outcome::Tested(tested(&node, work.connection)),
            Some(Work::Discover(work)) => Outcome::Discovered(discovered(work.connection)),
            Some(Work::RewindLog(_)) => Outcome::Rewind(RewindDone {
                moved: vec!["0/C8 → 0/64".to_owned()],
                ..RewindDone::default()
            }),
            // Close the stream without reporting a result.
            Some(Work::RewindCopy(order)) if order.places[0].topic == "lost" => return,
            Some(Work::RewindCopy(_)) => Outcome::Rewind(partial_rewind()),
            Some(Work::Tail(_) | Work::Verify(_) | Work::ReadSourceEnd(_)) => Outcome::Fault(
                Fault::new(FaultKind::TargetUnreachable, "brokers", "are away").into(),
            ),
            _ => continue,
        };
        let response =
            WorkDone { id: order.id, node: node.clone(), instance, outcome: Some(outcome) };
        if done.send(response).await.is_err() {
            return;
        }
    }
}

/// Returns the result of a rewind that lost its target connection partway through.
fn partial_rewind() -> RewindDone {
    let fault = Fault::new(FaultKind::TargetUnreachable, "brokers", "are away");
    RewindDone {
        moved: vec!["orders/0: 50 → 0".to_owned()],
        failed: Some(fault.into()),
        ..RewindDone::default()
    }
}

/// Sends a task log line.
async fn send_log_line(
    done: &mpsc::Sender<WorkDone>,
    (node, instance): (&str, u64),
    serial: u64,
    task_id: String,
) {
    let text = "prechecked".to_owned();
    let line = LogLine { serial, task_id, text, level: "info".into(), ..LogLine::default() };
    let outcome = Some(Outcome::Log(LogLines { lines: vec![line] }));
    let line = WorkDone { id: 0, node: node.to_owned(), instance, outcome };
    drop(done.send(line).await);
}

/// Returns a test result in which every host is usable.
fn tested(
    node: &str,
    connection: Option<connection_pb::Connection>,
) -> connection_pb::ConnectionTest {
    let hosts = match connection.and_then(|connection| connection.endpoint) {
        Some(connection_pb::connection::Endpoint::Postgres(to)) => to.hosts,
        Some(connection_pb::connection::Endpoint::Kafka(to)) => to.brokers,
        None => Vec::new(),
    };
    let usable = |address| connection_pb::HostTest {
        address,
        verdict: connection_pb::Verdict::Usable.into(),
        ..connection_pb::HostTest::default()
    };
    connection_pb::ConnectionTest {
        node: node.to_owned(),
        hosts: hosts.into_iter().map(usable).collect(),
        ..connection_pb::ConnectionTest::default()
    }
}

/// Returns a discovery result with the requested database and no tables.
fn discovered(connection: Option<connection_pb::Connection>) -> connection_pb::Discovery {
    let database = match connection.and_then(|connection| connection.endpoint) {
        Some(connection_pb::connection::Endpoint::Postgres(to)) => to.database,
        _ => String::new(),
    };
    connection_pb::Discovery { database, ..connection_pb::Discovery::default() }
}
