//! Reads the JSON formats with real consumers (Canal's client library, Flink and Kafka's console
//! consumer) and compares the values of every PostgreSQL type with the source.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use postgres::Client;
use serde_json::Value;
use tidewire_cluster_tests::{Fixture, kafka};
use tidewire_testbed::corpus::{self, COLUMNS, TABLE};
use tidewire_testbed::format_reader::FormatReader;
use tidewire_testbed::oracle::dts_avro::DeliveredChange;
use tidewire_testbed::oracle::expected::Change;
use tidewire_testbed::oracle::{Datum, Operation, Prover, Row, flat_json};
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::task::TaskDocument;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a task that writes the corpus to `topic` in another format.
fn start_task(fixture: &Fixture<'_>, topic: &str, format: &str) -> Result<()> {
    fixture.kafka.create_topic(topic, 4, &[])?;
    let document = TaskDocument {
        name: topic,
        postgres: &fixture.address,
        bootstrap: &fixture.kafka.bootstrap(),
        objects: &[(TABLE, topic)],
        format,
        partition: "by_primary_key",
    };
    fixture.cluster.apply_and_start(&document.yaml())
}

#[test]
fn real_consumers_read_every_type_in_each_json_format() {
    let mut fixture =
        Fixture::with_tables("formats", 1, kafka(), &[TABLE], corpus::create).unwrap();
    let formats = [
        ("formats-canal", "canal_json"),
        ("formats-shareplex", "shareplex_json"),
        ("formats-debezium", "debezium_json"),
    ];
    for (topic, format) in formats {
        start_task(&fixture, topic, &format!("{format}, headers: identity")).unwrap();
    }
    for (topic, _) in formats {
        fixture.cluster.wait(topic, "Synchronizing", TIMEOUT).unwrap();
    }
    corpus::change(&mut fixture.client).unwrap();
    let (changes, keys) = fixture.expected_changes().unwrap();
    for (topic, _) in formats {
        fixture.cluster.wait(topic, "caught-up", TIMEOUT).unwrap();
    }
    let proven = |topic: &str, decode: fn(&Record) -> Result<DeliveredChange>| {
        let mut prover = Prover::new(&changes, &keys, 4);
        let read = |record: Result<Record>| {
            let record = record?;
            let delivered = decode(&record)?;
            prover.delivered(&record, &delivered);
            Ok((record, delivered))
        };
        let records: Result<Vec<_>> =
            Reader::until_end(fixture.kafka, &[topic]).unwrap().map(read).collect();
        let records = records.unwrap();
        let proof = prover.finish();
        assert!(proof.holds(), "{topic}: {proof}");
        records
    };
    check_canal(&proven("formats-canal", flat_json::canal)).unwrap();
    let lines = proven("formats-shareplex", flat_json::shareplex);
    check_console_consumer(&fixture, "formats-shareplex", &lines).unwrap();
    check_debezium(&fixture, "formats-debezium", &changes).unwrap();
}

fn names() -> Vec<String> {
    let columns = (0..COLUMNS.len()).map(|number| format!("c{number}"));
    ["id".to_owned(), "o.dd \"Näme".to_owned()].into_iter().chain(columns).collect()
}

/// Checks the records with Canal's client library and Flink's `canal-json` format.
fn check_canal(records: &[(Record, DeliveredChange)]) -> Result<()> {
    let names = names();
    let columns: Vec<_> = names.iter().map(String::as_str).collect();
    let (mut canal, mut flink) =
        (FormatReader::canal()?, FormatReader::flink("canal-json", &columns)?);
    for (record, delivered) in records {
        let value = record.value.as_deref().context("a value")?;
        let actual = canal.read(value)?;
        ensure!(actual == serde_json::from_slice::<Value>(value)?, "Canal sees {actual}");
        let row = if delivered.operation == Operation::Delete {
            &delivered.before
        } else {
            &delivered.after
        };
        ensure!(actual["data"][0] == object(row.as_ref().context("a row")?), "Canal sees {actual}");
        check_flink_rows(delivered, &flink.read(value)?)?;
    }
    Ok(())
}

/// Checks the changelog rows that Flink derives from one change.
fn check_flink_rows(delivered: &DeliveredChange, actual: &Value) -> Result<()> {
    let (before, after) = (delivered.before.as_ref(), delivered.after.as_ref());
    let expected: Vec<_> = match delivered.operation {
        Operation::Insert => vec![("+I", after)],
        Operation::Update => vec![("-U", before), ("+U", after)],
        Operation::Delete => vec![("-D", before)],
        Operation::Truncate => vec![],
    };
    let actual = actual.as_array().context("rows")?;
    ensure!(actual.len() == expected.len(), "Flink sees {actual:?}");
    for (actual, (kind, row)) in actual.iter().zip(expected) {
        ensure!(actual["kind"] == kind, "Flink sees {actual}");
        let row = object(row.context("a row")?);
        ensure!(actual["row"] == row, "Flink sees {actual} instead of {row}");
    }
    Ok(())
}

fn object(row: &Row) -> Value {
    let value = |datum: &Datum| match datum {
        Datum::Text(text) => Value::from(&**text),
        Datum::OneOf(texts) => texts.first().map_or(Value::Null, |text| Value::from(&**text)),
        Datum::Float(number) => Value::from(*number),
        Datum::Null | Datum::Missing | Datum::Opaque => Value::Null,
    };
    row.iter().map(|(name, datum)| (name.to_string(), value(datum))).collect()
}

