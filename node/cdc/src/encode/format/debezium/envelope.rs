//! The fields of a change event besides its rows: their schemas and their values.

use tidewire_shared::Lsn;
use tidewire_shared::documents::spec::{AddedField, LsnMode};

use super::connect::{ConnectSchema, ConnectType};
use super::profile::{DebeziumBehaviour, DebeziumProfile};
use super::schema::enumeration;
use crate::encode::columns::quoted;
use crate::encode::row::OutputRow;
use crate::encode::{json, text};
use crate::tables::relation::Relation;
use crate::values::change::{ChangeOperation, SnapshotPlace, Transaction, TransactionKind};

/// A field of a change event besides its rows. The variants are in the order of
/// [`AddedField::PATHS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::VariantArray)]
pub(super) enum EnvelopeField {
    Op,
    NowMs,
    NowUs,
    NowNs,
    Version,
    Connector,
    Name,
    CommitMs,
    Snapshot,
    Database,
    Sequence,
    CommitUs,
    CommitNs,
    SchemaName,
    Table,
    Xid,
    Lsn,
    Xmin,
    Origin,
    OriginLsn,
    TransactionId,
    TotalOrder,
    TableOrder,
}

impl EnvelopeField {
    /// Returns the fields that records have, with their paths.
    pub(super) fn all(profile: &DebeziumProfile) -> impl Iterator<Item = (&'static str, Self)> {
        let all = AddedField::PATHS
            .into_iter()
            .zip(<Self as strum::VariantArray>::VARIANTS.iter().copied());
        all.filter(|(_, field)| {
            profile.has(DebeziumBehaviour::Origin)
                || !matches!(field, Self::Origin | Self::OriginLsn)
        })
    }

    pub(super) fn schema(self, profile: &DebeziumProfile) -> ConnectSchema {
        match self {
            Self::Op
            | Self::Version
            | Self::Connector
            | Self::Name
            | Self::Database
            | Self::SchemaName
            | Self::Table
            | Self::TransactionId => ConnectType::String.required(),
            Self::CommitMs | Self::TotalOrder | Self::TableOrder => ConnectType::Int64.required(),
            Self::Sequence | Self::Origin => ConnectType::String.optional(),
            Self::Snapshot => {
                let labels = if profile.has(DebeziumBehaviour::AllSnapshotMarks) {
                    "true,first,first_in_data_collection,last_in_data_collection,last,false,incremental"
                } else {
                    "true,last,false,incremental"
                };
                ConnectSchema {
                    default: Some(quoted("false")),
                    ..enumeration(labels).optional_if(true)
                }
            }
            _ => ConnectType::Int64.optional(),
        }
    }
}

/// The members of an object.
#[derive(Debug, Default)]
struct Members {
    /// The members whose values vary, each with the text that precedes its value.
    varying: Vec<(Vec<u8>, EnvelopeField)>,
    /// The text after the last of those values.
    end: Vec<u8>,
}

