//! A Kafka Streams application and a plain group move to another cluster, and back.

use std::ops::Range;
use std::thread;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::application::Application;

use super::{consume, unread};

const LINES: &str = "shards: 2\nsyncGroups.match: [count, plain]";
const REPARTITION: &str = "count-totals-repartition";

/// Runs the producer and both consumers on one cluster while `meanwhile` runs. The producer writes
/// the words with these numbers. Each consumer stops before the last ten.
fn run_clients(
    kafka: &Broker,
    numbers: Range<u32>,
    read: &mut Vec<String>,
    meanwhile: impl FnOnce() + Send,
) -> Result<()> {
    let (application, consumed) =
        (Application::start(kafka, "count", "classic", "words", "counts")?, numbers.end - 10);
    thread::scope(|scope| {
        scope.spawn(meanwhile);
        for first in (numbers.start..consumed).step_by(10) {
            kafka.write("words", "word", first..first + 10);
            read.extend(consume(kafka, "plain", "words", (first + 10) as usize - read.len()));
        }
    });
    until("the words are counted", || kafka.values("counts").len() >= consumed as usize);
    application.stop()?;
    kafka.write("words", "word", consumed..numbers.end);
    Ok(())
}

/// Deletes what the application has read from its repartition topic, as it does every 30 s by
/// default.
fn purge(kafka: &Broker) -> Result<()> {
    kafka.delete_records(REPARTITION, 0, kafka.group_offsets("count", REPARTITION)?[&0])
}

#[test(guarantee = "Kafka Streams and plain groups move and return, and read each record once")]
fn clients_read_each_record_once_across_a_cutover_and_a_return() -> Result<()> {
    let CopyTask { source: old, target: new, cluster } = &CopyTask::new(2);
    let (forth, back, mut read) = ((cluster, "forth"), (cluster, "back"), Vec::new());
    let document = |name, from: &Broker, to: &Broker| {
        Document::copy(name, &from.bootstrap(), &to.bootstrap()).with(LINES)
    };
    old.create_topic("words", 1, &[])?;
    old.create_topic("counts", 1, &[])?;
    run_clients(old, 0..100, &mut read, || {
        cluster.apply(document("forth", old, new), "--start --wait")
    })?;
    until("the repartition topic is copied", || new.stable_offsets(REPARTITION).map(|it| it >= 90));
    forth.catch_up();
    purge(old)?;

    cluster.points.arm("cutover_translate")?;
    thread::scope(|scope| {
        let cutover = scope.spawn(|| forth.query("cutover"));
        cluster.kill(&faults::wait_blocked_at(&forth, "cutover_translate").unwrap().name).unwrap();
        assert_eq!(cutover.join().unwrap()["findings"], json!([]));
    });
    cluster.points.release("cutover_translate")?;

    let returning = document("back", new, old).with("existingData: append");
    run_clients(new, 100..200, &mut read, || cluster.apply(returning, "--start --wait"))?;
    forth.exits("resume", 4, &["endless loop with task back"]);
    forth.exits("resume --topic words", 4, &["endless loop with task back"]);
    back.catch_up();
    // The originals that Streams has deleted in `old` are no lost copies.
    back.run(&format!("verify --topic {REPARTITION}"));
    purge(new)?;
    assert_eq!(back.query("cutover")["findings"], json!([]));
    back.run("verify --topic words --topic counts");

    run_clients(old, 200..220, &mut read, || ())?;
    assert_eq!(
        old.values("counts"),
        Vec::from_iter((1..=210).map(|count| format!("word {count}")))
    );
    read.extend(unread(old, "plain", "words").unwrap());
    assert_eq!(read, Vec::from_iter((0..220).map(|number| format!("word {number}"))));
    Ok(())
}
