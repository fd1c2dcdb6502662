//! Rate limits.

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{V17, deliver};

#[test(guarantee = "Rows arrive no faster than the rate limit")]
fn rows_arrive_no_faster_than_the_row_limit() {
    let mut task = CdcTask::named("records-slow").with("limits.rowsPerSecond: 200").start();
    let started = Instant::now();
    deliver(&mut task, 1..=700);
    // The first second's rows are a burst.
    let elapsed = started.elapsed();
    assert!(elapsed >= Duration::from_millis(2_400), "700 rows in {elapsed:?}");
}

#[test]
fn backlog_drains_no_faster_than_the_byte_limit_until_it_is_lifted() {
    const ROWS_PER_SECOND: f64 = 10.0;
    let mut task = CdcTask::named("held-back").with("limits.bytesPerSecond: 10KiB").start();
    let started = Instant::now();
    // At this rate, the rows would take longer than the test waits.
    task.sql("INSERT INTO t SELECT g, repeat('x', 1024) FROM generate_series(1, 2000) g");
    until("rows have been arriving for four seconds", || {
        let arrived = kafka().records("held-back").len() as f64;
        let seconds = started.elapsed().as_secs_f64();
        // Allow a one-second burst plus one batch in flight.
        assert!(arrived < ROWS_PER_SECOND * (seconds + 2.0), "{arrived} rows in {seconds} s");
        arrived > ROWS_PER_SECOND * 4.0
    });
    task.update("limits: {}");
    assert_eq!(task.verify_inserts(), 2_000);
}

#[test(guarantee = "A task does not keep its source from shutting down")]
fn backlog_does_not_keep_the_source_from_shutting_down() {
    let mut server = dedicated_postgres(V17, &[]);
    let task = CdcTask::named("held-shutdown").server(&server);
    let mut task = task.with("limits.rowsPerSecond: 5").start();
    // At this rate, the rows would take longer than the testbed waits for a shutdown.
    task.insert(1..=20_000);
    task.wait_for_delivery(0).unwrap();
    server.shut_down().unwrap();
    server.resume().unwrap();
    task.reconnect(server.address());
    task.update("limits: {}");
    assert_eq!(task.verify_inserts(), 20_000);
}
