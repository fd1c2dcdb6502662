//! Reads the JSON formats with real consumers (Canal's client library, Flink and Kafka's console
//! consumer) and compares the values of every PostgreSQL type with the source.

use std::collections::BTreeMap;

use anyhow::Context;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::corpus::{self, COLUMNS};
use tidewire_testbed::format_reader::FormatReader;
use tidewire_testbed::oracle::dts_avro::DeliveredChange;
use tidewire_testbed::oracle::{Datum, Operation, Row};

/// Starts a task on the corpus, and changes the corpus.
fn replicate_corpus(name: &str, format: Format, lines: &str) -> CdcTask {
    let task = CdcTask::named(name).tables(&[corpus::TABLE], corpus::create);
    let mut task = task.format(format).with(lines).start();
    corpus::change(&mut task.client).unwrap();
    task
}

fn column_names() -> Vec<String> {
    let columns = (0..COLUMNS.len()).map(|number| format!("c{number}"));
    ["id".to_owned(), "o.dd \"Näme".to_owned()].into_iter().chain(columns).collect()
}

/// Starts Flink's deserializer of `format` for the corpus.
fn flink(format: &str) -> Result<FormatReader> {
    FormatReader::flink(format, &Vec::from_iter(column_names().iter().map(String::as_str)))
}

#[test(main_path, guarantee = "Canal's client and Flink read every PostgreSQL type")]
fn canal_client_and_flink_read_every_type() -> Result<()> {
    let mut task = replicate_corpus("formats-canal", Format::CanalJson, "");
    task.prove()?;
    let (mut canal, mut flink) = (FormatReader::canal()?, flink("canal-json")?);
    let records = kafka().records(&task.name);
    for (record, change) in records.iter().zip(Format::CanalJson.decode(&records)?) {
        let value = record.value.as_deref().context("a value")?;
        let actual = canal.read(value)?;
        assert_eq!(actual, record.json());
        let row =
            if change.operation == Operation::Delete { &change.before } else { &change.after };
        assert_eq!(actual["data"][0], object(row.as_ref().context("a row")?));
        check_flink_rows(&change, &flink.read(value)?)?;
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

/// Flink's `debezium-json` format must yield each change once, with the source's key and text
/// values. `cargo x parity` compares the other types against Debezium itself.
#[test]
fn flink_reads_every_debezium_change() -> Result<()> {
    let without_schemas = "format: {type: debezium_json, headers: identity}";
    let mut task = replicate_corpus("formats-debezium", Format::DebeziumJson, without_schemas);
    let (changes, _) = task.expected_changes()?;
    let mut flink = flink("debezium-json")?;
    let mut actual = BTreeMap::<_, Vec<_>>::new();
    for record in kafka().records(&task.name) {
        let Some(value) = record.value.as_deref() else { continue };
        let identity = ["tw.xid", "tw.seq"].map(|it| record.header(it).unwrap().parse().unwrap());
        actual.entry(identity).or_default().extend(items(&flink.read(value)?).cloned());
    }
    assert_eq!(actual.len(), changes.len());
    for change in changes {
        let rows = actual.get_mut(&[change.xid.into(), change.number]).context("a change")?;
        // A key change is split across partitions. Sort the old row first.
        rows.sort_by_key(|row| !row["kind"].as_str().is_some_and(|kind| kind.starts_with('-')));
        let images = [("-U", "-D", &change.before), ("+U", "+I", &change.after)];
        let expected: Vec<_> = images.iter().filter(|(_, _, image)| image.is_some()).collect();
        ensure!(rows.len() == expected.len(), "Flink sees {rows:?} of {change:?}");
        for (row, (update, alone, image)) in rows.iter().zip(expected) {
            ensure!(row["kind"] == *update || row["kind"] == *alone, "Flink sees {row}");
            let image = object(image.as_ref().context("an image")?);
            for name in column_names().iter().filter(|name| is_text(name)) {
                assert_eq!(row["row"][name], image[name], "{name}");
            }
        }
    }
    Ok(())
}

/// Returns whether every format writes this column in PostgreSQL's text representation.
fn is_text(name: &str) -> bool {
    const TYPES: &str = "text varchar(20) char(5) citext uuid json mood inet cidr int4";
    let column =
        name.strip_prefix('c').and_then(|number| COLUMNS.get(number.parse::<usize>().ok()?));
    column.is_none_or(|(name, _)| TYPES.split(' ').any(|it| it == *name))
}

#[test]
fn console_consumer_prints_one_line_per_shareplex_record() -> Result<()> {
    let mut task = replicate_corpus("formats-shareplex", Format::ShareplexJson, "");
    task.prove()?;
    let mut written = kafka().values(&task.name);
    let output = kafka()
        .classes()
        .program("org.apache.kafka.tools.consumer.ConsoleConsumer")
        .args(["--bootstrap-server", &kafka().bootstrap(), "--topic", &task.name])
        .args(["--from-beginning", "--isolation-level", "read_committed"])
        .args(["--max-messages", &written.len().to_string(), "--timeout-ms", "120000"])
        .output()?;
    let mut lines: Vec<_> = str::from_utf8(&output.stdout)?.lines().collect();
    lines.sort_unstable();
    written.sort_unstable();
    assert_eq!(lines, written);
    Ok(())
}

/// Truncates are delivered only if `operations` lists them, because some consumers reject them.
#[test]
fn canal_accepts_truncate_and_flink_rejects_it() {
    let [canal, debezium] = ["canal", "debezium"].map(|format| {
        let lines = format!("format: {{type: {format}_json}}\nobjects.0.operations: [truncate]");
        let mut task = CdcTask::named(&format!("emptied-{format}")).with(&lines).start();
        task.sql("TRUNCATE t");
        task.catch_up();
        kafka().records(&task.name).remove(0).value.unwrap()
    });
    assert_eq!(FormatReader::canal().unwrap().read(&canal).unwrap()["type"], "TRUNCATE");
    for (format, value) in [("canal-json", canal), ("debezium-json", debezium)] {
        let error = FormatReader::flink(format, &["id"]).unwrap().read(&value).unwrap_err();
        assert!(error.to_string().contains("Corrupt"), "{format}: {error:#}");
    }
}
