//! Fills the cache of servers, so that no test waits for a download.

use anyhow::Result;
use tidewire_testbed::servers::cache::Cache;
use tidewire_testbed::servers::java::ClassPath;
use tidewire_testbed::servers::{kafka, maven, old_kafka, postgres};

use crate::{prerequisites, screen};

/// Fetches the default releases of PostgreSQL and Kafka.
pub(crate) fn default_servers() -> Result<()> {
    prerequisites::require(&[prerequisites::SERVERS])?;
    screen::step("fetch PostgreSQL and Kafka (once)", || {
        let cache = Cache::open()?;
        maven::postgres(&cache, postgres::POSTGRES_VERSION)?;
        ClassPath::kafka(&cache).map(drop)
    })
}

/// Fetches the other releases, the peers and the consumers of the default tests.
pub(crate) fn test_servers() -> Result<()> {
    default_servers()?;
    screen::step("fetch the other test servers (once)", || {
        let cache = &Cache::open()?;
        for version in postgres::VERSIONS {
            maven::postgres(cache, version)?;
        }
        maven::kafka_with_zookeeper(cache, kafka::V2_5)?;
        maven::old_kafka(cache, old_kafka::V0_10)?;
        ClassPath::old_kafka(cache, old_kafka::V0_10)?;

        maven::debezium(cache, "postgres", maven::DEBEZIUM_VERSION)?;
        maven::debezium(cache, "jdbc", maven::JDBC_SINK_VERSION)?;
        maven::avro_converter(cache)?;
        maven::mirror(cache)?;
        maven::registry(cache)?;

        ClassPath::applications(cache)?;
        ClassPath::dts(cache)?;
        ClassPath::formats(cache)?;
        ClassPath::mail(cache).map(drop)
    })
}

/// Fetches the brokers that only variants use.
pub(crate) fn variant_servers() -> Result<()> {
    screen::step("fetch further Kafka releases (once)", || {
        let cache = &Cache::open()?;
        maven::old_kafka(cache, old_kafka::V1_0)?;
        maven::kafka_with_zookeeper(cache, kafka::V2_8)?;
        maven::kafka_with_zookeeper(cache, kafka::V3_9)?;
        maven::kafka(cache, kafka::V4_1).map(drop)
    })
}
