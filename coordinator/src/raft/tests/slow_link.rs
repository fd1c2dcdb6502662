//! A follower catches up through a proxy that forwards 2 MB/s, at the default heartbeat interval.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tidewire_coordinator_core::{CommandKind, NodeRegistration, RaftCommand};
use tidewire_proto::raft::v1::raft_service_server::{RaftService, RaftServiceServer};
use tidewire_proto::raft::v1::{Envelope, JoinRequest, JoinResponse};
use tidewire_shared::WallTime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use super::{entry, start, start_leader};
use crate::raft::network::{PeerContacts, PeerNetwork};
use crate::raft::types::Vote;
use crate::raft::{AddressedMessage, RaftHandle, RaftMember, codec};

const MB: usize = 1_000_000;
/// 2 MB/s.
const TIME_PER_BYTE: Duration = Duration::from_nanos(500);
const TIMEOUT: Option<Duration> = Some(Duration::from_secs(120));

/// Serves a member's Raft RPCs without the rest of a coordinator.
struct Service(RaftHandle);

type Reply = Result<Response<Envelope>, Status>;

fn message<T: DeserializeOwned>(request: &Request<Envelope>) -> T {
    codec::decode::<AddressedMessage<T>>(&request.get_ref().body).expect("decode").message
}

fn reply(result: Result<impl Serialize, impl ToString>) -> Reply {
    let value = result.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(Response::new(Envelope { body: codec::encode(&value).expect("encode") }))
}

#[tonic::async_trait]
impl RaftService for Service {
    async fn append_entries(&self, request: Request<Envelope>) -> Reply {
        reply(self.0.append_entries(message(&request)).await)
    }

    async fn vote(&self, request: Request<Envelope>) -> Reply {
        reply(self.0.vote(message(&request)).await)
    }

    async fn install_snapshot(&self, request: Request<Envelope>) -> Reply {
        reply(self.0.install_snapshot(message(&request)).await)
    }

    async fn join(&self, _: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        Err(Status::unimplemented("the test adds members directly"))
    }
}

/// The bandwidth that all connections to the follower share.
struct Link {
    busy_until: Mutex<Instant>,
    bytes: AtomicUsize,
}

impl Link {
    async fn forward(
        self: Arc<Self>,
        mut client: TcpStream,
        to: SocketAddr,
    ) -> std::io::Result<u64> {
        let mut server = TcpStream::connect(to).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (mut from_client, mut to_client) = client.split();
        let (mut from_server, mut to_server) = server.split();
        let requests = async {
            let mut buffer = vec![0; 32 << 10];
            while let count @ 1.. = from_client.read(&mut buffer).await? {
                tokio::time::sleep_until(self.reserve(count).await).await;
                to_server.write_all(&buffer[..count]).await?;
            }
            Ok(0)
        };
        tokio::select! {
            result = requests => result,
            result = tokio::io::copy(&mut from_server, &mut to_client) => result,
        }
    }

    /// Returns when `count` more bytes will have crossed the link.
    async fn reserve(&self, count: usize) -> Instant {
        self.bytes.fetch_add(count, Ordering::Relaxed);
        let mut until = self.busy_until.lock().await;
        *until = Instant::now().max(*until) + TIME_PER_BYTE * u32::try_from(count).expect("size");
        *until
    }
}

/// A leader, and an empty member behind the slow link.
struct Pair {
    leader: RaftHandle,
    follower: RaftHandle,
    address: SocketAddr,
    link: Arc<Link>,
    _directory: TempDir,
}

impl Pair {
    async fn start() -> Self {
        let directory = TempDir::new().expect("directory");
        let leader = start_leader(&directory.path().join("c1")).await;
        let follower = start(&directory.path().join("c2"), 2).await.expect("follower");

        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let direct = listener.local_addr().expect("address");
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        let service = RaftServiceServer::new(Service(follower.clone()));
        tokio::spawn(Server::builder().add_service(service).serve_with_incoming(incoming));

        let proxy = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = proxy.local_addr().expect("address");
        let link = Arc::new(Link { busy_until: Instant::now().into(), bytes: 0.into() });
        let shared = Arc::clone(&link);
        tokio::spawn(async move {
            while let Ok((client, _)) = proxy.accept().await {
                tokio::spawn(Arc::clone(&shared).forward(client, direct));
            }
        });
        Self { leader, follower, address, link, _directory: directory }
    }

