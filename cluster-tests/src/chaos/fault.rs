//! The faults that chaos rounds inject, and which of them apply to each kind of task.

use std::fmt;
use std::time::Duration;

use tidewire_testbed::proxy::{EndTxnFault, Ending};

/// The kind of task that a round tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Change data capture from PostgreSQL.
    Postgres,
    /// Topic copy from another Kafka cluster.
    Kafka,
    /// Both, in a cluster whose members run on separate hosts.
    Hosts,
}

/// The side of a task that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The system that the task reads from.
    Source,
    /// The cluster that the task writes to.
    Target,
}

/// How the PostgreSQL server is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceStop {
    /// `pg_ctl stop -m fast`.
    Fast,
    /// `pg_ctl stop -m immediate`.
    Immediate,
    /// `kill -9` of the postmaster.
    Kill,
}

impl SourceStop {
    const ALL: [Self; 3] = [Self::Fast, Self::Immediate, Self::Kill];
}

/// A privilege or resource that the task's role temporarily loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceAccess {
    /// The `REPLICATION` attribute.
    Replication,
    /// The `CONNECT` privilege on the database.
    Connect,
    /// Connections: the role's `CONNECTION LIMIT` is set to 0.
    Sessions,
    /// WAL sender processes: `max_wal_senders` is set to 0.
    Walsenders,
}

impl SourceAccess {
    const ALL: [Self; 4] = [Self::Replication, Self::Connect, Self::Sessions, Self::Walsenders];
}

/// A lasting fault of the hosts of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostFault {
    /// No member can write to its log.
    FullLogDisks,
    /// Each lookup waits 5 s for a name server that does not answer.
    SilentNameServer,
    /// Each `fsync` of a coordinator takes 400 ms.
    SlowDisks,
    /// The nodes reach only the followers.
    UnreachedLeader,
    /// The leader reaches one of its four followers.
    MinorityLeader,
    /// Three of five coordinators are down, and the source closes its connections.
    NoQuorum,
    /// The clock of the PostgreSQL task's owner is two hours ahead.
    WrongClock,
    /// A value of 300 MB is inserted.
    OversizedRow,
    /// The leader is down.
    DeadLeader,
    /// The owner of the PostgreSQL task is down.
    DeadOwner,
}

impl HostFault {
    const ALL: [Self; 10] = [
        Self::FullLogDisks,
        Self::SilentNameServer,
        Self::SlowDisks,
        Self::UnreachedLeader,
        Self::MinorityLeader,
        Self::NoQuorum,
        Self::WrongClock,
        Self::OversizedRow,
        Self::DeadLeader,
        Self::DeadOwner,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::FullLogDisks => "full_log_disks",
            Self::SilentNameServer => "silent_name_server",
            Self::SlowDisks => "slow_disks",
            Self::UnreachedLeader => "unreached_leader",
            Self::MinorityLeader => "minority_leader",
            Self::NoQuorum => "no_quorum",
            Self::WrongClock => "wrong_clock",
            Self::OversizedRow => "oversized_row",
            Self::DeadLeader => "dead_leader",
            Self::DeadOwner => "dead_owner",
        }
    }
}

