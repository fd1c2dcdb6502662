//! Coordinator configuration, from command-line flags or a file.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidewire_coordinator_core::LeaderTiming;
use tidewire_coordinator_core::state::token::TokenHash;
use tidewire_shared::{Fault, FaultKind, HostPort, NodeName, Period};
use tidewire_tls::ClusterTlsMode;

use crate::raft::restore::DATA_FILES;

/// Configuration of one coordinator. File keys are camelCase, and unknown keys are rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CoordinatorConfig {
    /// Coordinator name, unique in the cluster: 1 to 64 characters from a-z, 0-9 and interior
    /// hyphens.
    pub name: String,
    /// `host:port` to listen on for clients, nodes and other coordinators. Port 0 selects a free
    /// port.
    pub listen: String,
    /// `host:port` at which others can reach this coordinator. Defaults to the listen address.
    #[serde(default)]
    pub advertise: Option<String>,
    /// `host:port` on which to serve `/metrics`, `/healthz` and `/readyz` over plain HTTP.
    #[serde(default)]
    pub http_listen: Option<String>,
    /// Dedicated directory for the Raft log and state. Created if missing.
    pub data_dir: PathBuf,
    /// Create a new cluster with this coordinator as its only member. Ignored once the data
    /// directory is initialized.
    #[serde(default)]
    pub bootstrap: bool,
    /// How long to listen for Raft messages from an existing cluster before creating a new one.
    /// The default covers one election, 5 s with default timing. Zero skips the check.
    #[serde(default)]
    pub bootstrap_wait: Option<Period>,
    /// `host:port` addresses of coordinators in the cluster to join. Ignored after joining.
    #[serde(default)]
    pub join: Vec<String>,
    /// Name and `host:port` of every initial coordinator, including this one. Start them at about
    /// the same time. The one whose name sorts first creates the cluster once all others report
    /// that they have none; the others then join. Ignored once the data directory is initialized.
    #[serde(default)]
    pub peers: BTreeMap<String, String>,
    /// File containing the encryption key for stored secrets. All coordinators need the same key.
    /// Without it, stored secrets cannot be set or used.
    #[serde(default)]
    pub secret_key_file: Option<PathBuf>,
    /// File containing the CA's private key. The leader needs it to enroll new members.
    #[serde(default)]
    pub ca_key_file: Option<PathBuf>,
    /// File containing a join token, read only if `certDir` has no valid certificate.
    /// `--join-token` and `TIDEWIRE_JOIN_TOKEN` take the token itself.
    #[serde(default)]
    pub join_token_file: Option<PathBuf>,
    /// Directory for enrolled credentials, from which the command fills in `tls`, `caKeyFile` and
    /// `secretKeyFile`. Defaults to `tls` in the data directory.
    #[serde(default)]
    pub cert_dir: Option<PathBuf>,
    /// Files and directories that alert channels may read. Only a plaintext server without
    /// `allowFiles` and `allowEnv` is unrestricted.
    #[serde(default)]
    pub allow_files: Option<Vec<PathBuf>>,
    /// Environment variables that alert channels may read, as names or `PREFIX*`.
    #[serde(default)]
    pub allow_env: Option<Vec<String>>,
    /// Certificates for TLS: the PEM files `ca`, `cert` and `key`, and an optional `mode` of
    /// `allow`, `prefer` or `require`. Without them, all traffic is plaintext.
    #[serde(default)]
    pub tls: Option<tidewire_tls::TlsConfig>,
    /// Maximum number of client connections. Nodes and coordinators are counted separately.
    #[serde(default = "CoordinatorConfig::default_max_connections")]
    pub max_connections: NonZeroUsize,
    /// Hash of an admin token, from `tidewire token generate`. The leader imports each hash once,
    /// so a revoked token stays revoked. Give all coordinators the same hash. Needs a certificate.
    #[serde(default)]
    pub admin_token_hash: Option<TokenHash>,
    /// Make anyone who can reach this coordinator an administrator, unless it requires TLS.
    /// Otherwise a coordinator that requires no TLS listens only on loopback, and admits only root,
    /// its own user and the group `tidewire` without a token.
    #[serde(default)]
    pub allow_anyone: bool,
    /// Allow drills to kill this process while it is the leader.
    #[serde(default)]
    pub allow_drills: bool,
    /// Control plane timeouts and intervals.
    #[serde(default)]
    pub timing: TimingConfig,
}

