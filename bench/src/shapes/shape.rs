//! The tables and the changes of each shape.

use std::time::Duration;

use anyhow::Result;
use postgres::Client;

use crate::snapshot::{Key, fill};

const MILLION: u32 = 1_000_000;

/// Gives each row 8 kB of JSON that stays out of line after compression.
const DOCUMENTS: &str = "UPDATE orders SET payload = (SELECT jsonb_agg(jsonb_build_object( \
    'sku', md5((id * 100 + line)::text), 'count', line, 'note', left(md5((-id * 100 - line)::text), 15))) \
    FROM generate_series(1, 100) AS line)";
const DOCUMENT_UPDATES: &str = "DO $$ BEGIN FOR t IN 0..999 LOOP \
    UPDATE orders SET amount = t WHERE id BETWEEN t % 50 * 100 + 1 AND t % 50 * 100 + 100; \
    COMMIT; END LOOP; END $$";
/// Their values do not fit the cache of fetched values. Every round updates the same rows.
const SCATTERED_UPDATES: &str = "DO $$ BEGIN FOR t IN 1..100000 LOOP SET LOCAL synchronous_commit = off; \
    UPDATE orders SET amount = t WHERE id = abs(hashint4(t) % 25000) + 1; \
    COMMIT; END LOOP; END $$";
/// Prepares a session for [`inserts`].
pub(super) const INSERT_PREPARATION: &str = "CREATE SEQUENCE ids START 1000001; \
    CREATE TEMP TABLE first_rows AS TABLE orders ORDER BY id LIMIT 100";

/// Returns a statement that inserts `rows` rows, by repeating the first 100 in each transaction.
pub(super) fn inserts(rows: u32) -> String {
    format!(
        "DO $$ BEGIN FOR t IN 1..{rows} / 100 LOOP SET LOCAL synchronous_commit = off; \
         INSERT INTO orders \
         SELECT nextval('ids'), customer_id, amount, status, note, payload FROM first_rows; \
         COMMIT; END LOOP; END $$"
    )
}

/// A kind of database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Shape {
    /// A snapshot of 100 tables of 100 rows, 20 ms of round trip away.
    FarTables,
    /// A snapshot of 500 such tables nearby.
    Tables500,
    /// The same with 1,000.
    Tables1000,
    /// The same with 5,000.
    Tables5000,
    /// A snapshot of 1,000,000 rows with a serial key.
    Serial,
    /// The same with a random uuid key.
    Uuid,
    /// The same with a random, collated text key.
    Text,
    /// The same with a serial key, 60 ms away, with one reader and with four.
    FarTable,
    /// A backlog of 100,000 updates to 5,000 rows, each of which omits 8 kB of JSON.
    Documents,
    /// A backlog of 100,000 such updates to 25,000 rows in random order, each in its own
    /// transaction.
    Scattered,
    /// A backlog of 1,000,000 inserts, in transactions of 100.
    Inserts,
    /// A live transaction of 1,000,000 updates, and then a change to another table.
    Transaction,
}

/// What a tool has to deliver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    Snapshot,
    /// The statements run while the tool is stopped.
    Backlog,
    /// The statements run while it streams.
    Live,
}

pub(super) struct Table {
    pub(super) name: String,
    rows: u32,
    /// The number of records that a run writes.
    pub(super) records: u32,
}

impl Table {
    fn new(name: impl Into<String>, rows: u32) -> Self {
        Self { name: name.into(), rows, records: rows }
    }
}

pub(super) struct Database {
    /// In the order in which they are delivered.
    pub(super) tables: Vec<Table>,
    key: Key,
    /// Runs after the tables are filled.
    preparation: &'static str,
    pub(super) work: Work,
    /// The changes of a run.
    pub(super) statements: Vec<String>,
    pub(super) round_trip: Option<Duration>,
    /// Document keys, with each of which Tidewire is measured too.
    pub(super) settings: &'static [&'static str],
}

impl Shape {
    /// Whether the changes omit values that are stored out of line.
    pub(crate) fn omits_values(self) -> bool {
        matches!(self, Self::Documents | Self::Scattered)
    }

    /// Whether the shape has only the table `orders`, because pgstream writes only one topic.
    pub(crate) fn suits_pgstream(self) -> bool {
        self.database().tables.len() == 1
    }

    pub(super) fn database(self) -> Database {
        let serial = Database {
            tables: vec![Table::new("orders", MILLION)],
            key: Key::Bigint,
            preparation: "",
            work: Work::Snapshot,
            statements: Vec::new(),
            round_trip: None,
            settings: &[],
        };
        let small =
            |count| (0..count).map(|number| Table::new(format!("t{number:04}"), 100)).collect();
        let away = |ms| Some(Duration::from_millis(ms));

        match self {
            Self::FarTables => Database { tables: small(100), round_trip: away(20), ..serial },
            Self::Tables500 => Database { tables: small(500), ..serial },
            Self::Tables1000 => Database { tables: small(1_000), ..serial },
            Self::Tables5000 => Database { tables: small(5_000), ..serial },
            Self::Serial => Database { settings: &["target.compression: lz4"], ..serial },
            Self::Uuid => Database { key: Key::Uuid, ..serial },
            Self::Text => Database { key: Key::Text, ..serial },
            Self::FarTable => {
                Database { round_trip: away(60), settings: &["snapshot.parallelism: 4"], ..serial }
            }
            Self::Documents => Database {
                tables: vec![Table { records: 100_000, ..Table::new("orders", 5_000) }],
                preparation: DOCUMENTS,
                work: Work::Backlog,
                statements: vec![DOCUMENT_UPDATES.into()],
                ..serial
            },
            Self::Scattered => Database {
                tables: vec![Table { records: 100_000, ..Table::new("orders", 25_000) }],
                preparation: DOCUMENTS,
                work: Work::Backlog,
                statements: vec![SCATTERED_UPDATES.into()],
                ..serial
            },
            Self::Inserts => Database {
                tables: vec![Table { records: MILLION, ..Table::new("orders", 100) }],
                preparation: INSERT_PREPARATION,
                work: Work::Backlog,
                statements: vec![inserts(MILLION)],
                ..serial
            },
            Self::Transaction => Database {
                tables: vec![Table::new("orders", MILLION), Table::new("other", 1)],
                work: Work::Live,
                statements: vec![
                    "UPDATE orders SET amount = amount + 1".into(),
                    "UPDATE other SET amount = 1".into(),
                ],
                ..serial
            },
        }
    }
}

impl Database {
    pub(super) fn create(&self, sql: &mut Client) -> Result<()> {
        // Its page visits would count as the tool's.
        sql.batch_execute("ALTER SYSTEM SET autovacuum = off")?;
        sql.batch_execute("SELECT pg_reload_conf()")?;
        for table in &self.tables {
            fill(sql, &table.name, self.key, table.rows.into())?;
        }
        sql.batch_execute(self.preparation)?;
        Ok(sql.batch_execute("ANALYZE")?)
    }
}
