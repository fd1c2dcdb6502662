//! `cargo x parity`: runs Debezium and a `debezium_json` task on the same database and compares
//! their records.

mod compare;
mod exact;
mod explained;
mod fixture;
mod golden;
mod json;
mod variant;

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use postgres::Client;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::document::Document;
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::{
    Connect, DebeziumConnector, Kafka, KafkaOptions, Postgres, PostgresOptions,
};
use tidewire_testbed::wait;

use crate::{cargo, downloads, screen};
use compare::Difference;
use fixture::TABLES;
use variant::{VARIANTS, Variant};

/// Maximum number of unexplained differences printed.
const MAX_PRINTED: usize = 200;
/// Maximum number of characters printed per value.
const MAX_VALUE_CHARS: usize = 90;

#[derive(Args)]
pub(crate) struct ParityArguments {
    /// Compare with `schemas: true`, which embeds a schema in each record
    #[arg(long)]
    schemas: bool,
    /// Regenerate the golden file used by the unit tests
    #[arg(long, conflicts_with = "schemas")]
    golden: bool,
    /// Compare imported tasks, which must equal this release of Debezium, such as 2.7.4.Final.
    /// Repeatable; without options, 2.7 and 3.7 are compared
    #[arg(long, value_name = "VERSION", conflicts_with_all = ["schemas", "golden"])]
    debezium: Vec<String>,
    /// Add PostGIS and pgvector columns to that comparison. Needs micromamba
    #[arg(long, conflicts_with_all = ["schemas", "golden"])]
    extensions: bool,
    /// Draws some tables and settings of that comparison
    #[arg(long, default_value_t = 1, conflicts_with_all = ["schemas", "golden"])]
    seed: u64,
}

/// The running servers, connectors and tasks.
struct Environment {
    // Declared first so that the cluster and Kafka Connect are dropped before their servers.
    cluster: Cluster,
    connect: Connect,
    postgres: Postgres,
    kafka: Kafka,
}

pub(crate) fn run(arguments: &ParityArguments) -> Result<()> {
    if arguments.schemas || arguments.golden {
        return without_version(arguments);
    }
    let mut versions: Vec<_> = arguments.debezium.iter().map(String::as_str).collect();
    if versions.is_empty() {
        without_version(arguments)?;
        versions = vec!["2.7.4.Final", tidewire_testbed::servers::maven::DEBEZIUM_VERSION];
    }
    versions.into_iter().try_for_each(|version| {
        report(&exact::compare(version, arguments.extensions, arguments.seed)?, exact::RULES)
    })
}

/// Compares tasks without `debeziumVersion`, which keep values that Debezium loses.
fn without_version(arguments: &ParityArguments) -> Result<()> {
    let mut environment = Environment::prepare(arguments.schemas)?;
    let mut client = environment.postgres.connect()?;
    if arguments.golden {
        golden::begin(&mut client)?;
    }
    screen::step("run the SQL workload", || fixture::change(&mut client))?;
    let differences = screen::step("read and compare", || environment.compare())?;
    if arguments.golden {
        let variant = VARIANTS.first().context("options")?;
        let records = environment.read(|table| variant.their_topic(table))?;
        let records = TABLES.iter().copied().zip(records).collect();
        golden::write(&mut client, &records, &differences)?;
    }
    report(&differences, explained::RULES)
}

impl Environment {
    fn prepare(schemas: bool) -> Result<Self> {
        downloads::default_servers()?;
        let binary = cargo::build_binary(cargo::Profile::Debug)?;
        let (postgres, kafka) = screen::step("start PostgreSQL and Kafka", || {
            let kafka = thread::spawn(|| Kafka::start(KafkaOptions::default()));
            let postgres = Postgres::start(PostgresOptions::default())?;
            let kafka = kafka.join().map_err(|_| anyhow!("Kafka startup panicked"))??;
            Ok((postgres, kafka))
        })?;

        screen::step("create tables and topics", || {
            fixture::create(&mut postgres.connect()?)?;
            for variant in VARIANTS {
                for table in TABLES {
                    kafka.create_topic(&variant.their_topic(table), 1, &[])?;
                    kafka.create_topic(&variant.our_topic(table), 1, &[])?;
                }
            }
            Ok(())
        })?;

        let connect = screen::step("start Debezium", || {
            let mut connect = start_connectors(&postgres, &kafka, schemas)?;
            until_streaming(&mut postgres.connect()?, &mut connect, VARIANTS.len())?;
            Ok(connect)
        })?;

        let cluster = screen::step("start the tasks", || {
            let options = ClusterOptions { nodes: 1, binary: Some(binary), ..Default::default() };
            let cluster = Cluster::start(options)?;
            for variant in VARIANTS {
                cluster.apply_and_start(document(variant, &postgres, &kafka, schemas))?;
            }
            Ok(cluster)
        })?;

        Ok(Self { cluster, connect, postgres, kafka })
    }