/// Control plane timeouts and intervals. The defaults suit shared machines on a reliable network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct TimingConfig {
    /// Interval between Raft heartbeats from the leader.
    pub raft_heartbeat: Period,
    /// Minimum time without a leader heartbeat before a follower starts an election.
    pub election_min: Period,
    /// Maximum election timeout.
    pub election_max: Period,
    /// Time to wait for a write to commit before reporting an unknown outcome.
    pub propose_timeout: Period,
    /// How often nodes send heartbeats.
    pub heartbeat: Period,
    /// Time after its session closes until a node is considered gone. A quarter of it applies if a
    /// connection without a proxy breaks, as when the node is killed.
    pub gone_after_close: Period,
    /// Time after its last heartbeat until a node is considered gone.
    pub gone_after_silence: Period,
    /// Time that a new leader allows for nodes to reconnect.
    pub leader_grace: Period,
    /// How long a node's assignments stay valid, measured from when it sent its last acknowledged
    /// heartbeat. Must be the same on all coordinators.
    pub lease: Period,
    /// The leader renews leases only if a quorum has acknowledged it within this time.
    /// Must be the same on all coordinators.
    pub quorum: Period,
    /// Time allowed for a shard's next owner to prepare before the current owner is stopped.
    pub prepare: Period,
    /// Time after which an unfinished precheck or cleanup is reassigned to another node.
    pub work: Period,
    /// Time after which a node that is gone and has no shards is removed.
    pub forget: Period,
    /// How often reported positions are checkpointed in the Raft log.
    pub fold: Period,
    /// Minimum time that a firing alert's condition must stay false before the alert resolves.
    pub alert_clear: Period,
}

impl Default for TimingConfig {
    fn default() -> Self {
        let core = LeaderTiming::default();
        Self {
            raft_heartbeat: Period(250),
            election_min: Period(1_000),
            election_max: Period(2_000),
            propose_timeout: Period(5_000),
            heartbeat: Period::from(core.heartbeat),
            gone_after_close: Period::from(core.gone_after_close),
            gone_after_silence: Period::from(core.gone_after_silence),
            leader_grace: Period::from(core.leader_grace),
            lease: Period::from(core.lease),
            quorum: Period::from(core.quorum),
            prepare: Period::from(core.prepare),
            work: Period::from(core.work),
            forget: Period::from(core.forget),
            fold: Period::from(core.checkpoint),
            alert_clear: Period::from(core.alert_clear),
        }
    }
}

impl TimingConfig {
    /// Converts the settings to the core's [`LeaderTiming`].
    pub(crate) fn timing(&self) -> LeaderTiming {
        LeaderTiming {
            heartbeat: self.heartbeat.duration(),
            gone_after_close: self.gone_after_close.duration(),
            gone_after_silence: self.gone_after_silence.duration(),
            leader_grace: self.leader_grace.duration(),
            lease: self.lease.duration(),
            quorum: self.quorum.duration(),
            prepare: self.prepare.duration(),
            work: self.work.duration(),
            forget: self.forget.duration(),
            checkpoint: self.fold.duration(),
            alert_clear: self.alert_clear.duration(),
            reassign: self.reassign_delay(),
            ..LeaderTiming::default()
        }
    }

    /// Returns how long the leader waits before it reassigns the `at_least_once` shard of a silent
    /// owner. A deposed leader can renew that owner's lease for up to `quorum`, so the wait grows
    /// with both `lease` and `quorum`.
    fn reassign_delay(&self) -> Duration {
        let default = LeaderTiming::default();
        let longest_lease = self.lease.duration().saturating_add(self.quorum.duration());
        let increase = longest_lease.saturating_sub(default.lease + default.quorum);
        default.reassign.saturating_add(increase)
    }
}

impl CoordinatorConfig {
    fn default_max_connections() -> NonZeroUsize {
        const { NonZeroUsize::new(1_024).unwrap() }
    }

    /// Returns `bootstrap_wait` or its default. Followers of a lost leader stay silent for the
    /// leader lease plus an election timeout, each at most `election_max`; the heartbeats are the
    /// margin.
    pub(crate) fn effective_bootstrap_wait(&self) -> Duration {
        let TimingConfig { election_max, raft_heartbeat, .. } = &self.timing;
        let default = 2 * election_max.duration() + 4 * raft_heartbeat.duration();
        self.bootstrap_wait.map_or(default, Period::duration)
    }

