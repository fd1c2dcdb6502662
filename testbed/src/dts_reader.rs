//! Decodes records with the official Alibaba Cloud DTS consumer SDK.

use std::collections::BTreeMap;

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use crate::json_lines::JsonLines;
use crate::servers::cache::Cache;
use crate::servers::java::ClassPath;

/// A column as the SDK's schema describes it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct SdkField {
    /// The column's name.
    pub name: String,
    /// The PostgreSQL type OID.
    #[serde(rename = "type")]
    pub type_number: u32,
    /// Whether the SDK treats the column as part of the primary key.
    pub primary: bool,
    /// Whether the SDK treats the column as part of a unique key.
    pub unique: bool,
}

/// A value decoded by the SDK.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct SdkValue {
    /// The SDK's value type, or `NONE` if the value is absent from the image.
    pub kind: String,
    /// The SDK's text representation.
    pub text: Option<String>,
}

/// A row image keyed by column name. `None` is SQL NULL.
pub type SdkImage = BTreeMap<String, Option<SdkValue>>;

/// A record decoded by the SDK.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct SdkRecord {
    /// `INSERT`, `UPDATE`, `DELETE`, `DDL` …
    pub operation: String,
    /// The database's name.
    pub database: Option<String>,
    /// The SDK's schema name, which repeats the database name.
    pub schema: Option<String>,
    /// The table's name.
    pub table: Option<String>,
    /// The columns in the record's order.
    pub fields: Vec<SdkField>,
    /// The row before.
    pub before: Option<SdkImage>,
    /// The row after.
    pub after: Option<SdkImage>,
    /// The stack trace, if the SDK rejected the record.
    pub exception: Option<String>,
}

/// A Java process that runs the SDK.
#[derive(Debug)]
pub struct DtsReader(JsonLines);

impl DtsReader {
    /// Starts the process.
    pub fn start() -> Result<Self> {
        let classes = ClassPath::dts(&Cache::open()?)?;
        let mut command = classes.java();
        // The SDK reads dates with an internal class of the JDK.
        command.args([
            "-Xmx256m",
            "-XX:TieredStopAtLevel=1",
            "--add-exports=java.base/sun.util.calendar=ALL-UNNAMED",
            "DtsReader",
        ]);
        JsonLines::spawn(&mut command, None).map(Self)
    }

    /// Decodes one record value. SDK errors are returned in [`SdkRecord::exception`].
    pub fn read(&mut self, value: &[u8]) -> Result<SdkRecord> {
        self.0.request(&STANDARD.encode(value))
    }
}