    fn compare(&mut self) -> Result<Vec<Difference>> {
        let mut differences = Vec::new();
        for variant in VARIANTS {
            self.until_finished(variant)?;
            let theirs = self.read(|table| variant.their_topic(table))?;
            let ours = self.read(|table| variant.our_topic(table))?;
            for ((table, theirs), ours) in TABLES.iter().zip(theirs).zip(ours) {
                compare::topics(variant.name, table, &theirs, &ours, &mut differences);
            }
        }
        Ok(differences)
    }

    /// Reads the records of each table's topic.
    fn read(&self, topic: impl Fn(&str) -> String) -> Result<Vec<Vec<Record>>> {
        let topics: Vec<_> = TABLES.iter().map(|table| topic(table)).collect();
        let names: Vec<_> = topics.iter().map(String::as_str).collect();
        let mut by_table = vec![Vec::new(); topics.len()];
        for record in Reader::all(&self.kafka, &names)? {
            let at = topics.iter().position(|topic| *topic == record.topic);
            at.and_then(|at| by_table.get_mut(at))
                .context("received a record from an unexpected topic")?
                .push(record);
        }
        Ok(by_table)
    }

    /// Waits until both Debezium and the task have written their last record.
    fn until_finished(&mut self, variant: &Variant) -> Result<()> {
        let last = TABLES.last().context("tables")?;
        let wait = |topic: &str| {
            Reader::follow(&self.kafka, &[topic])?.take_within(1, Duration::from_secs(90))
        };
        if let Err(missing) = wait(&variant.their_topic(last)) {
            return Err(missing.context(format!("Debezium stopped\n{}", self.connect.log())));
        }
        wait(&variant.our_topic(last)).with_context(|| {
            let task = self.cluster.task(variant.name).unwrap_or_default();
            format!("the task stopped: {task:#}")
        })?;
        Ok(())
    }
}

fn start_connectors(postgres: &Postgres, kafka: &Kafka, schemas: bool) -> Result<Connect> {
    let schemas = schemas.to_string();
    let properties: Vec<_> = VARIANTS.iter().map(|variant| variant.properties(&schemas)).collect();
    let connectors: Vec<_> = VARIANTS
        .iter()
        .zip(&properties)
        .map(|(variant, properties)| DebeziumConnector {
            name: variant.name,
            postgres: postgres.address(),
            tables: TABLES,
            properties,
        })
        .collect();
    Connect::start(kafka, &connectors)
}

fn until_streaming(client: &mut Client, connect: &mut Connect, connectors: usize) -> Result<()> {
    let active = "SELECT count(*) FROM pg_replication_slots WHERE active";
    let expected = i64::try_from(connectors)?;
    wait::until("the connectors are streaming", || {
        let streaming: i64 = client.query_one(active, &[])?.get(0);
        anyhow::Ok(streaming >= expected || !connect.is_running())
    })
    .with_context(|| connect.log())?;
    ensure!(connect.is_running(), "Kafka Connect exited\n{}", connect.log());
    Ok(())
}

fn document(variant: &Variant, postgres: &Postgres, kafka: &Kafka, schemas: bool) -> Document {
    let document = Document::cdc(variant.name, postgres.address(), &kafka.bootstrap());
    let objects = variant.objects().into_iter().enumerate();
    objects.fold(document.format(&variant.format(schemas)), |document, (index, (table, topic))| {
        let operations = format!("objects.{index}.operations: [insert, update, delete, truncate]");
        document.tables(&[table], &topic).with(&operations)
    })
}

/// Prints the differences. Fails if any is unexplained.
fn report(differences: &[Difference], rules: &[explained::Rule]) -> Result<()> {
    let mut explained = BTreeMap::<&str, usize>::new();
    let mut unexplained = Vec::new();
    for difference in differences {
        match difference.reason(rules) {
            Some(reason) => *explained.entry(reason).or_default() += 1,
            None => unexplained.push(difference),
        }
    }

    screen::result(format!("{:>7}  explained difference", "count"))?;
    for (reason, count) in &explained {
        screen::result(format!("{count:>7}  {reason}"))?;
    }

    let mut seen = std::collections::BTreeSet::new();
    for difference in unexplained
        .iter()
        .filter(|difference| {
            seen.insert((
                difference.table.split('/').next(),
                difference.path.replace("before", "after").replace("payload.", ""),
            ))
        })
        .take(MAX_PRINTED)
    {
        screen::result(format_difference(difference))?;
    }

    screen::result(format!("{:>7}  unexplained", unexplained.len()))?;
    ensure!(unexplained.is_empty(), "{} unexplained differences", unexplained.len());
    Ok(())
}

fn format_difference(difference: &Difference) -> String {
    let text = |value: &Option<json::Json>| match value {
        Some(value) => value.to_string().chars().take(MAX_VALUE_CHARS).collect(),
        None => "(absent)".to_owned(),
    };
    let Difference { variant, table, record, path, theirs, ours } = difference;
    format!(
        "{variant} {table} {record} {path}: Debezium {} | Tidewire {}",
        text(theirs),
        text(ours)
    )
}