    /// Returns whether every caller needs credentials, which is so in the TLS mode `require`.
    #[must_use]
    pub fn requires_tokens(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.mode == ClusterTlsMode::Require)
    }

    /// Returns the files in the data directory that hold the cluster.
    #[must_use]
    pub fn data_files(&self) -> [PathBuf; 2] {
        DATA_FILES.map(|name| self.data_dir.join(name))
    }

    /// Returns the files with this coordinator's keys and data, which no document may read.
    #[must_use]
    pub fn private_files(&self) -> Vec<PathBuf> {
        let keys = [&self.secret_key_file, &self.ca_key_file, &self.join_token_file];
        let keys = keys.into_iter().flatten().chain(self.tls.iter().map(|tls| &tls.key));
        keys.cloned().chain(self.data_files()).collect()
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns the first invalid setting, with a remedy.
    pub fn validate(&self) -> Result<(), Fault> {
        if let Err(error) = self.name.parse::<NodeName>() {
            return Err(invalid_setting("name", &error.to_string(), "choose a name like c1"));
        }

        let modes = [self.bootstrap, !self.join.is_empty(), !self.peers.is_empty()];
        if modes.into_iter().filter(|given| *given).count() > 1 {
            let message = "these settings are mutually exclusive";
            return Err(invalid_setting("bootstrap, join, peers", message, "set only one of them"));
        }
        if !self.peers.is_empty() && !self.peers.contains_key(&self.name) {
            let message = format!("does not include this coordinator, {}", self.name);
            let remedy = "list all coordinators, including this one";
            return Err(invalid_setting("peers", &message, remedy));
        }

        let addresses = self.join.iter().chain(self.peers.values()).chain(self.advertise.iter());
        for address in addresses.chain([&self.listen]) {
            if !is_host_and_port(address) {
                let message = format!("`{address}` is not a valid address");
                let remedy = "use host:port, such as 127.0.0.1:7400";
                return Err(invalid_setting("address", &message, remedy));
            }
        }

        let timing = &self.timing;
        if timing.raft_heartbeat.0 == 0
            || timing.election_min <= timing.raft_heartbeat
            || timing.election_max <= timing.election_min
        {
            let message = "must satisfy 0 < raftHeartbeat < electionMin < electionMax";
            let remedy = "correct these settings, or omit them to use 250ms, 1s and 2s";
            return Err(invalid_setting("timing", message, remedy));
        }
        if timing.heartbeat.0 == 0 || timing.lease <= timing.heartbeat {
            let message = "must satisfy 0 < heartbeat < lease";
            let remedy = "correct these settings, or omit them to use 500ms and 4500ms";
            return Err(invalid_setting("timing", message, remedy));
        }
        Ok(())
    }
}

fn invalid_setting(setting: &str, message: &str, remedy: &str) -> Fault {
    Fault::new(FaultKind::Configuration, setting, message).remedy(remedy)
}

fn is_host_and_port(address: &str) -> bool {
    HostPort::parse(address).is_some_and(|parsed| !parsed.host.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> CoordinatorConfig {
        let text = r#"{"name":"c1","listen":"127.0.0.1:0","dataDir":"/nowhere","bootstrap":true}"#;
        serde_json::from_str(text).expect("config")
    }

    #[test]
    fn valid_configuration_passes() {
        config().validate().expect("valid configuration");
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        let both = CoordinatorConfig { join: vec!["c2:7400".to_owned()], ..config() };
        assert_eq!(both.validate().expect_err("both").object, "bootstrap, join, peers");
        let bad_name = CoordinatorConfig { name: "C 1".to_owned(), ..config() };
        assert_eq!(bad_name.validate().expect_err("name").object, "name");
        let no_port = CoordinatorConfig { listen: "localhost".to_owned(), ..config() };
        assert_eq!(no_port.validate().expect_err("port").object, "address");
        let peers = BTreeMap::from([("c2".to_owned(), "c2:7400".to_owned())]);
        let unlisted = CoordinatorConfig { bootstrap: false, peers, ..config() };
        assert_eq!(unlisted.validate().expect_err("not listed in peers").object, "peers");
        let mut short_election = config();
        short_election.timing.election_min = Period(100);
        assert_eq!(
            short_election.validate().expect_err("election timeout too short").object,
            "timing"
        );
    }

    #[test]
    fn shard_is_not_reassigned_before_a_longer_lease_has_expired() {
        assert_eq!(TimingConfig::default().timing().reassign, Duration::from_secs(7));
        let longer =
            TimingConfig { lease: Period(30_000), quorum: Period(5_000), ..Default::default() };
        assert!(longer.timing().reassign > Duration::from_secs(35));
    }

    #[test]
    fn an_unknown_key_is_an_error() {
        let text = r#"{"name":"c1","listen":"a:1","dataDir":"/d","boostrap":true}"#;
        assert!(serde_json::from_str::<CoordinatorConfig>(text).is_err());
        let text = r#"{"name":"c1","listen":"a:1","dataDir":"/d","timing":{"lease":"6s"}}"#;
        let config: CoordinatorConfig = serde_json::from_str(text).expect("config");
        assert_eq!(config.timing.lease, Period(6_000));
        assert_eq!(config.timing.fold, Period(10_000));
    }
}
