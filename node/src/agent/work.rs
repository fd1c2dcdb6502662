//! The work stream, which carries work orders such as prechecks and cleanups so that they cannot
//! delay the control stream.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tidewire_proto::node::v1 as pb;
use tidewire_proto::transport::node_client;
use tidewire_shared::{ClusterId, Fault, FaultKind, NodeName};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use crate::leader::LeaderClient;
use crate::task_log::TaskLog;
use crate::work_order::{self, WorkResources};

/// Capacity of the response queue. Each task has at most one work order in progress.
const RESPONSE_CAPACITY: usize = 16;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The ID of the messages that answer no work order: the first of the stream, which identifies the
/// node, and those with task log lines.
const NO_ORDER_ID: u64 = 0;

/// Keeps a work stream open to the current leader until the node shuts down.
pub(crate) async fn serve(
    name: NodeName,
    instance: u64,
    leader: LeaderClient,
    cluster: Arc<watch::Sender<Option<ClusterId>>>,
    log: TaskLog,
    resources: Arc<WorkResources>,
    ended: CancellationToken,
) {
    loop {
        let streamed = tokio::select! {
            () = ended.cancelled() => return,
            streamed = stream(&name, instance, &leader, &cluster, &log, &resources) => streamed,
        };
        if let Err(status) = streamed {
            tracing::debug!(reason = status.message(), "the work stream failed");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Opens a work stream to the leader, and executes its orders concurrently until the stream ends.
async fn stream(
    name: &NodeName,
    instance: u64,
    leader: &LeaderClient,
    cluster: &watch::Sender<Option<ClusterId>>,
    log: &TaskLog,
    resources: &Arc<WorkResources>,
) -> Result<(), tonic::Status> {
    let Some(channel) = leader.channel().await else { return Ok(()) };
    let (responses, outgoing) = mpsc::channel(RESPONSE_CAPACITY);
    let hello = pb::WorkDone { id: NO_ORDER_ID, node: name.to_string(), instance, outcome: None };
    if responses.send(hello).await.is_err() {
        return Ok(());
    }
    let mut orders = node_client(channel).work(ReceiverStream::new(outgoing)).await?.into_inner();
    let forwarder = forward_task_log(log.clone(), name.to_string(), instance, responses.clone());
    tokio::pin!(forwarder);

    // Work orders are cancelled with the stream; the requester gets an error and retries.
    // Cancellation is safe at any point, like a node crash. Only a broker call that has started
    // runs to completion.
    let mut in_progress = JoinSet::new();
    loop {
        let order = tokio::select! {
            order = orders.message() => order?,
            () = &mut forwarder => None,
        };
        let Some(order) = order else { return Ok(()) };

        // Remove the orders that have finished from the set.
        while in_progress.try_join_next().is_some() {}
        let responses = responses.clone();
        let node = name.clone();
        let log = log.clone();
        let Some(cluster) = cluster.borrow().clone() else { continue };
        let resources = Arc::clone(resources);
        in_progress.spawn(async move {
            let work = Box::pin(work_order::run(&node, &cluster, &log, &resources, order.work));
            let outcome = Some(
                AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|_| panicked(&node)),
            );
            let done = pb::WorkDone { id: order.id, node: node.into(), instance, outcome };
            // The result is discarded if the stream has closed.
            drop(responses.send(done).await);
        });
    }
}

/// Returns the error response to a work order that has panicked. Without a response, the requester
/// would wait for a timeout.
fn panicked(node: &NodeName) -> pb::work_done::Outcome {
    let fault = Fault::new(FaultKind::Internal, format!("work order on node {node}"), "panicked")
        .remedy("check the node's log for the panic and report it as a bug");
    pb::work_done::Outcome::Fault(fault.into())
}

/// Sends all buffered and future task log lines to the leader until the stream closes.
async fn forward_task_log(
    log: TaskLog,
    node: String,
    instance: u64,
    responses: mpsc::Sender<pb::WorkDone>,
) {
    let mut last_sent = 0;
    loop {
        let lines = log.after(last_sent).await;
        last_sent = lines.last().map_or(last_sent, |line| line.serial);
        let outcome = Some(pb::work_done::Outcome::Log(pb::LogLines { lines }));
        let done = pb::WorkDone { id: NO_ORDER_ID, node: node.clone(), instance, outcome };
        if responses.send(done).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tidewire_proto::node::v1::node_service_server::{NodeService, NodeServiceServer};
    use tidewire_shared::Connection;
    use tidewire_shared::documents::connection::{Endpoint, PostgresEndpoint};
    use tidewire_shared::documents::spec::{Flavor, Tls};
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use tokio::time::timeout;
    use tokio_stream::wrappers::TcpListenerStream;
    use tokio_util::task::AbortOnDropHandle;
    use tonic::transport::Server;
    use tonic::{Request, Response, Status, Streaming};

    use super::*;

    type ResponseStream<T> = ReceiverStream<Result<T, Status>>;

    /// A mock coordinator that sends the channel's work orders to the first client of its work
    /// stream.
    struct MockCoordinator(std::sync::Mutex<Option<ResponseStream<pb::WorkOrder>>>);

    #[tonic::async_trait]
    impl NodeService for MockCoordinator {
        type SessionStream = ResponseStream<pb::ToNode>;
        type WorkStream = ResponseStream<pb::WorkOrder>;

        async fn session(
            &self,
            _: Request<Streaming<pb::FromNode>>,
        ) -> Result<Response<Self::SessionStream>, Status> {
            Err(Status::unimplemented("only orders"))
        }

        async fn work(
            &self,
            _: Request<Streaming<pb::WorkDone>>,
        ) -> Result<Response<Self::WorkStream>, Status> {
            let orders = self.0.lock().expect("not poisoned").take();
            orders.map(Response::new).ok_or_else(|| Status::unavailable("gave all orders"))
        }

        async fn confirm_ownership(
            &self,
            _: Request<pb::ConfirmOwnershipRequest>,
        ) -> Result<Response<pb::ConfirmOwnershipResponse>, Status> {
            Err(Status::unimplemented("only orders"))
        }
    }

    /// Returns an order to test a connection to a server that accepts it but never responds.
    fn order(silent: &TcpListener) -> pb::WorkOrder {
        let endpoint = Endpoint::Postgres(PostgresEndpoint {
            hosts: vec![silent.local_addr().expect("an address").to_string()],
            database: None,
            user: "nobody".into(),
            password: None,
            password_token: None,
            tls: Tls::default(),
            flavor: Flavor::default(),
        });
        let name = "silent".parse().expect("a name");
        let connection = Connection { name, display_name: String::new(), endpoint };
        let connection = Some(connection.into());
        let work = pb::work_order::Work::Test(pb::ConnectionWork { connection, table: None });
        pb::WorkOrder { id: 1, work: Some(work) }
    }

    #[tokio::test]
    async fn work_order_is_cancelled_when_stream_closes() {
        let silent = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let (orders, receiver) = mpsc::channel(1);
        let service = MockCoordinator(std::sync::Mutex::new(Some(ReceiverStream::new(receiver))));
        let server = Server::builder().add_service(NodeServiceServer::new(service));
        let serving = server.serve_with_incoming(TcpListenerStream::new(listener));
        let _serving = AbortOnDropHandle::new(tokio::spawn(serving));

        let leader = LeaderClient::new(tidewire_tls::Dialer::plaintext());
        leader.set_connected(&endpoint, leader.connect(&endpoint).await.expect("connects"));
        let cluster = watch::Sender::new(Some("c1".parse().expect("an identity")));
        let (name, log) = ("node-1".parse().expect("a name"), TaskLog::new());
        orders.send(Ok(order(&silent))).await.expect("open");
        let accepted = async {
            let (socket, _) = silent.accept().await.expect("a connection");
            drop(orders);
            socket
        };
        let resources = Arc::new(WorkResources {
            drills: crate::drill::DrillRoles::new(false),
            comparisons: Default::default(),
            shards: mpsc::channel(1).0,
        });
        let (ended, mut socket) =
            tokio::join!(stream(&name, 1, &leader, &cluster, &log, &resources), accepted);
        ended.expect("closed in order");
        let mut received = Vec::new();
        let end = timeout(Duration::from_secs(2), socket.read_to_end(&mut received)).await;
        assert!(end.is_ok(), "the work order outlived its stream");
    }
}
