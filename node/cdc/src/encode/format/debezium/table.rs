//! Precomputes how the changes of one table become keys and values.

use tidewire_shared::documents::spec::{AddedField, Flatten, FlattenedDelete};
use tidewire_shared::documents::topic_name;

use super::column::DebeziumColumn;
use super::connect::{ConnectSchema, ConnectType, SchemaSerializer};
use super::envelope::{self, EnvelopeField, QuotedNames};
use super::outbox::OutboxPlan;
use super::profile::{DebeziumBehaviour, DebeziumProfile};
use crate::encode::json;
use crate::tables::relation::{Relation, RelationPurpose};

/// The precomputed encoding of one table.
#[derive(Debug)]
pub(crate) struct DebeziumPlan {
    pub(super) columns: Vec<DebeziumColumn>,
    /// The positions of the key columns in `columns`; empty without a key.
    key_columns: Vec<usize>,
    pub(super) names: QuotedNames,
    pub(super) key: SchemaSerializer,
    pub(super) value: SchemaSerializer,
    pub(super) shape: ValueShape,
}

/// What a record's value consists of.
#[derive(Debug)]
pub(super) enum ValueShape {
    Envelope,
    Flattened(FlattenedPlan),
    Outbox(Box<OutboxPlan>),
    Message,
}

#[derive(Debug)]
pub(super) struct FlattenedPlan {
    pub(super) deletes: FlattenedDelete,
    /// Each added field with its `"name":`.
    pub(super) fields: Vec<(Vec<u8>, EnvelopeField)>,
    pub(super) headers: Vec<(String, EnvelopeField, ConnectSchema)>,
    /// The serializer for a delete under [`FlattenedDelete::NullRow`].
    pub(super) null_row: SchemaSerializer,
}

impl DebeziumPlan {
    pub(super) fn new(database: &str, relation: &Relation, profile: &DebeziumProfile) -> Self {
        let columns: Vec<_> = (0..relation.columns.len())
            .filter_map(|index| DebeziumColumn::new(relation, index, profile))
            .collect();
        let key_columns: Vec<_> = relation
            .key
            .iter()
            .map(|index| columns.iter().position(|column| column.index == *index))
            .collect::<Option<_>>()
            .unwrap_or_default();

        let mut table = format!("{}.{}", profile.prefix(), relation.out_name);
        if profile.reproduces_debezium() {
            table = topic_name::sanitize(&table);
        }
        let name = |suffix: &str| profile.schema_name(&format!("{table}.{suffix}"));

        let key = || DebeziumColumn::structure(key_columns.iter().map(|at| &columns[*at]));
        let row = || DebeziumColumn::structure(&columns).named(&name("Value")).optional_if(true);
        let [keys, values] = profile.encodings();
        let table_key = || SchemaSerializer::new(keys, || key().named(&name("Key")));

        let (key, value, shape) = match (&relation.purpose, &profile.options.flatten) {
            (RelationPurpose::Messages, _) => {
                let key =
                    SchemaSerializer::new(keys, || key().named(&message_name("Key")).version(1));
                (
                    key,
                    SchemaSerializer::new(values, || message(&columns, profile)),
                    ValueShape::Message,
                )
            }
            (RelationPurpose::Outbox(route), _) => {
                let outbox = OutboxPlan::new(
                    relation,
                    &route.columns,
                    &profile.schema_name(&table),
                    profile,
                );
                let [key, value] =
                    [(keys, &outbox.key), (values, &outbox.payload)].map(|(encoding, column)| {
                        SchemaSerializer::new(encoding, || column.schema.clone())
                    });
                (key, value, ValueShape::Outbox(Box::new(outbox)))
            }
            (RelationPurpose::Table, Some(flatten)) => {
                let value = SchemaSerializer::new(values, || flattened(row(), flatten, profile));
                let plan = FlattenedPlan::new(flatten, SchemaSerializer::new(values, row), profile);
                (table_key(), value, ValueShape::Flattened(plan))
            }
            (RelationPurpose::Table, None) => {
                let value = SchemaSerializer::new(values, || {
                    change_event(&row(), profile).named(&name("Envelope"))
                });
                (table_key(), value, ValueShape::Envelope)
            }
        };

        Self {
            columns,
            key_columns,
            names: QuotedNames::new(database, relation),
            key,
            value,
            shape,
        }
    }

    pub(super) fn key_columns(&self) -> impl ExactSizeIterator<Item = &DebeziumColumn> {
        self.key_columns.iter().map(|at| &self.columns[*at])
    }
}

fn change_event(row: &ConnectSchema, profile: &DebeziumProfile) -> ConnectSchema {
    let fields = [
        ("before", row.clone()),
        ("after", row.clone()),
        ("source", envelope::source_schema(profile)),
        ("transaction", envelope::transaction_schema(profile)),
        ("op", ConnectType::String.required()),
        ("ts_ms", ConnectType::Int64.optional()),
        ("ts_us", ConnectType::Int64.optional()),
        ("ts_ns", ConnectType::Int64.optional()),
    ];
    ConnectSchema::structure(fields).version(2)
}

fn message_name(suffix: &str) -> String {
    format!("io.debezium.connector.postgresql.Message{suffix}")
}

fn message(columns: &[DebeziumColumn], profile: &DebeziumProfile) -> ConnectSchema {
    let fields = [
        ("op", ConnectType::String.required()),
        ("ts_ms", ConnectType::Int64.optional()),
        ("source", envelope::source_schema(profile)),
        ("transaction", envelope::transaction_schema(profile)),
        ("message", DebeziumColumn::structure(columns).named(&message_name("")).version(1)),
    ];
    let fields = fields.into_iter().filter(|(name, _)| {
        *name != "transaction" || profile.has(DebeziumBehaviour::MessagesInTransactions)
    });
    ConnectSchema::structure(fields).named(&message_name("Value")).version(1)
}

/// Returns the name, source and schema of each field that `flatten` adds. Like Debezium, leaves out
/// the fields that the reproduced release does not have.
fn added<'a>(
    fields: &'a [AddedField],
    profile: &'a DebeziumProfile,
) -> impl Iterator<Item = (String, EnvelopeField, ConnectSchema)> {
    fields.iter().filter_map(|AddedField { name, from }| {
        let (_, field) = EnvelopeField::all(profile).find(|(path, _)| path == from)?;
        Some((
            name.clone(),
            field,
            ConnectSchema { default: None, ..field.schema(profile).optional_if(true) },
        ))
    })
}

fn flattened(
    mut row: ConnectSchema,
    flatten: &Flatten,
    profile: &DebeziumProfile,
) -> ConnectSchema {
    if let ConnectType::Struct(fields) = &mut row.kind {
        fields.extend(
            (flatten.deletes == FlattenedDelete::Rewrite)
                .then(|| ("__deleted".to_owned(), ConnectType::String.optional())),
        );
        fields.extend(added(&flatten.fields, profile).map(|(name, _, schema)| (name, schema)));
    }
    row.optional_if(false)
}

impl FlattenedPlan {
    fn new(flatten: &Flatten, null_row: SchemaSerializer, profile: &DebeziumProfile) -> Self {
        let fields = added(&flatten.fields, profile).map(|(name, field, _)| {
            let mut prefix = Vec::new();
            json::member(&mut prefix, &name);
            (prefix, field)
        });
        Self {
            deletes: flatten.deletes,
            fields: fields.collect(),
            headers: added(&flatten.headers, profile).collect(),
            null_row,
        }
    }
}
