//! The control stream to one coordinator, which carries the registration, heartbeats and
//! assignments.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use tidewire_proto::cluster_id::{request_for, supported_version};
use tidewire_proto::convert::LEADER_METADATA;
use tidewire_proto::node::v1 as pb;
use tidewire_proto::transport::{node_client, revocation_fault};
use tidewire_shared::{Fault, MonotonicTime, WallTime, version};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::heartbeats::HeartbeatBuilder;
use super::{Agent, cluster_id};
use crate::clock::{monotonic_now, set_leader_time};
use crate::shard::ShardCommand;

/// The reason why a session ended without an error.
#[derive(Debug)]
pub(crate) enum SessionEnd {
    /// The leader has allowed this node to shut down.
    Dismissed,
    /// The coordinator is a follower and returned this leader endpoint.
    Redirected(String),
    /// The node's certificate was revoked, so no retry can succeed.
    Revoked(Fault),
}

/// Capacity of the outgoing queue, which holds heartbeats and shard events.
const OUTGOING_CAPACITY: usize = 64;
/// A coordinator that acknowledges no heartbeat for this long is no longer treated as the leader.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);
/// The heartbeat interval until the leader sets another in its registration response.
const DEFAULT_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Registers with a coordinator and runs the session until it ends or fails.
pub(crate) async fn session(agent: &mut Agent, endpoint: &str) -> Result<SessionEnd, String> {
    let (channel, local_address) = agent.leader.connect_with_local_address(endpoint).await?;
    let known = agent.cluster.borrow().clone();
    let expected_cluster = match known {
        Some(cluster) => Some(cluster),
        None => {
            match supported_version(channel.clone()).await {
                Ok(supported) => version::check_member("the coordinator", supported)
                    .map_err(|fault| with_remedy(&fault))?,
                Err(status) => return redirect_or_error(&status),
            }
            cluster_id::choose(&agent.leader, &agent.config.coordinators).await?
        }
    };

    let (out, outgoing) = mpsc::channel(OUTGOING_CAPACITY);
    let sent = VecDeque::from([(0, monotonic_now())]);
    send(&out, pb::from_node::Message::Register(registration(agent, local_address))).await?;
    let mut request = request_for(expected_cluster.as_ref(), ReceiverStream::new(outgoing));
    request.metadata_mut().insert(version::METADATA_KEY, version::NEWEST.into());
    let opened = node_client(channel.clone()).session(request).await;
    let inbound = match opened {
        Ok(response) => response.into_inner(),
        Err(status) => return redirect_or_error(&status),
    };

    let session = Session {
        agent,
        out,
        heartbeats: 0,
        builder: HeartbeatBuilder::default(),
        sent,
        lease_duration: Duration::ZERO,
        last_ack: Instant::now(),
        period: DEFAULT_HEARTBEAT_INTERVAL,
    };
    Box::pin(session.run(inbound, endpoint, channel)).await
}

fn registration(agent: &Agent, local_address: Option<SocketAddr>) -> pb::Register {
    pb::Register {
        name: agent.config.name.to_string(),
        instance: agent.instance,
        capacity: agent.config.capacity,
        version: version::RELEASE.to_owned(),
        host: host(),
        pid: std::process::id(),
        rack: agent.config.rack.clone().unwrap_or_default(),
        ip_addresses: crate::addresses::local(),
        local_address: local_address.map(|address| address.to_string()).unwrap_or_default(),
    }
}

/// Returns the host name, for display only.
fn host() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn redirect_or_error(status: &Status) -> Result<SessionEnd, String> {
    let leader_hint = status.metadata().get(LEADER_METADATA).and_then(|value| value.to_str().ok());
    match (status.code(), leader_hint) {
        (Code::FailedPrecondition, Some(leader)) if !leader.is_empty() => {
            Ok(SessionEnd::Redirected(leader.to_owned()))
        }
        _ => revocation_fault(status)
            .map(SessionEnd::Revoked)
            .ok_or_else(|| status.message().to_owned()),
    }
}

async fn send(
    out: &mpsc::Sender<pb::FromNode>,
    message: pb::from_node::Message,
) -> Result<(), String> {
    let message = pb::FromNode { message: Some(message) };
    out.send(message).await.map_err(|_| "the session is closed".to_owned())
}

