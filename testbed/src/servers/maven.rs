//! Downloads servers and client libraries with Maven.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::cache::Cache;
use crate::{process, tools};

/// The Kafka version of brokers, admin client and reader.
pub const KAFKA_VERSION: &str = "4.4.0";

/// The version of MirrorMaker 2. Maven Central has no `connect-mirror` 4.4.0.
const MIRROR_VERSION: &str = "4.3.2";

/// The version of Debezium that `debezium_json` is compared with.
pub const DEBEZIUM_VERSION: &str = "3.7.0.Final";

/// The version of Debezium's JDBC sink.
pub const JDBC_SINK_VERSION: &str = "3.3.1.Final";

/// A library with its coordinates `group:artifact:version`.
type Coordinates<'a> = &'a str;

/// Returns the jar directory for the broker, tools and clients of Kafka 4.0 or later.
pub fn kafka(cache: &Cache, version: &str) -> Result<PathBuf> {
    let broker = format!("org.apache.kafka:kafka_2.13:{version}");
    let tools = format!("org.apache.kafka:kafka-tools:{version}");
    jars(cache, &format!("kafka-{version}"), &[&broker, &tools, "org.slf4j:slf4j-simple:1.7.36"])
}

/// Returns the jar directory for a Kafka 2.5 to 3.9 broker and its ZooKeeper.
pub fn kafka_with_zookeeper(cache: &Cache, version: &str) -> Result<PathBuf> {
    let broker = format!("org.apache.kafka:kafka_2.13:{version}");
    jars(cache, &format!("kafka-{version}"), &[&broker, "org.slf4j:slf4j-simple:1.7.36"])
}

/// Returns the jar directory for a broker older than Kafka 2.5 and its ZooKeeper.
pub fn old_kafka(cache: &Cache, version: &str) -> Result<PathBuf> {
    let broker = format!("org.apache.kafka:kafka_2.11:{version}");
    // Kafka 0.10 needs JAXB, which was removed in Java 11.
    let mut artifacts = vec![broker.as_str(), "javax.xml.bind:jaxb-api:2.3.1"];
    if version.starts_with("2.") {
        // The ZooKeeper bundled with this release does not start on current JVMs.
        artifacts.splice(
            0..0,
            [
                "org.apache.zookeeper:zookeeper:3.5.10",
                "org.apache.zookeeper:zookeeper-jute:3.5.10",
                "org.apache.yetus:audience-annotations:0.5.0",
                "org.slf4j:slf4j-log4j12:1.7.21",
                "log4j:log4j:1.2.17",
            ],
        );
    }
    jars(cache, &format!("kafka-{version}"), &artifacts)
}

/// Returns the jar directory for the Alibaba Cloud DTS consumer SDK. It needs a separate class path
/// because it uses older versions of Kafka's dependencies.
pub fn dts_sdk(cache: &Cache) -> Result<PathBuf> {
    jars(cache, "dts-sdk-2.0.0", &["com.aliyun.dts:dts-new-subscribe-sdk:2.0.0"])
}

/// Returns the jar directory for Kafka Connect and one of Debezium's connectors, such as
/// `postgres`.
pub fn debezium(cache: &Cache, connector: &str, version: &str) -> Result<PathBuf> {
    // Maven resolves version conflicts in favour of the dependency listed first.
    let connect = ["connect-runtime", "connect-json", "connect-api", "kafka-clients"]
        .map(|name| format!("org.apache.kafka:{name}:{KAFKA_VERSION}"));
    let plugin = format!("io.debezium:debezium-connector-{connector}:{version}");
    let logging = "org.apache.logging.log4j:log4j-slf4j-impl:2.24.3";
    let [runtime, json, api, clients] = &connect;
    let artifacts = [runtime, json, api, clients, plugin.as_str(), logging];
    jars(cache, &format!("debezium-{connector}-{version}-kafka-{KAFKA_VERSION}"), &artifacts)
}

/// Returns the jar directory for Apicurio's Avro converter.
pub fn avro_converter(cache: &Cache) -> Result<PathBuf> {
    jars(
        cache,
        "avro-converter-2.6.13",
        &["io.apicurio:apicurio-registry-utils-converter:2.6.13.Final"],
    )
}

/// Returns the executable jar of Apicurio Registry.
pub fn registry(cache: &Cache) -> Result<PathBuf> {
    let folder = cache.entry("registry-2.3.1", |into| {
        copy("io.apicurio:apicurio-registry-app:2.3.1.Final:tar.gz:all", into)?;
        let archive = only_file(into, "gz")?;
        process::run(Command::new("tar").arg("xzf").arg(&archive).current_dir(into))?;
        Ok(fs::remove_file(archive)?)
    })?;
    only_file(&folder, "jar")
}

/// Returns the jar directory for Kafka Streams.
pub fn streams(cache: &Cache) -> Result<PathBuf> {
    let streams = format!("org.apache.kafka:kafka-streams:{KAFKA_VERSION}");
    jars(cache, &format!("streams-{KAFKA_VERSION}"), &[&streams, "org.slf4j:slf4j-simple:1.7.36"])
}

