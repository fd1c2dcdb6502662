//! Starts the Kafka broker of a measurement, either local or behind a simulated long link.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::topics::{KafkaAdmin, NewTopic, NewTopicConfigs};
use tidewire_testbed::delay_proxy::DelayProxy;
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions};
use tidewire_testbed::wait;

/// The round-trip time to a far broker.
const FAR_ROUND_TRIP: Duration = Duration::from_millis(60);

/// How far a broker is from the clients under measurement. The benchmark's own clients always
/// connect directly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Distance {
    Local,
    Far,
}

/// Starts a broker. The proxy of a far broker must be kept for as long as the broker is used.
pub(crate) fn start(distance: Distance) -> Result<(Kafka, Option<DelayProxy>)> {
    // The testbed's heap is too small for thousands of partitions.
    start_with(KafkaOptions { java: vec!["-Xmx2g".to_owned()], ..Default::default() }, distance)
}

/// Like [`start`], with other options.
pub(crate) fn start_with(
    options: KafkaOptions,
    distance: Distance,
) -> Result<(Kafka, Option<DelayProxy>)> {
    match distance {
        Distance::Local => Ok((Kafka::start(options)?, None)),
        Distance::Far => DelayProxy::start_kafka(options, FAR_ROUND_TRIP)
            .map(|(kafka, proxy)| (kafka, Some(proxy))),
    }
}

/// Returns the options for a broker of a release, or of the testbed's own.
pub(crate) fn options(release: Option<&str>) -> KafkaOptions {
    let Some(release) = release else { return KafkaOptions::default() };
    // The testbed turns off the optimizing compiler of brokers with ZooKeeper, so that they start
    // sooner.
    let java = vec!["-XX:TieredStopAtLevel=4".to_owned()];
    KafkaOptions { java, ..KafkaOptions::of(release.to_owned().leak()) }
}

/// Creates many topics at once, and returns the client.
pub(crate) fn create_topics(
    kafka: &Kafka,
    names: impl Iterator<Item = String>,
    partitions: u32,
) -> Result<KafkaAdmin> {
    const TIMEOUT: Duration = Duration::from_secs(300);
    let client = KafkaAdmin::new(&KafkaSettings::for_inspection(
        &[kafka.inner_bootstrap()],
        &Default::default(),
    )?)?;
    let plans = Vec::from_iter(names.map(|name| NewTopic {
        name,
        partitions,
        replicas: None,
        configs: NewTopicConfigs::default(),
    }));
    for (topic, created) in client.create(&plans, TIMEOUT)? {
        created.with_context(|| topic)?;
    }
    // The controller registers the topics immediately, but the broker must first create a directory
    // per partition.
    wait::within(TIMEOUT, "the broker lists the new topics", || {
        anyhow::Ok(client.list(TIMEOUT)?.described().len() >= plans.len())
    })?;
    Ok(client)
}