struct Session<'a> {
    agent: &'a mut Agent,
    out: mpsc::Sender<pb::FromNode>,
    heartbeats: u64,
    builder: HeartbeatBuilder,
    /// Sequence number and send time of each unacknowledged heartbeat; 0 is the registration.
    /// `HEARTBEAT_TIMEOUT` bounds the length.
    sent: VecDeque<(u64, MonotonicTime)>,
    lease_duration: Duration,
    last_ack: Instant,
    period: Duration,
}

impl Session<'_> {
    async fn run(
        mut self,
        mut inbound: Streaming<pb::ToNode>,
        endpoint: &str,
        channel: tonic::transport::Channel,
    ) -> Result<SessionEnd, String> {
        let mut heartbeat = ticker(self.period);
        let mut sent_leaving = false;
        loop {
            let leaving = self.agent.leaving.clone();
            tokio::select! {
                message = inbound.message() => match message {
                    Ok(Some(pb::ToNode { message: Some(message) })) => {
                        if let pb::to_node::Message::Registered(registered) = &message {
                            self.on_registered(registered, endpoint, channel.clone())?;
                            heartbeat = ticker(self.period);
                        }
                        if let Some(end) = self.on_message(message).await? {
                            return Ok(end);
                        }
                    }
                    Ok(Some(_)) => {}
                    Ok(None) => return Err("the coordinator closed the session".to_owned()),
                    Err(status) => return redirect_or_error(&status),
                },
                _ = heartbeat.tick() => self.heartbeat().await?,
                Some(event) = self.agent.outbox.recv() => send(&self.out, event).await?,
                () = leaving.cancelled(), if !sent_leaving => {
                    sent_leaving = true;
                    send(&self.out, pb::from_node::Message::Leaving(pb::Leaving {})).await?;
                }
            }
        }
    }

    fn on_registered(
        &mut self,
        registered: &pb::Registered,
        endpoint: &str,
        channel: tonic::transport::Channel,
    ) -> Result<(), String> {
        let cluster = registered.cluster_id.parse().map_err(|error| format!("{error}"))?;
        self.agent.cluster.send_replace(Some(cluster));
        self.agent.leader.set_connected(endpoint, channel);
        self.lease_duration = Duration::from_millis(registered.lease_ms);
        self.on_ack(0);
        if registered.heartbeat_interval_ms > 0 {
            self.period = Duration::from_millis(registered.heartbeat_interval_ms);
        }
        tracing::info!(endpoint, "registered with the leader");
        Ok(())
    }

    async fn heartbeat(&mut self) -> Result<(), String> {
        if self.last_ack.elapsed() > HEARTBEAT_TIMEOUT {
            return Err("the coordinator is not responding to heartbeats".to_owned());
        }
        self.heartbeats += 1;
        self.sent.push_back((self.heartbeats, monotonic_now()));
        let heartbeat = self.builder.build(self.heartbeats, &self.agent.board);
        send(&self.out, pb::from_node::Message::Heartbeat(heartbeat)).await
    }

    /// Handles a heartbeat acknowledgement. The lease is renewed from the time the heartbeat was
    /// sent.
    fn on_ack(&mut self, sequence: u64) {
        self.last_ack = Instant::now();
        while let Some((_, sent_at)) = self.sent.pop_front_if(|(number, _)| *number <= sequence) {
            self.agent.lease.renew(sent_at, self.lease_duration);
        }
    }

    async fn on_message(
        &mut self,
        message: pb::to_node::Message,
    ) -> Result<Option<SessionEnd>, String> {
        use pb::to_node::Message;
        let command = match message {
            Message::Registered(_) => return Ok(None),
            Message::Lease(lease) => {
                self.on_ack(lease.sequence);
                if let Some(sent_at_ms) = lease.sent_at_ms {
                    set_leader_time(WallTime::from_millis(sent_at_ms));
                }
                for persisted in &lease.kept {
                    self.agent.board.mark_persisted(persisted);
                }
                return Ok(None);
            }
            Message::Dismissed(_) => return Ok(Some(SessionEnd::Dismissed)),
            Message::Assign(assign) => ShardCommand::assign(assign),
            Message::Revoke(revoke) => ShardCommand::revoke(&revoke),
            Message::Prepare(prepare) => ShardCommand::prepare(prepare),
        };
        let command = command.map_err(|fault| with_remedy(&fault))?;
        self.agent.commands.send(command).await.map_err(|_| "the node is stopping".to_owned())?;
        Ok(None)
    }
}

fn with_remedy(fault: &Fault) -> String {
    format!("{fault}; fix: {}", fault.remedy)
}

fn ticker(period: Duration) -> tokio::time::Interval {
    let mut ticker = interval(period);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticker
}
