//! The intervals and timeouts that tests wait for.
//!
//! Released binaries always have the defaults. With the `fault-points` feature, the flag
//! `short_intervals` shortens all polling, and a flag such as `commit_timeout=11s` sets one timer.

use std::sync::LazyLock;
use std::time::Duration;

use tidewire_supervisor::fault_point;

/// The timers of this process.
pub(crate) static TIMING: LazyLock<Timing> = LazyLock::new(Timing::new);

/// Every polling interval under the flag `short_intervals`.
const SHORT_INTERVAL: Duration = Duration::from_millis(2_500);

#[derive(Debug)]
pub(crate) struct Timing {
    /// How often a publication and its tables are checked.
    pub(crate) objects_poll: Duration,
    /// How often a source with one host is inspected. The task then has no copy of its slot to
    /// watch, and each inspection makes the server list all its sessions.
    pub(crate) single_host_inspection: Duration,
    /// The shortest pause between two automatic comparisons of a table. The pause is also at least
    /// as long as the last round, because a round reads the whole table.
    pub(crate) automatic_repair: Duration,
    /// How long a cutover watches the source. A partition that does not grow for this long has no
    /// producers, and a group that does not commit has no consumers. Java consumers commit every 5
    /// s by default.
    pub(crate) cutover_watch: Duration,
    /// How often streams groups and share groups are searched for, which takes a description of
    /// every group.
    pub(crate) group_listing: Duration,
    /// The interval between the rounds that maintain offset maps.
    pub(crate) offset_map_round: Duration,
    /// The minimum interval between searches for new topics and partitions. A search that is due
    /// runs with the next topic check, as does the work of `metadata_sync` and `end_offsets_poll`.
    pub(crate) topic_discovery: Duration,
    /// The minimum interval between synchronizations of topic settings and ACLs.
    pub(crate) metadata_sync: Duration,
    /// The minimum interval between polls of the target's end offsets.
    pub(crate) end_offsets_poll: Duration,
    /// The minimum interval between polls of the target's start offsets and last stable offsets.
    pub(crate) target_log_poll: Duration,
    /// How long a transaction may be open in a target partition before that is a problem. The
    /// brokers end the task's own transactions within 40 s.
    pub(crate) open_transaction: Duration,
    /// The minimum interval between polls of the source's statistics. A session can take as long to
    /// report its changes.
    pub(crate) statistics_poll: Duration,
    /// A limit on the growing interval after which a blocked partition is tried again.
    pub(crate) max_block_retry: Duration,
    /// How long the copy of a slot may stand still before it counts as stale. Patroni advances its
    /// copies every 10 s by default, and `pg_failover_slots` every minute.
    pub(crate) stale_slot_copy: Duration,
    /// How long the standby with the slot may be unreachable before `onSlotLoss: repair` replaces
    /// it.
    pub(crate) lost_standby: Duration,
    /// How long the changes of a table may be withheld while its changelog is being repaired.
    pub(crate) withholding: Duration,
    /// How long the stream may wait while topics are read for the deletes of one truncate.
    pub(crate) truncate_read: Duration,
    /// How long the rounds of a periodic job may keep failing before that is a problem of the task.
    pub(crate) failing_job: Duration,
    /// A limit on the time after which the round of any periodic job is overdue.
    pub(crate) max_job_round: Duration,
    /// The timeout of a commit. It is shorter than the 30 s after which the broker aborts the
    /// transaction.
    pub(crate) commit_timeout: Duration,
}

impl Timing {
    fn new() -> Self {
        let is_short = fault_point::is_enabled("short_intervals");
        let polling =
            |seconds| if is_short { SHORT_INTERVAL } else { Duration::from_secs(seconds) };
        Self {
            objects_poll: fault_point::timer("objects_poll").unwrap_or_else(|| polling(10)),
            single_host_inspection: polling(60),
            automatic_repair: polling(60),
            cutover_watch: polling(6),
            group_listing: polling(60),
            offset_map_round: polling(10),
            topic_discovery: polling(8),
            metadata_sync: polling(58),
            end_offsets_poll: polling(8),
            max_block_retry: polling(u64::MAX),
            target_log_poll: timer("target_log_poll", 30),
            open_transaction: timer("open_transaction", 55),
            statistics_poll: timer("statistics_poll", 60),
            stale_slot_copy: timer("stale_slot_copy", 300),
            lost_standby: timer("lost_standby", 300),
            withholding: timer("withholding", 1_800),
            truncate_read: timer("truncate_read", 30),
            failing_job: timer("failing_job", 30),
            max_job_round: timer("max_job_round", u64::MAX),
            commit_timeout: timer("commit_timeout", 25),
        }
    }
}

/// Returns `seconds`, unless a test has set the timer `name`.
fn timer(name: &'static str, seconds: u64) -> Duration {
    fault_point::timer(name).unwrap_or_else(|| Duration::from_secs(seconds))
}