/// Returns the jar directory for MirrorMaker 2.
pub fn mirror(cache: &Cache) -> Result<PathBuf> {
    let artifacts = ["connect-mirror", "connect-runtime", "connect-json", "connect-api"]
        .map(|name| format!("org.apache.kafka:{name}:{MIRROR_VERSION}"));
    let mut artifacts: Vec<_> = artifacts.iter().map(String::as_str).collect();
    artifacts.push("org.apache.logging.log4j:log4j-slf4j-impl:2.24.3");
    jars(cache, &format!("mirror-{MIRROR_VERSION}"), &artifacts)
}

/// Returns the jar directory for Canal's client library and Flink's JSON formats.
pub fn formats(cache: &Cache) -> Result<PathBuf> {
    let artifacts = [
        "org.apache.flink:flink-json:2.1.0",
        "org.apache.flink:flink-table-runtime:2.1.0",
        "com.alibaba.otter:canal.protocol:1.1.8",
    ];
    jars(cache, "formats-flink-2.1.0-canal-1.1.8", &artifacts)
}

/// Returns the jar directory for Flink SQL with its Kafka connector.
pub fn flink(cache: &Cache) -> Result<PathBuf> {
    let artifacts = [
        "org.apache.flink:flink-clients:2.2.0",
        "org.apache.flink:flink-table-api-java-bridge:2.2.0",
        "org.apache.flink:flink-table-planner-loader:2.2.0",
        "org.apache.flink:flink-table-runtime:2.2.0",
        "org.apache.flink:flink-json:2.2.0",
        "org.apache.flink:flink-connector-base:2.2.0",
        "org.apache.flink:flink-sql-connector-kafka:5.0.0-2.2",
    ];
    jars(cache, "flink-sql-2.2.0", &artifacts)
}

/// Returns the jar directory for Spark SQL with its Kafka source.
pub fn spark(cache: &Cache) -> Result<PathBuf> {
    let artifacts = [
        "org.apache.spark:spark-sql_2.13:4.1.1",
        "org.apache.spark:spark-sql-kafka-0-10_2.13:4.1.1",
    ];
    jars(cache, "spark-sql-4.1.1", &artifacts)
}

/// Returns the jar directory for the SMTP server.
pub fn mail(cache: &Cache) -> Result<PathBuf> {
    jars(cache, "subethasmtp-7.2.2", &["com.github.davidmoten:subethasmtp:7.2.2"])
}

/// Returns a PostgreSQL installation directory containing `bin`, `lib` and `share`.
pub fn postgres(cache: &Cache, version: &str) -> Result<PathBuf> {
    let platform = match (std::env::consts::OS, std::env::consts::ARCH) {
        ("linux", "x86_64") => "linux-amd64",
        ("linux", "aarch64") => "linux-arm64v8",
        ("macos", "x86_64") => "darwin-amd64",
        ("macos", "aarch64") => "darwin-arm64v8",
        (system, processor) => bail!("no PostgreSQL binaries for {system} on {processor}"),
    };
    let artifact = format!("embedded-postgres-binaries-{platform}:{version}");
    cache.entry(&format!("postgres-{version}"), |into| {
        copy(&format!("io.zonky.test.postgres:{artifact}"), into)?;
        let jar = only_file(into, "jar")?;
        process::run(Command::new("jar").arg("xf").arg(&jar).current_dir(into))?;
        let archive = only_file(into, "txz")?;
        process::run(Command::new("tar").arg("xJf").arg(&archive).current_dir(into))?;
        fs::remove_file(jar)?;
        fs::remove_file(archive)?;
        Ok(())
    })
}

fn copy(artifact: &str, into: &Path) -> Result<()> {
    let output = format!("-DoutputDirectory={}", into.display());
    process::run(maven()?.args(["dependency:copy", &format!("-Dartifact={artifact}"), &output]))
        .map(drop)
}

fn jars(cache: &Cache, name: &str, artifacts: &[Coordinates<'_>]) -> Result<PathBuf> {
    cache.entry(name, |into| {
        let pom = into.join("pom.xml");
        fs::write(&pom, project(artifacts)?)?;
        process::run(
            maven()?
                .arg("-f")
                .arg(&pom)
                .args(["dependency:copy-dependencies", "-DincludeScope=runtime"])
                .arg(format!("-DoutputDirectory={}", into.display())),
        )?;
        Ok(())
    })
}

/// Returns a POM that only declares dependencies.
fn project(artifacts: &[Coordinates<'_>]) -> Result<String> {
    let mut dependencies = String::new();
    for coordinates in artifacts {
        let [group, artifact, version] = coordinates.split(':').collect::<Vec<_>>()[..] else {
            bail!("{coordinates} is not group:artifact:version");
        };
        dependencies.push_str(&format!(
            "<dependency><groupId>{group}</groupId><artifactId>{artifact}</artifactId>\
             <version>{version}</version></dependency>"
        ));
    }
    Ok(format!(
        "<project><modelVersion>4.0.0</modelVersion><groupId>tidewire</groupId>\
         <artifactId>testbed</artifactId><version>1</version><packaging>pom</packaging>\
         <dependencies>{dependencies}</dependencies></project>"
    ))
}

fn maven() -> Result<Command> {
    let mut command = tools::require("mvn", "apt install maven")?;
    command.args(["-q", "-B"]);
    Ok(command)
}

fn only_file(folder: &Path, extension: &str) -> Result<PathBuf> {
    fs::read_dir(folder)?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .find(|path| path.extension().is_some_and(|found| found == extension))
        .with_context(|| format!("no .{extension} file in {}", folder.display()))
}
