//! A simulated node: passes every precheck and reports steady progress on every assigned shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tidewire_proto::node::v1::{self as pb, from_node, to_node, work_done, work_order};
use tidewire_proto::task::v1 as task;
use tidewire_proto::transport::node_client;
use tidewire_shared::status::precheck;
use tidewire_shared::version;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;
use tonic::transport::Channel;

const INSTANCE: u64 = 1;
const RECORDS_PER_HEARTBEAT: u64 = 500;
/// About as many items as a real precheck of a PostgreSQL task reports.
const PRECHECK_ITEMS: usize = 25;

/// Runs until the leader closes a stream. `running` counts the shards of all simulated nodes.
pub(crate) async fn run(channel: Channel, name: String, running: Arc<AtomicU32>) -> Result<()> {
    let (sender, outgoing) = mpsc::channel(64);
    let send = |message| sender.send(pb::FromNode { message: Some(message) });
    let register = pb::Register {
        name: name.clone(),
        instance: INSTANCE,
        capacity: 100,
        ..Default::default()
    };
    send(from_node::Message::Register(register)).await?;
    let mut request = Request::new(ReceiverStream::new(outgoing));
    request.metadata_mut().insert(version::METADATA_KEY, version::NEWEST.into());
    let mut incoming = node_client(channel.clone()).session(request).await?.into_inner();
    let first = incoming.message().await?.and_then(|it| it.message);
    let Some(to_node::Message::Registered(registered)) = first else { bail!("not registered") };

    let mut timer = tokio::time::interval(Duration::from_millis(registered.heartbeat_interval_ms));
    let mut work = Box::pin(serve_work(channel, name));
    let mut shards = BTreeMap::new();
    let mut sequence = 0;
    loop {
        let received = tokio::select! {
            ended = &mut work => return ended,
            received = incoming.message() => received?.context("the session was closed")?,
            _ = timer.tick() => {
                sequence += 1;
                let shards = shards.iter().map(|(id, epoch)| report(id, *epoch, sequence)).collect();
                send(from_node::Message::Heartbeat(pb::Heartbeat { sequence, shards, ..Default::default() })).await?;
                continue;
            }
        };
        match received.message {
            Some(to_node::Message::Assign(pb::Assign { task_id, shard, epoch, .. })) => {
                let is_new = shards.insert((task_id, shard), epoch).is_none();
                running.fetch_add(is_new.into(), Ordering::Relaxed);
            }
            Some(to_node::Message::Revoke(pb::Revoke { task_id, shard, epoch })) => {
                let was_running = shards.remove(&(task_id.clone(), shard)).is_some();
                running.fetch_sub(was_running.into(), Ordering::Relaxed);
                send(from_node::Message::Released(pb::Released {
                    task_id,
                    shard,
                    epoch,
                    report: None,
                }))
                .await?;
            }
            _ => {}
        }
    }
}

fn report((task_id, shard): &(String, u32), epoch: u64, sequence: u64) -> task::ShardReport {
    let records = sequence * RECORDS_PER_HEARTBEAT;
    let bytes = records * 200;
    task::ShardReport {
        task_id: task_id.clone(),
        shard: *shard,
        epoch,
        phase: task::ShardPhase::Synchronizing.into(),
        source_lsn: bytes,
        durable_lsn: bytes,
        serial: sequence,
        caught_up: true,
        counters: Some(task::Counters { records, bytes, insert: records, ..Default::default() }),
        ..Default::default()
    }
}

async fn serve_work(channel: Channel, node: String) -> Result<()> {
    let (sender, outgoing) = mpsc::channel(16);
    let done = |id, outcome| pb::WorkDone { id, node: node.clone(), instance: INSTANCE, outcome };
    sender.send(done(0, None)).await?;
    let mut orders = node_client(channel).work(ReceiverStream::new(outgoing)).await?.into_inner();
    while let Some(order) = orders.message().await? {
        if let Some(work_order::Work::Precheck(_)) = order.work {
            sender.send(done(order.id, Some(work_done::Outcome::Precheck(passed())))).await?;
        }
    }
    bail!("the work stream was closed")
}

fn passed() -> task::PrecheckReport {
    let items = precheck::item_rules().iter().take(PRECHECK_ITEMS).map(|rule| task::CheckItem {
        name: rule.name.to_owned(),
        result: task::CheckResult::Pass.into(),
        found: "a simulated finding of typical length".to_owned(),
        ..Default::default()
    });
    task::PrecheckReport { items: items.collect(), ..Default::default() }
}