fn members<'p>(
    profile: &'p DebeziumProfile,
    parent: &'p str,
) -> impl Iterator<Item = (&'static str, EnvelopeField)> + 'p {
    EnvelopeField::all(profile)
        .filter_map(move |(path, field)| Some((path.strip_prefix(parent)?, field)))
}

impl Members {
    /// Writes the names, and the values that `envelope` has for all records.
    fn new(profile: &DebeziumProfile, parent: &str, envelope: &EnvelopeWriter) -> Self {
        let mut varying = Vec::new();
        let mut text = Vec::new();
        for (index, (name, field)) in members(profile, parent).enumerate() {
            text.push(if index == 0 { b'{' } else { b',' });
            json::name(&mut text, name);
            match envelope.constant(field) {
                Some(value) => text.extend_from_slice(value),
                None => varying.push((std::mem::take(&mut text), field)),
            }
        }
        text.push(b'}');
        Self { varying, end: text }
    }
}

fn structure(profile: &DebeziumProfile, parent: &str) -> ConnectSchema {
    ConnectSchema::structure(
        members(profile, parent).map(|(name, field)| (name, field.schema(profile))),
    )
}

pub(super) fn source_schema(profile: &DebeziumProfile) -> ConnectSchema {
    let source = structure(profile, "source.").named("io.debezium.connector.postgresql.Source");
    ConnectSchema {
        version: profile.has(DebeziumBehaviour::VersionedSource).then_some(1),
        ..source
    }
}

pub(super) fn transaction_schema(profile: &DebeziumProfile) -> ConnectSchema {
    structure(profile, "transaction.").named("event.block").version(1).optional_if(true)
}

/// The quoted names of a table.
#[derive(Debug)]
pub(super) struct QuotedNames {
    database: Vec<u8>,
    schema: Vec<u8>,
    table: Vec<u8>,
}

impl QuotedNames {
    pub(super) fn new(database: &str, relation: &Relation) -> Self {
        let name = &relation.out_name;
        Self {
            database: quoted(relation.database(database)),
            schema: quoted(&name.schema),
            table: quoted(&name.table),
        }
    }
}

/// A time as decimal digits, in each unit.
#[derive(Debug, Default)]
struct Time {
    millis: Vec<u8>,
    micros: Vec<u8>,
    nanos: Vec<u8>,
}

impl Time {
    fn set(&mut self, micros: i64) {
        self.millis.clear();
        text::number(&mut self.millis, micros.div_euclid(1_000));
        self.micros.clear();
        text::number(&mut self.micros, micros);
        self.nanos.clear();
        text::number(&mut self.nanos, i128::from(micros) * 1_000);
    }
}

/// Writes the fields, caching the values that a batch or transaction shares.
#[derive(Debug, Default)]
pub(super) struct EnvelopeWriter {
    reproduces_debezium: bool,
    has_rising_lsn: bool,
    /// Whether a change has `snapshot: null`, because Debezium leaves it to the default.
    omits_snapshot: bool,
    version: Vec<u8>,
    name: Vec<u8>,
    source: Members,
    transaction: Members,
    now: Time,
    /// The members with `now` that end a change event, and its closing brace.
    end: Vec<u8>,
    commit: Time,
}

impl EnvelopeWriter {
    pub(super) fn new(profile: &DebeziumProfile) -> Self {
        let version = profile
            .options
            .debezium_version
            .map_or_else(|| env!("CARGO_PKG_VERSION").to_owned(), String::from);
        let envelope = Self {
            reproduces_debezium: profile.reproduces_debezium(),
            has_rising_lsn: profile.options.lsn == LsnMode::Rising,
            omits_snapshot: profile.reproduces_debezium() && !profile.null_as_default(),
            version: quoted(&version),
            name: quoted(profile.prefix()),
            ..Self::default()
        };
        Self {
            source: Members::new(profile, "source.", &envelope),
            transaction: Members::new(profile, "transaction.", &envelope),
            ..envelope
        }
    }

    /// Returns the value of a field that is the same in all records of the task.
    fn constant(&self, field: EnvelopeField) -> Option<&[u8]> {
        match field {
            EnvelopeField::Version => Some(&self.version),
            EnvelopeField::Connector => Some(b"\"postgresql\""),
            EnvelopeField::Name => Some(&self.name),
            EnvelopeField::Xmin => Some(b"null"),
            EnvelopeField::Origin | EnvelopeField::OriginLsn if !self.reproduces_debezium => {
                Some(b"null")
            }
            _ => None,
        }
    }

    pub(super) fn begin_batch(&mut self, now_us: i64) {
        self.now.set(now_us);
        self.end.clear();
        let Time { millis, micros, nanos } = &self.now;
        for (name, time) in [("ts_ms", millis), ("ts_us", micros), ("ts_ns", nanos)] {
            json::member(&mut self.end, name).extend_from_slice(time);
        }
        self.end.push(b'}');
    }

    pub(super) fn begin_transaction(&mut self, transaction: &Transaction) {
        self.commit.set(transaction.commit_time_us);
    }

    pub(super) fn now_ms(&self) -> &[u8] {
        &self.now.millis
    }

    /// Writes the member `source`, after a comma.
    #[inline]
    pub(super) fn write_source(&self, out: &mut Vec<u8>, names: &QuotedNames, row: &OutputRow<'_>) {
        out.extend_from_slice(b",\"source\":");
        self.write_object(out, &self.source, names, row);
    }

    /// Writes the member `transaction`, after a comma.
    #[inline]
    pub(super) fn write_transaction(
        &self,
        out: &mut Vec<u8>,
        names: &QuotedNames,
        row: &OutputRow<'_>,
    ) {
        out.extend_from_slice(b",\"transaction\":");
        match row.order {
            Some(_) => self.write_object(out, &self.transaction, names, row),
            None => out.extend_from_slice(b"null"),
        }
    }

    /// Writes the members that end a change event, and its closing brace.
    #[inline]
    pub(super) fn write_end(&self, out: &mut Vec<u8>, row: &OutputRow<'_>) {
        out.extend_from_slice(b",\"op\":");
        out.extend_from_slice(operation(row));
        out.extend_from_slice(&self.end);
    }

    #[inline]
    fn write_object(
        &self,
        out: &mut Vec<u8>,
        members: &Members,
        names: &QuotedNames,
        row: &OutputRow<'_>,
    ) {
        for (prefix, field) in &members.varying {
            out.extend_from_slice(prefix);
            self.write(out, *field, names, row);
        }
        out.extend_from_slice(&members.end);
    }

    /// Writes the value of one field.
    #[inline]
    pub(super) fn write(
        &self,
        out: &mut Vec<u8>,
        field: EnvelopeField,
        names: &QuotedNames,
        row: &OutputRow<'_>,
    ) {
        let transaction = row.transaction;
        let origin = if self.reproduces_debezium { transaction.origin.as_ref() } else { None };
        let is_incremental = transaction.is_snapshot()
            && (!self.reproduces_debezium || row.change.place == SnapshotPlace::Incremental);

        let text: &[u8] = match field {
            EnvelopeField::Op => operation(row),
            EnvelopeField::NowMs => &self.now.millis,
            EnvelopeField::NowUs => &self.now.micros,
            EnvelopeField::NowNs => &self.now.nanos,
            EnvelopeField::Version
            | EnvelopeField::Connector
            | EnvelopeField::Name
            | EnvelopeField::Xmin => self.constant(field).unwrap_or_default(),
            EnvelopeField::CommitMs => &self.commit.millis,
            EnvelopeField::CommitUs => &self.commit.micros,
            EnvelopeField::CommitNs => &self.commit.nanos,
            EnvelopeField::Snapshot if is_incremental => b"\"incremental\"",
            EnvelopeField::Snapshot if transaction.is_snapshot() => {
                return json::string(out, <&str>::from(row.change.place).as_bytes());
            }
            EnvelopeField::Snapshot if self.omits_snapshot => b"null",
            EnvelopeField::Snapshot => b"\"false\"",
            EnvelopeField::Database => &names.database,
            EnvelopeField::SchemaName => &names.schema,
            EnvelopeField::Table => &names.table,
            EnvelopeField::Sequence => return self.write_sequence(out, row, is_incremental),
            EnvelopeField::Lsn if self.has_rising_lsn => {
                return text::number(out, self.rising_lsn(row));
            }
            EnvelopeField::Xid | EnvelopeField::Lsn if is_incremental => b"null",
            EnvelopeField::Xid => match transaction.kind {
                TransactionKind::Committed => return text::number(out, transaction.xid.0),
                TransactionKind::Snapshot { xid, .. } => return text::number(out, xid.0),
                TransactionKind::Message => b"null",
            },
            EnvelopeField::Lsn => {
                let lsn =
                    if self.reproduces_debezium { row.change.lsn } else { transaction.final_lsn };
                return text::number(out, lsn.0);
            }
            EnvelopeField::Origin | EnvelopeField::OriginLsn => match (origin, field) {
                (Some(origin), EnvelopeField::Origin) => {
                    return json::string(out, origin.name.as_bytes());
                }
                (Some(origin), _) => return text::number(out, origin.lsn.0),
                (None, _) => b"null",
            },
            EnvelopeField::TransactionId
            | EnvelopeField::TotalOrder
            | EnvelopeField::TableOrder => match (row.order, field) {
                (Some(_), EnvelopeField::TransactionId) => {
                    return transaction_id(out, transaction, row.change.lsn);
                }
                (Some(order), EnvelopeField::TotalOrder) => return text::number(out, order.total),
                (Some(order), _) => return text::number(out, order.in_table),
                (None, _) => b"null",
            },
        };
        out.extend_from_slice(text);
    }

    /// Returns `source.lsn` under `format.lsn: rising`.
    fn rising_lsn(&self, row: &OutputRow<'_>) -> u64 {
        match row.transaction.kind {
            _ if !self.reproduces_debezium => row.version,
            // Later changes carry their own LSNs, so a snapshot row gets an LSN below theirs, and a
            // repair's delete gets an LSN below the row's.
            TransactionKind::Snapshot { begun_at, .. } => {
                begun_at.0.saturating_sub(if row.has_new() { 1 } else { 2 })
            }
            _ => row.change.lsn.0,
        }
    }

    /// Writes two numbers that order the changes, as a JSON array in a string.
    fn write_sequence(&self, out: &mut Vec<u8>, row: &OutputRow<'_>, is_incremental: bool) {
        let transaction = row.transaction;
        let (first, second) = if !self.reproduces_debezium {
            (Some(transaction.final_lsn), row.change.sequence)
        } else if transaction.is_snapshot() && !is_incremental {
            (None, row.change.lsn.0)
        } else {
            (transaction.previous_commit, row.change.lsn.0)
        };
        match first {
            Some(first) => {
                out.extend_from_slice(b"\"[\\\"");
                text::number(out, first.0);
                out.extend_from_slice(b"\\\",\\\"");
            }
            None => out.extend_from_slice(b"\"[null,\\\""),
        }
        text::number(out, second);
        out.extend_from_slice(b"\\\"]\"");
    }
}

fn operation(row: &OutputRow<'_>) -> &'static [u8] {
    match row.operation {
        _ if row.marked => b"\"r\"",
        ChangeOperation::Insert => b"\"c\"",
        ChangeOperation::Update => b"\"u\"",
        ChangeOperation::Delete => b"\"d\"",
        ChangeOperation::Truncate => b"\"t\"",
    }
}

/// Writes `"XID:LSN"`.
pub(super) fn transaction_id(out: &mut Vec<u8>, transaction: &Transaction, lsn: Lsn) {
    out.push(b'"');
    text::number(out, transaction.xid.0);
    out.push(b':');
    text::number(out, lsn.0);
    out.push(b'"');
}
