//! Cluster formation: creates or joins a cluster when the data directory is empty.
//!
//! Only one of the initial coordinators creates the cluster. The leader admits all others and
//! assigns each a member ID that has never been used, so a coordinator that lost its disk cannot
//! vote under its former identity.
//!
//! An empty data directory does not prove that no cluster exists. A cluster is created only if
//! every configured peer reports that it has none, and no Raft message arrives during the bootstrap
//! wait.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use tidewire_proto::convert::{LEADER_METADATA, detail_of};
use tidewire_proto::raft::v1::JoinRequest;
use tidewire_proto::transport::{raft_client, revocation_fault};
use tidewire_shared::{ClusterId, Fault, FaultKind, Remedy, version};
use tidewire_tls::{Dialer, handshake_fault};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

use crate::config::CoordinatorConfig;
use crate::raft::CoordinatorIdentity;
use crate::raft::start::FIRST_ID;
use crate::raft::upgrade::check_peer;
use crate::random_id;

/// Pause between rounds of join requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(150);
/// Number of rounds between two warnings that the coordinator is still waiting.
const ROUNDS_PER_WARNING: u64 = 40;
/// Timeout for one join request. The leader commits three log entries before it responds.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Limit on leader redirects in one join attempt.
const REDIRECTS_MAX: usize = 3;

/// The result of a join attempt at one address.
enum JoinOutcome {
    Admitted(CoordinatorIdentity),
    /// The peer does not belong to a cluster. Holds the newest version that it supports.
    NoCluster(u32),
    /// The peer is unreachable, or its cluster cannot admit members at the moment. Holds the cause.
    Unavailable(String),
}

/// Returns the newest cluster version that the sender of a request or an error supports, or 0
/// if it reports none.
pub(crate) fn supported_version(metadata: &MetadataMap) -> u32 {
    let reported =
        metadata.get(version::METADATA_KEY).and_then(|value| value.to_str().ok()?.parse().ok());
    reported.unwrap_or(0)
}