/// Checks that Flink's `debezium-json` format yields each change once, with the source's key and
/// text values. `cargo x parity` compares the other types against Debezium itself.
fn check_debezium(fixture: &Fixture<'_>, topic: &str, changes: &[Change]) -> Result<()> {
    let names = names();
    let columns: Vec<_> = names.iter().map(String::as_str).collect();
    let mut flink = FormatReader::flink("debezium-json", &columns)?;
    let mut actual = BTreeMap::new();
    for record in Reader::until_end(fixture.kafka, &[topic])? {
        let record = record?;
        let Some(value) = record.value.as_deref() else { continue };
        let header = |name: &str| {
            let value = record.headers.iter().find(|(header, _)| header == name)?.1.as_deref();
            value.and_then(|value| std::str::from_utf8(value).ok()?.parse::<u64>().ok())
        };
        let at = (header("tw.xid").context("xid")?, header("tw.seq").context("number")?);
        let rows = flink.read(value)?;
        actual.entry(at).or_insert_with(Vec::new).extend(rows.as_array().context("rows")?.clone());
    }
    ensure!(actual.len() == changes.len(), "{} changes of {}", actual.len(), changes.len());
    for change in changes {
        let rows = actual.get_mut(&(change.xid.into(), change.number)).context("a change")?;
        // A key change is split across partitions. Sort the old row first.
        rows.sort_by_key(|row| !row["kind"].as_str().is_some_and(|kind| kind.starts_with('-')));
        let images = [("-U", "-D", &change.before), ("+U", "+I", &change.after)];
        let expected: Vec<_> = images.iter().filter(|(_, _, image)| image.is_some()).collect();
        ensure!(rows.len() == expected.len(), "Flink sees {rows:?} of {change:?}");
        for (row, (update, alone, image)) in rows.iter().zip(expected) {
            ensure!(row["kind"] == *update || row["kind"] == *alone, "Flink sees {row}");
            let image = object(image.as_ref().context("an image")?);
            for name in columns.iter().filter(|name| is_text(name)) {
                ensure!(row["row"][name] == image[name], "{name}: Flink sees {}", row["row"][name]);
            }
        }
    }
    Ok(())
}

/// Returns whether every format writes this column in PostgreSQL's text representation.
fn is_text(name: &str) -> bool {
    const TEXTS: [&str; 10] = [
        "text",
        "varchar(20)",
        "char(5)",
        "citext",
        "uuid",
        "json",
        "mood",
        "inet",
        "cidr",
        "int4",
    ];
    let column =
        name.strip_prefix('c').and_then(|number| COLUMNS.get(number.parse::<usize>().ok()?));
    column.is_none_or(|(name, _)| TEXTS.contains(name))
}

/// Checks that Kafka's console consumer prints one line of JSON per record.
fn check_console_consumer(
    fixture: &Fixture<'_>,
    topic: &str,
    records: &[(Record, DeliveredChange)],
) -> Result<()> {
    let output = fixture
        .kafka
        .classes()
        .program("org.apache.kafka.tools.consumer.ConsoleConsumer")
        .args(["--bootstrap-server", &fixture.kafka.bootstrap(), "--topic", topic])
        .args(["--from-beginning", "--isolation-level", "read_committed"])
        .args(["--max-messages", &records.len().to_string(), "--timeout-ms", "20000"])
        .output()?;
    let lines = String::from_utf8(output.stdout)?;
    let mut actual = BTreeMap::new();
    for line in lines.lines() {
        let value: Value = serde_json::from_str(line).with_context(|| line.to_owned())?;
        *actual.entry(value.to_string()).or_insert(0) += 1;
    }
    let mut written = BTreeMap::new();
    for (record, _) in records {
        let value: Value = serde_json::from_slice(record.value.as_deref().unwrap_or_default())?;
        *written.entry(value.to_string()).or_insert(0) += 1;
    }
    ensure!(actual == written, "the console shows {} records of {}", actual.len(), written.len());
    Ok(())
}

/// Truncates are delivered only if `operations` lists them, because some consumers reject them.
#[test]
#[ignore = "long"]
fn canal_accepts_truncate_and_flink_rejects_it() {
    let create = |client: &mut Client| {
        Ok(client.batch_execute("CREATE TABLE public.t (id int PRIMARY KEY)")?)
    };
    let mut fixture = Fixture::with_tables("emptied", 1, kafka(), &["public.t"], create).unwrap();
    let formats = [("emptied-canal", "canal_json"), ("emptied-debezium", "debezium_json")];
    for (topic, format) in formats {
        fixture.kafka.create_topic(topic, 1, &[]).unwrap();
        let document = TaskDocument {
            name: topic,
            postgres: &fixture.address,
            bootstrap: &fixture.kafka.bootstrap(),
            objects: &[("public.t", topic)],
            format,
            partition: "by_primary_key",
        };
        let with_truncates = format!("    topic: {topic}\n    operations: [truncate]\n");
        let yaml = document.yaml().replace(&format!("    topic: {topic}\n"), &with_truncates);
        fixture.cluster.apply_and_start(&yaml).unwrap();
        fixture.cluster.wait(topic, "Synchronizing", TIMEOUT).unwrap();
    }
    fixture.client.batch_execute("TRUNCATE t").unwrap();
    let [canal, debezium] = formats.map(|(topic, _)| {
        fixture.cluster.wait(topic, "caught-up", TIMEOUT).unwrap();
        let mut records = Reader::until_end(fixture.kafka, &[topic]).unwrap();
        records.next().expect("a truncate").unwrap().value.expect("a value")
    });
    assert_eq!(FormatReader::canal().unwrap().read(&canal).unwrap()["type"], "TRUNCATE");
    for (format, value) in [("canal-json", canal), ("debezium-json", debezium)] {
        let refused = FormatReader::flink(format, &["id"]).unwrap().read(&value).unwrap_err();
        assert!(refused.to_string().contains("Corrupt"), "{format}: {refused:#}");
    }
}
