//! Tests for the start position of a copy task.

use tidewire_shared::documents::spec::StartOffset;

use super::*;

cases![
    out_of_range_offset_reports_valid_range,
    unlisted_partitions_start_at_earliest,
    timestamp_after_all_records_warns,
    unreadable_source_offsets_fail,
    start_is_ignored_once_positions_exist
];

const START: &str = "start_position";

fn at(topic: &str, offsets: &[(u32, i64)]) -> impl FnOnce(&mut Setup) {
    let start = |&(partition, offset)| StartOffset { topic: topic.to_owned(), partition, offset };
    let offsets = offsets.iter().map(start).collect();
    |it| it.task.start = KafkaStart::Offsets(offsets)
}

fn out_of_range_offset_reports_valid_range(check: &Check) {
    let item = check.item(START, Fail, at("orders", &[(0, 9), (1, 5), (7, 0)]));
    item.finds("10 to 50").finds("0 to 4").finds("partition 7");
    check.item(START, Fail, at("clicks", &[(0, 1)])).finds("clicks");
    // The end offset is a valid start position.
    check.item(START, Pass, at("orders", &[(0, 50), (1, 0)]));
}

fn unlisted_partitions_start_at_earliest(check: &Check) {
    check.item(START, Warn, at("orders", &[(1, 2)])).finds("orders/0");
}

fn timestamp_after_all_records_warns(check: &Check) {
    for (found, outcome) in
        [([Some(20), Some(1)], Pass), ([Some(20), None], Pass), ([None, None], Warn)]
    {
        check.item(START, outcome, |it| {
            it.task.start = KafkaStart::Timestamp(7);
            it.original().at_timestamp = found.to_vec();
        });
    }
}

fn unreadable_source_offsets_fail(check: &Check) {
    let fault = Fault::new(FaultKind::SourceBusy, "topic orders, partition 1", "no leader");
    let item = check.item(START, Fail, |it| it.original().offsets[1] = Err(fault));
    item.finds("orders, partition 1").runs("--bootstrap-server west:9092");
    let fault = Fault::new(FaultKind::SourceBusy, "brokers west:9092", "timed out");
    check.item(START, Fail, |it| {
        it.task.start = KafkaStart::Latest;
        it.facts.source.topics.insert("orders".to_owned(), Err(fault));
    });
}

fn start_is_ignored_once_positions_exist(check: &Check) {
    check.item(START, Pass, |it| {
        at("orders", &[(0, 999)])(it);
        it.started();
    });
}
