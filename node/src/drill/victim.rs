//! Kills, freezes or isolates this process for a drill, if its configuration allows that.

use std::process::Stdio;
use std::time::Duration;

use tidewire_delivery::isolation::NetworkIsolation;
use tidewire_proto::node::v1::{DrillStepDone, InjectFault};
use tidewire_shared::status::drill::KILLED_EXIT_STATUS;
use tidewire_shared::{Fault, FaultKind, MonotonicTime, whole_millis};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use crate::clock::monotonic_now;

/// The shell script with which a child process stops this process and later continues it, because a
/// stopped process cannot continue itself. The child ignores termination signals, which would
/// otherwise leave the node stopped forever.
const FREEZE_SCRIPT: &str = "trap '' HUP INT TERM; kill -STOP $PPID; sleep $0; kill -CONT $PPID";
const SHELL: &str = "/bin/sh";
/// Resolution of the measured length of a freeze.
const TICK_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct VictimRole {
    allowed: bool,
    /// The drill and the measured length of the last completed freeze.
    last_freeze: watch::Sender<(String, u64)>,
    /// Signals the end of an isolation.
    ended_isolation: watch::Sender<()>,
    /// The drill and the number of cut connections of the last completed isolation.
    last_isolation: watch::Sender<(String, u64)>,
}

impl VictimRole {
    pub(super) fn new(allowed: bool) -> Self {
        Self {
            allowed,
            last_freeze: watch::Sender::default(),
            ended_isolation: watch::Sender::default(),
            last_isolation: watch::Sender::default(),
        }
    }

    /// Exits without releasing shards, ending transactions or notifying the leader.
    pub(super) fn kill(&self, drill: &str, fault: &InjectFault) -> Result<(), Fault> {
        self.check_allowed()?;
        if !fault.dry_run {
            tracing::warn!(drill, "exiting abruptly for a drill");
            std::process::exit(KILLED_EXIT_STATUS);
        }
        Ok(())
    }

    /// Stops every thread, including those of librdkafka, and leaves all connections open.
    pub(super) fn freeze(&self, drill: String, fault: &InjectFault) -> Result<(), Fault> {
        self.check_allowed()?;
        if std::process::id() == 1 {
            return Err(refusal("runs as PID 1, which ignores SIGSTOP from its own container")
                .remedy("set `init: true` in Compose, or `shareProcessNamespace` in Kubernetes"));
        }
        if fault.dry_run {
            return Ok(());
        }
        let seconds = fault.duration_ms.div_ceil(1_000);
        tracing::warn!(drill, seconds, "freezing for a drill");
        let started_at = monotonic_now();
        let child = Command::new(SHELL)
            .args(["-c", FREEZE_SCRIPT, &seconds.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|error| refusal(&format!("cannot run {SHELL}: {error}")))?;
        let last_freeze = self.last_freeze.clone();
        // Detached, because the work stream does not survive the freeze.
        tokio::spawn(async move {
            let frozen_ms = whole_millis(longest_stall(child, started_at).await);
            tracing::warn!(drill, frozen_ms, "continuing after a drill's freeze");
            last_freeze.send_replace((drill, frozen_ms));
        });
        Ok(())
    }

    pub(super) fn report_freeze(&self, drill: &str) -> DrillStepDone {
        let (frozen_for, frozen_ms) = self.last_freeze.borrow().clone();
        DrillStepDone { pending: frozen_for != drill, frozen_ms, ..DrillStepDone::default() }
    }

    /// Breaks and refuses the connections of every task and work order to the given servers, until
    /// [`Self::end_isolation`] or the end of the fault's duration.
    pub(super) fn isolate(&self, drill: String, fault: InjectFault) -> Result<(), Fault> {
        self.check_allowed()?;
        if fault.dry_run {
            return Ok(());
        }
        tracing::warn!(drill, addresses = ?fault.addresses, "cutting connections for a drill");
        let isolation = NetworkIsolation::begin(fault.addresses);
        let mut ended = self.ended_isolation.subscribe();
        let last = self.last_isolation.clone();
        // Detached, because the work stream does not survive a leader change.
        tokio::spawn(async move {
            let limit = Duration::from_millis(fault.duration_ms);
            drop(tokio::time::timeout(limit, ended.changed()).await);
            let cut_connections = isolation.cut_connections();
            drop(isolation);
            tracing::warn!(drill, cut_connections, "connecting again after a drill's isolation");
            last.send_replace((drill, cut_connections));
        });
        Ok(())
    }

    pub(super) fn end_isolation(&self, drill: &str) -> DrillStepDone {
        self.ended_isolation.send_replace(());
        let (isolated_for, cut_connections) = self.last_isolation.borrow().clone();
        DrillStepDone { pending: isolated_for != drill, cut_connections, ..Default::default() }
    }

    fn check_allowed(&self) -> Result<(), Fault> {
        if self.allowed {
            return Ok(());
        }
        Err(refusal("does not allow drills").remedy(
            "restart it with --allow-drills (allowDrills: true), or use --fault drain-node",
        ))
    }
}

fn refusal(reason: &str) -> Fault {
    Fault::new(FaultKind::NodeState, "the process", reason)
}

/// Returns the longest time for which this process did not run before `child` exited.
async fn longest_stall(mut child: Child, mut last_tick: MonotonicTime) -> Duration {
    let mut longest = Duration::ZERO;
    loop {
        let exited = tokio::time::timeout(TICK_INTERVAL, child.wait()).await.is_ok();
        let now = monotonic_now();
        longest = longest.max(now.since(last_tick));
        last_tick = now;
        if exited {
            return longest;
        }
    }
}