/// Joins or creates a cluster, retrying indefinitely. The Raft service sets `contacted_by` when an
/// existing cluster sends a message to this address.
///
/// Also returns the version to bootstrap with: for a new cluster, the newest that all peers
/// support.
///
/// # Errors
/// Fails if no cluster is configured, the leader rejects this coordinator, a peer runs an
/// unsupported release, or bootstrapping would create a second cluster.
pub(crate) async fn join_or_create(
    config: &CoordinatorConfig,
    address: &str,
    contacted_by: &OnceLock<ClusterId>,
    dialer: &Dialer,
) -> Result<(CoordinatorIdentity, u32), Fault> {
    let others: Vec<&String> = if config.peers.is_empty() {
        config.join.iter().collect()
    } else {
        config.peers.iter().filter(|(name, _)| **name != config.name).map(|(_, at)| at).collect()
    };
    // Among `peers`, the coordinator whose name sorts first creates the cluster.
    let may_create = config.bootstrap || config.peers.keys().next() == Some(&config.name);
    if others.is_empty() && !may_create {
        return Err(Fault::new(
            FaultKind::Configuration,
            format!("coordinator {}", config.name),
            "its data directory is empty, and no cluster to create or join is configured",
        )
        .remedy("use --bootstrap for a new cluster, or --join ADDRESS of a running coordinator"));
    }

    let started = Instant::now();
    let wait = config.effective_bootstrap_wait();
    if may_create && !wait.is_zero() {
        tracing::info!(?wait, "checking for an existing cluster before creating one");
    }

    for round in 0_u64.. {
        let mut without_cluster = Vec::new();
        let mut errors = Vec::new();
        for other in &others {
            match try_join(config, address, other, dialer).await? {
                JoinOutcome::Admitted(identity) => return Ok((identity, version::OLDEST)),
                JoinOutcome::NoCluster(version) => without_cluster.push(version),
                JoinOutcome::Unavailable(cause) => errors.push(cause),
            }
        }

        if may_create && without_cluster.len() == others.len() {
            if !wait.is_zero()
                && let Some(cluster) = contacted_by.get()
            {
                return Err(already_a_member(config, address, cluster));
            }
            if started.elapsed() >= wait {
                let version = without_cluster.into_iter().fold(version::NEWEST, u32::min);
                return Ok((create_cluster(config)?, version));
            }
        } else if (round + 1).is_multiple_of(ROUNDS_PER_WARNING) {
            tracing::warn!(asked = ?others, ?errors, "still waiting to join a cluster");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Err(Fault::new(FaultKind::Internal, "join", "exhausted all join attempts"))
}

fn already_a_member(config: &CoordinatorConfig, address: &str, cluster: &ClusterId) -> Fault {
    let flag = if config.bootstrap { "--bootstrap" } else { "--peers" };
    Fault::new(
        FaultKind::Configuration,
        format!("coordinator {}", config.name),
        format!(
            "its data directory is empty, but cluster {cluster} has a member at {address}; \
             refusing to create a second cluster"
        ),
    )
    .remedy(
        Remedy::from(format!(
            "to rejoin, replace {flag} with --join ADDRESS of a running coordinator"
        ))
        .or(format!("to start over, stop all coordinators of cluster {cluster} first")),
    )
}

fn create_cluster(config: &CoordinatorConfig) -> Result<CoordinatorIdentity, Fault> {
    let cluster = random_id::random()
        .parse()
        .map_err(|error| Fault::new(FaultKind::Internal, "cluster id", error))?;
    tracing::info!("creating a new cluster");
    Ok(CoordinatorIdentity { id: FIRST_ID, name: config.name.clone(), cluster })
}

/// Asks the coordinator at `other` to admit this one, and follows its redirects to the leader.
/// Fails only on a refusal that a retry would not change.
async fn try_join(
    config: &CoordinatorConfig,
    address: &str,
    other: &str,
    dialer: &Dialer,
) -> Result<JoinOutcome, Fault> {
    let mut at = other.to_owned();
    for redirects in 0..REDIRECTS_MAX {
        check_peer(dialer, &at).await?;
        let status = match request_join(config, address, &at, dialer).await {
            Ok(identity) => return Ok(JoinOutcome::Admitted(identity)),
            Err(status) => status,
        };
        match status.code() {
            // A peer that redirects has a cluster, even if the leader it names has lost its data.
            Code::NotFound if redirects == 0 => {
                let supported = supported_version(status.metadata());
                version::check_member(format!("coordinator at {at}"), supported)?;
                return Ok(JoinOutcome::NoCluster(supported));
            }
            Code::AlreadyExists | Code::PermissionDenied | Code::Unauthenticated => {
                return Err(Fault::new(
                    revocation_fault(&status).map_or(FaultKind::Configuration, |fault| fault.kind),
                    format!("coordinator {}", config.name),
                    status.message(),
                )
                .remedy(Remedy::from_text(detail_of(&status).unwrap_or_default().remedy)));
            }
            _ => {}
        }

        let leader = status.metadata().get(LEADER_METADATA).and_then(|url| url.to_str().ok());
        match leader.and_then(|url| url.strip_prefix("http://")) {
            Some(leader) if leader != at => leader.clone_into(&mut at),
            Some(_) | None => {
                tracing::debug!(asked = at, %status, "join attempt failed");
                let cause = handshake_fault(&status)
                    .map_or_else(|| status.message(), |fault| &fault.message);
                return Ok(JoinOutcome::Unavailable(format!("{at}: {cause}")));
            }
        }
    }
    Ok(JoinOutcome::Unavailable(format!("{other}: too many redirects")))
}

async fn request_join(
    config: &CoordinatorConfig,
    address: &str,
    at: &str,
    dialer: &Dialer,
) -> Result<CoordinatorIdentity, Status> {
    let channel = dialer.channel(at).map_err(|error| Status::unavailable(error.to_string()))?;
    let mut join =
        Request::new(JoinRequest { address: address.to_owned(), name: config.name.clone() });
    join.metadata_mut().insert(version::METADATA_KEY, version::NEWEST.into());
    let mut client = raft_client(channel);
    let response = tokio::time::timeout(JOIN_TIMEOUT, client.join(join)).await;
    let response = response
        .map_err(|_| Status::deadline_exceeded("the join request timed out"))??
        .into_inner();
    let cluster = response.cluster_id.parse();
    let cluster =
        cluster.map_err(|_| Status::internal("the join response has no valid cluster ID"))?;
    Ok(CoordinatorIdentity { id: response.id, name: config.name.clone(), cluster })
}