/// A fault that a chaos round can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Kills the node that owns the first shard.
    KillOwner,
    /// Kills the coordinator leader.
    KillLeader,
    /// Freezes the node that reaches the named fault point.
    Freeze(&'static str),
    /// Drains the owning node, then returns it to service.
    Drain,
    /// Gracefully restarts the broker with this zero-based index.
    RestartBroker(Side, usize),
    /// Kills and restarts the leader of one of the task's partitions.
    KillBroker(Side),
    /// Kills all coordinators and restarts them after a minute.
    CoordinatorsAway,
    /// Kills all brokers on one side and restarts them after a minute.
    BrokersAway(Side),
    /// Stops PostgreSQL in the given mode and restarts it.
    RestartSource(SourceStop),
    /// Kills the PostgreSQL primary and promotes its standby.
    Promote,
    /// Terminates the task's WAL sender.
    KillWalsender,
    /// Changes the password of the task's role, and only later updates the password file.
    RotatePassword,
    /// Temporarily prevents the task from connecting to the source.
    Without(SourceAccess),
    /// Temporarily lowers the target topic's `max.message.bytes`.
    NarrowTopic,
    /// Temporarily applies a low producer quota to the task.
    Throttle,
    /// Creates a table that matches one of the task's patterns.
    AddTable,
    /// Disrupts an EndTxn request of the given kind (commit or abort).
    End(EndTxnFault, Ending),
    /// Affects the hosts of the cluster, together with another such fault.
    Host(HostFault),
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KillOwner => out.write_str("kill_owner"),
            Self::KillLeader => out.write_str("kill_leader"),
            Self::Freeze(point) => write!(out, "freeze_{point}"),
            Self::Drain => out.write_str("drain"),
            Self::RestartBroker(Side::Target, _) => out.write_str("restart_broker"),
            Self::RestartBroker(Side::Source, _) => out.write_str("restart_source_broker"),
            Self::KillBroker(Side::Target) => out.write_str("kill_broker"),
            Self::KillBroker(Side::Source) => out.write_str("kill_source_broker"),
            Self::CoordinatorsAway => out.write_str("coordinators_away"),
            Self::BrokersAway(Side::Target) => out.write_str("brokers_away"),
            Self::BrokersAway(Side::Source) => out.write_str("source_brokers_away"),
            Self::RestartSource(SourceStop::Fast) => out.write_str("restart_source_fast"),
            Self::RestartSource(SourceStop::Immediate) => out.write_str("restart_source_immediate"),
            Self::RestartSource(SourceStop::Kill) => out.write_str("kill_source"),
            Self::Promote => out.write_str("promote_standby"),
            Self::KillWalsender => out.write_str("kill_walsender"),
            Self::RotatePassword => out.write_str("rotate_password"),
            Self::Without(SourceAccess::Replication) => out.write_str("without_replication"),
            Self::Without(SourceAccess::Connect) => out.write_str("without_connect"),
            Self::Without(SourceAccess::Sessions) => out.write_str("without_sessions"),
            Self::Without(SourceAccess::Walsenders) => out.write_str("without_walsenders"),
            Self::NarrowTopic => out.write_str("narrow_topic"),
            Self::Throttle => out.write_str("throttle"),
            Self::AddTable => out.write_str("add_table"),
            Self::Host(fault) => out.write_str(fault.name()),
            Self::End(fault, ending) => {
                let ending = if *ending == Ending::Commit { "commit" } else { "abort" };
                let effect = match fault {
                    EndTxnFault::Hold(_) => "held",
                    EndTxnFault::DropResponse => "unanswered",
                    EndTxnFault::CutAndForwardLate(_) => "cut",
                };
                write!(out, "{ending}_{effect}")
            }
        }
    }
}

impl Fault {
    /// Returns the faults of one round, with one entry per injection.
    #[must_use]
    pub fn for_round(kind: Kind) -> Vec<Self> {
        let points = ["before_init_producer", "after_claim", "before_end_txn", "after_end_txn"];
        let end_txn_faults = [
            EndTxnFault::Hold(Duration::from_secs(10)),
            EndTxnFault::DropResponse,
            EndTxnFault::CutAndForwardLate(Duration::from_secs(3)),
        ];
        let mut all = [[Self::KillOwner; 5].as_slice(), &[Self::KillLeader; 3]].concat();
        all.extend(points.map(Self::Freeze));
        all.extend([Self::Drain, Self::CoordinatorsAway]);
        all.extend(Self::broker_faults(Side::Target));
        for ending in [Ending::Commit, Ending::Abort] {
            all.extend(end_txn_faults.map(|fault| Self::End(fault, ending)));
        }
        match kind {
            Kind::Hosts => return HostFault::ALL.map(Self::Host).into(),
            Kind::Kafka => all.extend(Self::broker_faults(Side::Source)),
            Kind::Postgres => {
                all.push(Self::Freeze("before_source_reply"));
                all.extend(SourceStop::ALL.map(Self::RestartSource));
                all.extend(SourceAccess::ALL.map(Self::Without));
                all.extend([Self::Promote, Self::KillWalsender, Self::RotatePassword]);
                all.extend([Self::NarrowTopic, Self::Throttle, Self::AddTable]);
            }
        }
        all
    }

    fn broker_faults(side: Side) -> Vec<Self> {
        let restarts = [0, 1, 2].map(|broker| Self::RestartBroker(side, broker));
        [restarts.as_slice(), &[Self::KillBroker(side); 2], &[Self::BrokersAway(side)]].concat()
    }

    /// Returns whether the fault applies to this PostgreSQL major version.
    #[must_use]
    pub fn supports_version(&self, major: u32) -> bool {
        // Slot synchronization to a standby requires PostgreSQL 17.
        *self != Self::Promote || major >= 17
    }

    /// Returns whether the fault takes a minute or more.
    #[must_use]
    pub fn is_long(&self) -> bool {
        matches!(self, Self::CoordinatorsAway | Self::BrokersAway(_))
    }
}
