//! Precomputes how the changes of one table become keys and values.

use tidewire_shared::documents::spec::{AddedField, Flatten, FlattenedDelete};
use tidewire_shared::documents::topic_name;

use super::column::Column;
use super::connect::{Schema, Serializer, Type};
use super::envelope::{self, Field, Names};
use super::outbox::OutboxPlan;
use super::profile::{Profile, Since};
use crate::stream::encode::json;
use crate::tables::relation::{Purpose, Relation};

/// The precomputed encoding of one table.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(super) columns: Vec<Column>,
    /// The positions of the key columns in `columns`; empty without a key.
    key_columns: Vec<usize>,
    pub(super) names: Names,
    pub(super) key: Serializer,
    pub(super) value: Serializer,
    pub(super) shape: Shape,
}

/// What a record's value consists of.
#[derive(Debug)]
pub(super) enum Shape {
    Envelope,
    Flattened(FlattenedPlan),
    Outbox(Box<OutboxPlan>),
    Message,
}

#[derive(Debug)]
pub(super) struct FlattenedPlan {
    pub(super) deletes: FlattenedDelete,
    /// Each added field with its `"name":`.
    pub(super) fields: Vec<(Vec<u8>, Field)>,
    pub(super) headers: Vec<(String, Field, Schema)>,
    /// The serializer for a delete under [`FlattenedDelete::NullRow`].
    pub(super) null_row: Serializer,
}

impl Plan {
    pub(super) fn new(database: &str, relation: &Relation, profile: &Profile) -> Self {
        let columns: Vec<_> = (0..relation.columns.len())
            .filter_map(|index| Column::new(relation, index, profile))
            .collect();
        let position = |index: &usize| columns.iter().position(|column| column.index == *index);
        let key_columns: Vec<_> =
            relation.key.iter().map(position).collect::<Option<_>>().unwrap_or_default();

        let mut table = format!("{}.{}", profile.prefix(), relation.out_name);
        if profile.reproduces_debezium() {
            table = topic_name::sanitize(&table);
        }
        let name = |suffix: &str| profile.schema_name(&format!("{table}.{suffix}"));

        let key = || Column::structure(key_columns.iter().map(|at| &columns[*at]));
        let row = || Column::structure(&columns).named(&name("Value")).optional_if(true);
        let [keys, values] = profile.encodings();
        let table_key = || Serializer::new(keys, || key().named(&name("Key")));

        let (key, value, shape) = match (&relation.purpose, &profile.options.flatten) {
            (Purpose::Messages, _) => {
                let key = Serializer::new(keys, || key().named(&message_name("Key")).version(1));
                (key, Serializer::new(values, || message(&columns, profile)), Shape::Message)
            }
            (Purpose::Outbox(route), _) => {
                let outbox = OutboxPlan::new(
                    relation,
                    &route.columns,
                    &profile.schema_name(&table),
                    profile,
                );
                let [key, value] = [(keys, &outbox.key), (values, &outbox.payload)]
                    .map(|(encoding, column)| Serializer::new(encoding, || column.schema.clone()));
                (key, value, Shape::Outbox(Box::new(outbox)))
            }
            (Purpose::Table, Some(flatten)) => {
                let value = Serializer::new(values, || flattened(row(), flatten, profile));
                let plan = FlattenedPlan::new(flatten, Serializer::new(values, row), profile);
                (table_key(), value, Shape::Flattened(plan))
            }
            (Purpose::Table, None) => {
                let value = Serializer::new(values, || {
                    change_event(&row(), profile).named(&name("Envelope"))
                });
                (table_key(), value, Shape::Envelope)
            }
        };

        Self { columns, key_columns, names: Names::new(database, relation), key, value, shape }
    }

    pub(super) fn key_columns(&self) -> impl ExactSizeIterator<Item = &Column> {
        self.key_columns.iter().map(|at| &self.columns[*at])
    }
}

fn change_event(row: &Schema, profile: &Profile) -> Schema {
    let fields = [
        ("before", row.clone()),
        ("after", row.clone()),
        ("source", envelope::source_schema(profile)),
        ("transaction", envelope::transaction_schema(profile)),
        ("op", Type::String.required()),
        ("ts_ms", Type::Int64.optional()),
        ("ts_us", Type::Int64.optional()),
        ("ts_ns", Type::Int64.optional()),
    ];
    Schema::structure(fields).version(2)
}

fn message_name(suffix: &str) -> String {
    format!("io.debezium.connector.postgresql.Message{suffix}")
}

fn message(columns: &[Column], profile: &Profile) -> Schema {
    let fields = [
        ("op", Type::String.required()),
        ("ts_ms", Type::Int64.optional()),
        ("source", envelope::source_schema(profile)),
        ("transaction", envelope::transaction_schema(profile)),
        ("message", Column::structure(columns).named(&message_name("")).version(1)),
    ];
    let fields = fields
        .into_iter()
        .filter(|(name, _)| *name != "transaction" || profile.has(Since::MessagesInTransactions));
    Schema::structure(fields).named(&message_name("Value")).version(1)
}

/// Returns the name, source and schema of each field that `flatten` adds. Like Debezium, leaves out
/// the fields that the reproduced release does not have.
fn added<'a>(
    fields: &'a [AddedField],
    profile: &'a Profile,
) -> impl Iterator<Item = (String, Field, Schema)> {
    fields.iter().filter_map(|AddedField { name, from }| {
        let (_, field) = Field::all(profile).find(|(path, _)| path == from)?;
        Some((
            name.clone(),
            field,
            Schema { default: None, ..field.schema(profile).optional_if(true) },
        ))
    })
}

fn flattened(mut row: Schema, flatten: &Flatten, profile: &Profile) -> Schema {
    if let Type::Struct(fields) = &mut row.kind {
        fields.extend(
            (flatten.deletes == FlattenedDelete::Rewrite)
                .then(|| ("__deleted".to_owned(), Type::String.optional())),
        );
        fields.extend(added(&flatten.fields, profile).map(|(name, _, schema)| (name, schema)));
    }
    row.optional_if(false)
}

impl FlattenedPlan {
    fn new(flatten: &Flatten, null_row: Serializer, profile: &Profile) -> Self {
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
