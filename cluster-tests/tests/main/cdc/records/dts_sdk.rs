//! Reads every PostgreSQL type with the Alibaba Cloud DTS consumer SDK and compares the values with
//! the source.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use postgres::Client;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::corpus::{self, COLUMNS};
use tidewire_testbed::dts_reader::{DtsReader, SdkImage, SdkRecord, SdkValue};
use tidewire_testbed::oracle::dts_avro::{DeliveredChange, DtsAvro};
use tidewire_testbed::oracle::{Datum, Prover, Row};

#[test(main_path, guarantee = "The DTS SDK reads every PostgreSQL type")]
fn dts_sdk_reads_every_type() {
    let mut task = CdcTask::named("types").tables(&[corpus::TABLE], corpus::create).start();
    corpus::change(&mut task.client).unwrap();
    let types = type_oids(&mut task.client).unwrap();
    let (changes, keys) = task.expected_changes().unwrap();
    // The oracle itself must have decoded every column.
    assert_eq!(changes.len(), 3 + 2 + 3 + 3);
    let nulls = changes[2].after.as_ref().unwrap();
    assert_eq!([nulls.len(), types.len()], [COLUMNS.len() + 2; 2]);
    assert!(nulls.iter().skip(1).all(|(_, datum)| *datum == Datum::Null));

    let avro = DtsAvro::new().unwrap();
    let decoder = avro.decoder().unwrap();
    let mut prover = Prover::new(&changes, &keys, 4);
    let mut sdk = DtsReader::start().unwrap();
    for record in kafka().records("types") {
        let delivered = prover.record(&record, &decoder).unwrap();
        let actual = sdk.read(record.value.as_deref().unwrap()).unwrap();
        check_record(&delivered, &actual, &types).context(actual.operation).unwrap();
    }
    let proof = prover.finish();
    assert!(proof.holds(), "{proof}");
}

/// Returns each column's type OID, resolving domains to their base type.
fn type_oids(client: &mut Client) -> Result<BTreeMap<String, u32>> {
    let rows = client.query(
        "SELECT a.attname::text, CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.oid END \
         FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid \
         WHERE a.attrelid = $1::text::regclass AND a.attnum > 0",
        &[&corpus::TABLE],
    )?;
    Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
}

/// Checks that the SDK and the oracle decode a record identically.
fn check_record(
    delivered: &DeliveredChange,
    actual: &SdkRecord,
    types: &BTreeMap<String, u32>,
) -> Result<()> {
    if let Some(exception) = &actual.exception {
        bail!("the SDK throws {}", exception.lines().take(4).collect::<Vec<_>>().join(" | "));
    }
    let operation = format!("{:?}", delivered.operation).to_uppercase();
    ensure!(actual.operation == operation, "operation {}", actual.operation);
    ensure!(actual.table.as_deref() == Some("corpus"), "table {:?}", actual.table);
    ensure!(actual.fields.len() == types.len(), "{} fields", actual.fields.len());
    for field in &actual.fields {
        ensure!(types.get(&field.name) == Some(&field.type_number), "type of {field:?}");
        ensure!(field.primary == (field.name == "id"), "key of {field:?}");
    }
    check_image(delivered.before.as_ref(), actual.before.as_ref()).context("before")?;
    check_image(delivered.after.as_ref(), actual.after.as_ref()).context("after")
}

fn check_image(row: Option<&Row>, image: Option<&SdkImage>) -> Result<()> {
    let (Some(row), Some(image)) = (row, image) else {
        ensure!(row.is_none() == image.is_none(), "an image is missing");
        return Ok(());
    };
    for (name, datum) in row {
        let value = image.get(&**name).with_context(|| format!("no value of {name}"))?;
        ensure!(values_agree(datum, value.as_ref())?, "{name}: {value:?} instead of {datum:?}");
    }
    Ok(())
}

fn values_agree(datum: &Datum, value: Option<&SdkValue>) -> Result<bool> {
    let Some(value) = value else { return Ok(*datum == Datum::Null) };
    let sdk_text = value.text.as_deref().unwrap_or_default();
    Ok(match (datum, value.kind.as_str()) {
        (Datum::Missing, kind) => kind == "NONE",
        (Datum::Float(number), "FLOAT_NUMERIC") => {
            let actual: f64 = sdk_text.parse()?;
            actual == *number || (actual.is_nan() && number.is_nan())
        }
        (Datum::Text(text), "DATETIME") => same_time(text, sdk_text),
        (Datum::Text(text), "BINARY_ENCODING_OBJECT") => {
            let actual = sdk_text.to_lowercase();
            text.strip_prefix("\\x").map_or_else(|| hexadecimal(text), str::to_owned) == actual
        }
        (Datum::Text(text), _) => **text == *sdk_text,
        _ => false,
    })
}

fn hexadecimal(text: &str) -> String {
    text.bytes().map(|byte| format!("{byte:02x}")).collect()
}

/// Compares timestamps, ignoring the time zone, which the SDK omits, and trailing fractional zeros,
/// which PostgreSQL omits.
fn same_time(text: &str, sdk_text: &str) -> bool {
    let (date, time) = match text.split_once(' ') {
        Some((date, time)) => (date, time),
        None if text.contains(':') => ("", text),
        None => (text, ""),
    };
    let time = time.split(['+', '-']).next().unwrap_or_default();
    let sdk_text = match sdk_text.split_once('.') {
        Some(_) => sdk_text.trim_end_matches('0').trim_end_matches('.'),
        None => sdk_text,
    };
    sdk_text == format!("{date} {time}").trim()
}