    /// Commits an entry that adds about `bytes` to both the log and the state.
    async fn write(&self, bytes: usize) {
        let node = NodeRegistration {
            name: format!("n{}", self.leader.state().nodes().count()).parse().expect("name"),
            instance: 1,
            capacity: 1,
            version: String::new(),
            host: "x".repeat(bytes),
            pid: 1,
        };
        let command =
            RaftCommand::internal(WallTime::default(), CommandKind::RegisterNode { node });
        self.leader.propose(command).await.expect("commit");
    }

    /// Adds the follower, waits until it has the leader's state, and returns the bytes sent.
    async fn catch_up(&self) -> usize {
        let member = RaftMember { name: "c2".to_owned(), address: self.address.to_string() };
        let added = self.leader.raft.add_learner(2, member, false).await.expect("add");
        let wait = self.follower.raft.wait(TIMEOUT);
        wait.applied_index_at_least(Some(added.log_id.index), "catch up").await.expect("catch up");
        assert!(self.follower.state() == self.leader.state());
        self.link.bytes.load(Ordering::Relaxed)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_catches_up_from_the_log() {
    let pair = Pair::start().await;
    for bytes in [MB / 20; 20].into_iter().chain([MB; 3]) {
        pair.write(bytes).await;
    }
    let sent = pair.catch_up().await;
    assert!((4 * MB..8 * MB).contains(&sent), "sent {sent} bytes for 4 MB of entries");
    assert_eq!(pair.follower.watch_raft().borrow().snapshot, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_catches_up_from_a_snapshot() {
    let pair = Pair::start().await;
    // Two chunks. A debug build serializes them byte by byte, which takes longer than the link.
    for _ in 0..2 {
        pair.write(MB * 3 / 5).await;
    }
    let (raft, wait) = (&pair.leader.raft, pair.leader.raft.wait(TIMEOUT));
    raft.trigger().snapshot().await.expect("trigger");
    let last = wait.metrics(|it| it.snapshot.is_some(), "build").await.expect("build").snapshot;
    raft.trigger().purge_log(last.expect("snapshot").index).await.expect("trigger");
    wait.purged(last, "purge").await.expect("purge");

    assert!(pair.catch_up().await > MB * 6 / 5);
    assert_eq!(pair.follower.watch_raft().borrow().snapshot, last);
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_continue_while_a_large_entry_is_in_transit() {
    let pair = Pair::start().await;
    pair.catch_up().await;
    pair.leader.raft.change_membership([1, 2], false).await.expect("promote");
    let in_transit = async {
        let sent = || pair.link.bytes.load(Ordering::Relaxed);
        let mut acknowledgements = std::collections::BTreeSet::new();
        while sent() < 3 * MB {
            if sent() > MB / 4 {
                acknowledgements.insert(pair.leader.quorum_acked_at());
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        acknowledgements
    };
    let ((), acknowledgements) = tokio::join!(pair.write(3 * MB), in_transit);
    assert!(acknowledgements.len() > 1, "the quorum acknowledged nothing during the transfer");
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_call_acknowledges_only_the_entries_that_were_sent() {
    let pair = Pair::start().await;
    let cluster = pair.leader.identity().cluster.clone();
    let member = RaftMember { name: "c2".to_owned(), address: pair.address.to_string() };
    let mut peer =
        PeerNetwork::new(cluster, PeerContacts::default(), tidewire_tls::Dialer::plaintext())
            .new_client(2, &member)
            .await;
    let request = |count| AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: None,
        leader_commit: None,
        entries: (0..count).map(entry).collect(),
    };
    let option = RPCOption::new(Duration::from_secs(60));

    let stall = pair.link.busy_until.lock().await;
    let first = peer.append_entries(request(2), option.clone());
    tokio::time::timeout(Duration::from_millis(10), first).await.expect_err("cancelled");
    drop(stall);
    let response = peer.append_entries(request(5), option).await.expect("response");
    assert_eq!(response, AppendEntriesResponse::PartialSuccess(Some(entry(1).log_id)));
}
