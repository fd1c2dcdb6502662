//! The node's HTTP endpoints: readiness and the metrics of its shards.

use std::time::Duration;

use tidewire_metrics::catalog::node;
use tidewire_metrics::{HttpListener, Scrape, StatusSource};
use tidewire_shared::{Fault, ShardPhase};
use tidewire_supervisor::MemberSupervisor;
use tidewire_tls::{CertificateRole, Dialer};
use tokio_util::sync::CancellationToken;

use crate::config::NodeConfig;
use crate::lease::Lease;
use crate::shard::ReportBoard;

/// Starts the HTTP listener if one is configured.
pub(crate) async fn listen(
    config: &NodeConfig,
    dialer: &Dialer,
    supervisor: &MemberSupervisor,
    board: &ReportBoard,
    lease: &Lease,
    leaving: &CancellationToken,
) -> Result<Option<HttpListener>, Fault> {
    let Some(address) = &config.http_listen else { return Ok(None) };
    let source = NodeStatus {
        capacity: config.capacity,
        board: board.clone(),
        lease: lease.clone(),
        leaving: leaving.clone(),
    };
    let routes = tidewire_metrics::routes(
        CertificateRole::Node,
        config.name.as_str(),
        dialer.credentials(),
        supervisor,
        source,
    );
    HttpListener::start(address, routes).await.map(Some)
}

struct NodeStatus {
    capacity: u32,
    board: ReportBoard,
    lease: Lease,
    leaving: CancellationToken,
}

impl StatusSource for NodeStatus {
    fn readiness(&self) -> Result<String, String> {
        if self.leaving.is_cancelled() {
            Err("shutting down and handing shards over to other nodes".to_owned())
        } else if self.lease.has_leader() {
            Ok("registered with the leader".to_owned())
        } else {
            Err("no leader is acknowledging heartbeats; the node's log has the cause".to_owned())
        }
    }

    fn collect(&self, scrape: &mut Scrape) {
        let statuses = self.board.all();
        scrape.add(node::NODE_SHARDS, [], statuses.len());
        scrape.add(node::NODE_CAPACITY, [], u64::from(self.capacity));
        for status in statuses {
            let report = status.report();
            let labels = [status.task().as_str(), &report.shard.index.to_string()];
            let started = report.phase != ShardPhase::Initializing;
            scrape.add(
                node::SHARD_DELAY,
                labels,
                started.then(|| Duration::from_millis(report.delay_ms)),
            );
            scrape.add(node::SHARD_RECORDS, labels, report.counters.records);
            scrape.add_histogram(node::SHARD_COMMIT_DURATION, labels, status.commit_latency());
        }
    }
}
