//! The `snapshot` section of a CDC task: which tables have their existing rows delivered, and how.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Period;
use crate::documents::schema::{between, or_none};

/// Settings for delivering the rows that a table already has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Snapshot {
    /// Which tables get a snapshot automatically. Any mode but `never` requires `exactly_once`.
    pub mode: SnapshotMode,
    /// Maximum rows per second that snapshots read from the source. By default, there is no limit.
    #[schemars(range(min = 1))]
    pub rows_per_second: Option<u64>,
    /// How snapshot records are marked.
    pub marker: SnapshotMarker,
    /// What happens when a table changes in a way that the WAL does not carry.
    #[serde(skip_serializing_if = "OnDrift::is_default")]
    #[schemars(!skip_serializing_if)]
    pub on_drift: OnDrift,
    /// With `onDrift: repair`, a table that has more rows only gets a warning. `none` sets no
    /// limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000_000), transform = or_none())]
    pub max_repair_rows: Option<u64>,
    /// Whether a repair also deletes extra rows that another writer may have left in the topic.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub delete_foreign_rows: bool,
    /// How snapshots and repairs are combined with concurrent changes.
    #[serde(skip_serializing_if = "SnapshotMethod::is_default")]
    #[schemars(!skip_serializing_if)]
    pub method: SnapshotMethod,
    /// The number of connections that read rows at the same time, and of threads that encode them.
    /// The default is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 8))]
    pub parallelism: Option<u32>,
    /// How often each table is compared with its topic, beginning after its first snapshot. `none`
    /// turns these comparisons off. Requires `exactly_once`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(transform = between(Period::from_secs(1)..=Period::from_mins(525_600)))]
    #[schemars(transform = or_none())]
    pub verify_interval: Option<Period>,
}

impl Snapshot {
    /// The value of `parallelism`, or its default.
    #[must_use]
    pub fn readers(&self) -> usize {
        self.parallelism.map_or(1, |count| count as usize)
    }

    /// Whether every key has its default value.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Which tables get a snapshot automatically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotMode {
    /// Every table at the first start, and each table that joins the task later.
    Initial,
    /// Only tables that join the task after its first start.
    NewTables,
    /// No table, unless `tidewire task snapshot` requests it.
    #[default]
    Never,
}

/// How snapshots and repairs are combined with concurrent changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotMethod {
    /// Every change is delivered, and consumers must upsert.
    #[default]
    Upsert,
    /// A table with a key and `REPLICA IDENTITY FULL` gets a changelog, in which each old row
    /// equals the previous new row of its key. Other tables get `upsert`, and a large one is read
    /// in page order if that costs less than key order.
    Auto,
}

impl SnapshotMethod {
    /// Whether this is the default value.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// How snapshot records are marked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotMarker {
    /// `INIT` in `dts_avro`, `op: r` in `debezium_json`, and an ordinary insert in other formats.
    #[default]
    Auto,
    /// An ordinary insert in every format.
    Insert,
    /// `INIT`. Only for `dts_avro` and `canal_json`.
    Init,
}

/// What happens when a table changes in a way that the WAL does not carry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnDrift {
    /// The table gets a warning until it is repaired or the warning is dismissed.
    #[default]
    Warn,
    /// The task also repairs a table that has a key. That deletes the rows of a truncated table or
    /// a removed partition from the topic, unless `operations` lacks `delete`. Requires
    /// `exactly_once`.
    Repair,
}

impl OnDrift {
    /// Whether this is the default value.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
