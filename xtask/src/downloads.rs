//! Fills the cache of servers, so that no test waits for a download.

use std::thread;

use anyhow::{Result, anyhow};
use tidewire_testbed::servers::cache::Cache;
use tidewire_testbed::servers::java::ClassPath;
use tidewire_testbed::servers::{kafka, maven, old_kafka, postgres};

use crate::{prerequisites, screen};

/// Runs `download` during `build`, because downloads leave the cores mostly idle.
pub(crate) fn during<T>(
    download: impl FnOnce() -> Result<()> + Send,
    build: impl FnOnce() -> Result<T>,
) -> Result<T> {
    thread::scope(|scope| {
        let downloads = scope.spawn(download);
        let built = build();
        downloads.join().map_err(|_| anyhow!("the downloads panicked"))??;
        built
    })
}

/// Fetches the default releases of PostgreSQL and Kafka.
pub(crate) fn default_servers() -> Result<()> {
    prerequisites::require(&[prerequisites::SERVERS])?;
    screen::step("fetch PostgreSQL and Kafka (once)", || {
        let cache = Cache::open()?;
        maven::postgres(&cache, postgres::POSTGRES_VERSION)?;
        ClassPath::kafka(&cache).map(drop)
    })
}

/// Fetches the servers and consumers of plain `cargo x test`.
pub(crate) fn main_path_servers() -> Result<()> {
    default_servers()?;
    screen::step("fetch the consumers and the schema registry (once)", || {
        let cache = &Cache::open()?;
        maven::registry(cache)?;
        ClassPath::applications(cache)?;
        ClassPath::dts(cache)?;
        ClassPath::formats(cache)?;
        ClassPath::mail(cache).map(drop)
    })
}

/// Fetches the other releases and the peers that CI needs.
pub(crate) fn guarantee_servers() -> Result<()> {
    screen::step("fetch the other test servers (once)", || {
        let cache = &Cache::open()?;
        for version in postgres::VERSIONS {
            maven::postgres(cache, version)?;
        }
        maven::kafka_with_zookeeper(cache, kafka::V2_5)?;
        maven::old_kafka(cache, old_kafka::V0_10)?;
        maven::old_kafka(cache, old_kafka::V1_0)?;
        ClassPath::old_kafka(cache, old_kafka::V0_10)?;

        maven::debezium(cache, "postgres", maven::DEBEZIUM_VERSION)?;
        maven::debezium(cache, "jdbc", maven::JDBC_SINK_VERSION)?;
        maven::avro_converter(cache)?;
        maven::mirror(cache).map(drop)
    })
}

/// Fetches the brokers that only tests outside CI use.
pub(crate) fn further_servers() -> Result<()> {
    screen::step("fetch further Kafka releases (once)", || {
        let cache = &Cache::open()?;
        maven::kafka_with_zookeeper(cache, kafka::V2_8)?;
        maven::kafka_with_zookeeper(cache, kafka::V3_9)?;
        maven::kafka(cache, kafka::V4_1).map(drop)
    })
}
