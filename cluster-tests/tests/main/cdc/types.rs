//! Reads every PostgreSQL type with the Alibaba Cloud DTS consumer SDK and compares the values with
//! the source.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use postgres::Client;
use tidewire_cluster_tests::{Fixture, kafka, postgres};
use tidewire_testbed::corpus::{COLUMNS, TABLE, change, create};
use tidewire_testbed::dts_reader::{DtsReader, SdkImage, SdkRecord, SdkValue};
use tidewire_testbed::oracle::dts_avro::{DeliveredChange, DtsAvro};
use tidewire_testbed::oracle::{Datum, OracleSlot, Prover, Row};
use tidewire_testbed::reader::Reader;

/// Returns each column's type OID, resolving domains to their base type.
fn type_oids(client: &mut Client) -> Result<BTreeMap<String, u32>> {
    let rows = client.query(
        "SELECT a.attname::text, CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.oid END \
         FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid \
         WHERE a.attrelid = $1::text::regclass AND a.attnum > 0",
        &[&TABLE],
    )?;
    Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
}

#[test]
fn dts_sdk_reads_every_type() {
    let mut fixture = Fixture::with_tables("types", 1, kafka(), &[TABLE], create).unwrap();
    change(&mut fixture.client).unwrap();
    let types = type_oids(&mut fixture.client).unwrap();
    let (changes, keys) = fixture.expected_changes().unwrap();
    assert_eq!(changes.len(), 3 + 2 + 3 + 3);
    let avro = DtsAvro::new().unwrap();
    let decoder = avro.decoder().unwrap();
    let mut prover = Prover::new(&changes, &keys, 4);
    let mut sdk = DtsReader::start().unwrap();
    let mut mismatches = Vec::new();
    for record in Reader::until_end(fixture.kafka, &["types"]).unwrap() {
        let record = record.unwrap();
        let delivered = prover.record(&record, &decoder).unwrap();
        let actual = sdk.read(record.value.as_deref().unwrap()).unwrap();
        if let Err(error) = check_record(&delivered, &actual, &types) {
            mismatches.push(format!("{:?}: {error:#}", delivered.operation));
        }
    }
    let proof = prover.finish();
    assert!(proof.holds(), "{proof}");
    assert_eq!(mismatches, Vec::<String>::new());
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

#[test]
fn oracle_slot_decodes_every_type() {
    let address = postgres().create_database("corpus").unwrap();
    let mut client = address.connect().unwrap();
    create(&mut client).unwrap();
    let mut oracle_slot = OracleSlot::create(&mut client, "truth_corpus", &[TABLE]).unwrap();
    change(&mut client).unwrap();
    let changes = oracle_slot.take(&mut client).unwrap();
    oracle_slot.drop(&mut client).unwrap();
    assert_eq!(changes.len(), 3 + 2 + 3 + 3);
    let empty = changes[2].after.as_ref().unwrap();
    assert_eq!(empty.len(), COLUMNS.len() + 2);
    assert!(empty.iter().skip(1).all(|(_, datum)| *datum == Datum::Null));
    assert_eq!(type_oids(&mut client).unwrap().len(), COLUMNS.len() + 2);
}
