//! The heartbeat record, which a `tidewire run` process writes to a target to show that it is
//! alive, even while its tasks are idle or paused. It keeps a second process from taking those
//! tasks over.

use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;
use std::{iter, thread};

use tidewire_kafka::positions::PositionsSection;
use tidewire_kafka::{KafkaSettings, PositionsTopic};
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::documents::spec::{KafkaTarget, Limits};
use tidewire_shared::{ClusterId, Fault, FaultKind, NodeName, WallTime};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::clock::wall_now;
use crate::runtime::blocking::blocking;

const INTERVAL: Duration = Duration::from_secs(3);
/// A process whose record does not change for this long is dead.
const SILENCE: Duration = Duration::from_secs(10);
/// How long the record may stay unchanged if its process was just seen alive. This is longer than
/// one write can take.
const LONG_SILENCE: Duration = Duration::from_secs(45);
/// The pause while the target refuses the record, or still has no positions topic.
const LONG_PAUSE: Duration = Duration::from_secs(60);
/// If a heartbeat record is older than this, its process counts as dead without waiting for the
/// record to change. The limit allows for a difference between the clocks of the two processes.
const MAX_AGE: Duration = Duration::from_mins(15);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the key of the heartbeat record. It has four parts, because `positions show` lists
/// shorter keys as positions.
fn key(cluster: &ClusterId, node: &NodeName) -> String {
    format!("run/{cluster}/node/{node}")
}

/// Opens the part of the positions topic that holds the record. Returns `None` until a task has
/// created that topic.
fn open(target: &KafkaTarget) -> Result<Option<PositionsSection>, Fault> {
    let settings = KafkaSettings::new(target, Limits::default().record_bytes)?;
    Ok(PositionsTopic::existing(&settings, REQUEST_TIMEOUT)?
        .map(|positions| positions.heartbeats()))
}

/// Writes the record to one target, until it is stopped or dropped.
#[derive(Debug)]
pub struct ProcessHeartbeat {
    stop: SyncSender<()>,
    ended: oneshot::Receiver<()>,
}

impl ProcessHeartbeat {
    /// Starts writing the heartbeat record on a dedicated thread. A blocking Tokio task would delay
    /// the runtime's shutdown while the brokers are down.
    #[must_use]
    pub fn start(target: KafkaTarget, cluster: &ClusterId, node: &NodeName) -> Self {
        let key = key(cluster, node);
        let (stop, stopped) = sync_channel(1);
        let (end, ended) = oneshot::channel::<()>();
        thread::spawn(move || {
            write_until_stopped(&target, &key, &stopped);
            drop(end);
        });
        Self { stop, ended }
    }

    /// Removes the record, so that a successor need not wait. Dropping the heartbeat leaves it.
    pub async fn stop(self) {
        if self.stop.try_send(()).is_ok() {
            drop(timeout(INTERVAL, self.ended).await);
        }
    }
}

/// Writes the record, or a tombstone if `value` is `None`. Returns `false` if the target has no
/// positions topic yet. `section` keeps the clients between calls. It is empty after an error, so
/// that the next call reads the credentials again.
fn write_record(
    target: &KafkaTarget,
    section: &mut Option<PositionsSection>,
    key: &str,
    value: Option<PositionRecord>,
) -> Result<bool, Fault> {
    if section.is_none() {
        *section = open(target)?;
    }
    let Some(mut opened) = section.take() else { return Ok(false) };
    opened.write(iter::once((key.to_owned(), value)))?;
    *section = Some(opened);
    Ok(true)
}

fn write_until_stopped(target: &KafkaTarget, key: &str, stopped: &Receiver<()>) {
    let mut section = None;
    let started = Instant::now();
    loop {
        let record = PositionRecord { written_at_ms: wall_now().as_millis(), ..<_>::default() };
        let pause = match write_record(target, &mut section, key, Some(record)) {
            Ok(true) => INTERVAL,
            Ok(false) if started.elapsed() < LONG_PAUSE => POLL_INTERVAL,
            Ok(false) => LONG_PAUSE,
            // Log only at debug level, because the tasks already report the problems of their
            // target.
            Err(fault) => {
                tracing::debug!(%fault, "could not write the heartbeat");
                if fault.kind == FaultKind::TargetDenied { LONG_PAUSE } else { INTERVAL }
            }
        };

        match stopped.recv_timeout(pause) {
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
            Ok(()) => return drop(write_record(target, &mut section, key, None)),
        }
    }
}

/// Whether the process of this cluster and node is alive. If it was killed, the answer takes some
/// seconds.
///
/// # Errors
/// If the positions topic cannot be read.
pub async fn has_heartbeat(
    target: &KafkaTarget,
    cluster: &ClusterId,
    node: &NodeName,
    was_alive: bool,
) -> Result<bool, Fault> {
    let target = target.clone();
    let Some(section) = blocking(move || open(&target)).await? else { return Ok(false) };
    let mut watch = Watch { section, key: key(cluster, node), written_at: None }.read().await?;
    let first = watch.written_at;
    if first.is_none_or(|at| wall_now().since(at) > MAX_AGE) {
        return Ok(false);
    }
    let deadline = Instant::now() + if was_alive { LONG_SILENCE } else { SILENCE };
    while watch.written_at == first && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        watch = watch.read().await?;
    }
    Ok(watch.written_at.is_some() && watch.written_at != first)
}

struct Watch {
    section: PositionsSection,
    key: String,
    /// The time in the last record, unless that is a tombstone.
    written_at: Option<WallTime>,
}

impl Watch {
    async fn read(mut self) -> Result<Self, Fault> {
        blocking(move || {
            let Self { section, key, written_at } = &mut self;
            section.read(
                |stored_key| stored_key == key,
                |_, record| {
                    *written_at = record.map(|record| WallTime::from_millis(record.written_at_ms));
                },
            )?;
            Ok(self)
        })
        .await
    }
}
