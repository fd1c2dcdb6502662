//! A task with shards 2 and 3 at revision 4, created at time 10, backed up at 20 and restored
//! at 30.

use std::sync::LazyLock;

use super::*;
use crate::shard_record::tests::writer;

const BEFORE: ClusterLineage =
    ClusterLineage { restored_at_ms: 0, task_created_at_ms: 10, revision: 4, shard_count: 2 };
const AFTER: ClusterLineage = ClusterLineage { restored_at_ms: 30, ..BEFORE };

static SHARD: LazyLock<ShardId> = LazyLock::new(|| record("ours", 2, BEFORE).shard);

fn record(task: &str, index: u32, lineage: ClusterLineage) -> ShardRecord {
    let shard = ShardId { task: task.parse().unwrap(), index };
    ShardRecord { shard, lineage, partition: index, ..writer("here", task, 1, &["orders"]) }
}

fn check(acknowledged: &[Acknowledgement]) -> LineageCheck<'_> {
    LineageCheck {
        shard: &SHARD,
        lineage: AFTER,
        backup_at_ms: 20,
        unstarted_tasks: &[],
        generations: std::iter::once(2..4).collect(),
        partitions: vec![(2, 2)],
        acknowledged,
    }
}

#[test]
fn only_the_first_start_after_a_restore_reads_other_records() {
    assert_eq!(check(&[]).check_own_record(Some(BEFORE)), Ok(true));
    assert_eq!(check(&[]).check_own_record(None), Ok(true));
    assert_eq!(check(&[]).check_own_record(Some(AFTER)), Ok(false));
    for lineage in [BEFORE, ClusterLineage { task_created_at_ms: 31, ..AFTER }] {
        assert_eq!(LineageCheck { lineage, ..check(&[]) }.check_own_record(None), Ok(false));
    }
}

#[test]
fn old_coordinators_yield_to_the_restored_cluster() {
    let old = LineageCheck { lineage: BEFORE, ..check(&[]) };
    let fault = old.check_own_record(Some(AFTER)).unwrap_err();
    assert!(fault.message.contains("has taken over"), "{fault}");
    let resumed = LineageCheck { acknowledged: &[*fault.acknowledgement.unwrap()], ..old };
    assert_eq!(resumed.check_own_record(Some(AFTER)), Ok(false));
    assert!(
        resumed.check_own_record(Some(ClusterLineage { restored_at_ms: 40, ..AFTER })).is_err()
    );
}

#[test]
fn unchanged_task_continues() {
    let created_later = record("later", 0, ClusterLineage { task_created_at_ms: 21, ..BEFORE });
    let records = [
        record("ours", 0, ClusterLineage { shard_count: 1, ..BEFORE }),
        record("ours", 2, BEFORE),
        record("ours", 3, ClusterLineage::default()),
        record("neighbour", 9, ClusterLineage { revision: 8, ..BEFORE }),
        ShardRecord { topics: writer("here", "later", 1, &["other"]).topics, ..created_later },
    ];
    assert_eq!(check(&[]).check_prior_records(&records), Ok(()));
}

#[test]
fn changes_after_the_backup_stop_the_task() {
    let cases = [
        (ShardRecord { is_deleted: true, ..record("ours", 3, BEFORE) }, "deleted", false),
        (record("ours", 4, ClusterLineage::default()), "resharded", false),
        (record("ours", 3, ClusterLineage { shard_count: 3, ..BEFORE }), "resharded", false),
        (ShardRecord { partition: 7, ..record("ours", 2, BEFORE) }, "resharded", false),
        (record("ours", 3, ClusterLineage { revision: 5, ..BEFORE }), "revision 5", true),
        (
            record("next", 0, ClusterLineage { task_created_at_ms: 21, ..BEFORE }),
            "topics: next",
            true,
        ),
    ];
    for (changed, expected, may_resume) in cases {
        let records = [record("ours", 2, BEFORE), changed];
        let fault = check(&[]).check_prior_records(&records).unwrap_err();
        assert!(fault.message.contains(expected), "{fault}");
        let acknowledged = Vec::from_iter(fault.acknowledgement.as_deref().cloned());
        let resumed = check(&acknowledged).check_prior_records(&records);
        assert_eq!(resumed.is_ok(), may_resume, "{fault}");
    }
}

#[test]
fn task_applied_before_the_backup_and_started_after_it_is_a_successor() {
    let records = [record("ours", 2, BEFORE), record("next", 0, BEFORE)];
    let outcome = |unstarted: &str| {
        let unstarted_tasks = &[unstarted.parse().unwrap()];
        LineageCheck { unstarted_tasks, ..check(&[]) }.check_prior_records(&records)
    };
    assert!(outcome("next").unwrap_err().message.contains("topics: next"));
    assert_eq!(outcome("ours"), Ok(()));
}
