//! What the SQL templates know about a table whose rows can be computed from its records.

use tidewire_shared::Fault;
use tidewire_shared::documents::spec::{Encoding, LsnMode, PartitionPolicy, UnchangedValues};

use super::{TableTopic, client};
use crate::encode::fields::{FieldType, RowField, TimeUnit};
use crate::values::facts::ReplicaIdentity;

const TOAST_NOTE: &str = "\
-- An update that leaves a large value unchanged replaces it with a placeholder here. To prevent
-- that, give the task `source.unchangedValues: fetch`.
";

pub(super) struct ConsumerField {
    pub(super) name: String,
    pub(super) value: FieldType,
}

pub(super) struct ConsumerRows<'a> {
    pub(super) table: &'a TableTopic<'a>,
    /// The unquoted name of the view that has the current rows.
    pub(super) name: String,
    pub(super) fields: Vec<ConsumerField>,
    /// The fields of the record key, in key order. Never empty.
    pub(super) key: Vec<ConsumerField>,
    /// Whether values wrap the envelope in `payload`.
    pub(super) has_schema: bool,
    /// Whether `source.lsn` orders the records of a key. Otherwise only their offsets do.
    pub(super) has_versions: bool,
}

impl<'a> ConsumerRows<'a> {
    pub(super) fn new(table: &'a TableTopic<'a>) -> Result<Self, Fault> {
        check_records(table)?;
        let relation = table.relation;
        let options = &table.task.format.debezium;
        let typed = |field: &RowField| match &field.value {
            Some(value) => Ok(ConsumerField { name: field.name.clone(), value: value.clone() }),
            None => Err(table.refusal(
                &format!("column {} is a decimal in base64, which SQL does not decode", field.name),
                "deliver the table with a task that has `format.decimal: string`",
            )),
        };
        let fields = RowField::all(relation, options);
        let key =
            relation.key.iter().map(|index| fields.iter().find(|field| field.column == *index));
        let Some(key) = key.collect::<Option<Vec<_>>>().filter(|key| !key.is_empty()) else {
            return Err(table.refusal(
                "its records have no key, so they do not show which row they replace",
                "add a primary key of a type that the task delivers",
            ));
        };

        let name = &relation.out_name;
        let [_, value_encoding] = options.encodings();
        let rows = Self {
            table,
            name: match name.schema.as_str() {
                "public" => name.table.clone(),
                schema => format!("{schema}_{}", name.table),
            },
            fields: fields.iter().map(typed).collect::<Result<_, _>>()?,
            key: key.into_iter().map(typed).collect::<Result<_, _>>()?,
            has_schema: value_encoding == Encoding::JsonWithSchema,
            // Debezium's own LSNs can fall after a move to another server.
            has_versions: options.lsn == LsnMode::Rising && options.debezium_version.is_none(),
        };
        rows.check_names("a control character", |name| name.contains(char::is_control))?;
        Ok(rows)
    }

    /// Refuses a name that contains `what`, because quotes do not protect it.
    pub(super) fn check_names(&self, what: &str, contains: fn(&str) -> bool) -> Result<(), Fault> {
        let columns = self.fields.iter().map(|field| field.name.as_str());
        let mut names = columns.chain(self.source().map(|(_, name)| name));
        match names.find(|name| contains(name)) {
            Some(name) => Err(self.table.refusal(
                &format!("the name {name:?} contains {what}, which cannot be quoted"),
                "give it another name with `rename` in the task's `objects`",
            )),
            None => Ok(()),
        }
    }

    /// The members of `source` that identify the table, with their values.
    pub(super) fn source(&self) -> [(&'static str, &str); 3] {
        let TableTopic { task, relation, .. } = self.table;
        [
            ("db", relation.database(&task.source.database)),
            ("schema", &relation.out_name.schema),
            ("table", &relation.out_name.table),
        ]
    }

    /// The comment lines that apply to every engine.
    pub(super) fn notes(&self) -> String {
        let TableTopic { task, relation, .. } = self.table;
        let mut notes = client::note(&task.target, "--");
        if relation.identity != ReplicaIdentity::Full
            && task.source.unchanged_values == UnchangedValues::Placeholder
        {
            notes += TOAST_NOTE;
        }
        notes
    }
}

/// Checks that the last record of each key, in one partition, is the state of one row.
fn check_records(table: &TableTopic<'_>) -> Result<(), Fault> {
    let TableTopic { task, relation, .. } = table;
    if table.has_truncates {
        return Err(table.refusal(
            "its truncates are delivered, and the SQL definitions cannot apply them",
            "remove `truncate` from `operations`; a repair then deletes the rows one by one",
        ));
    }
    if relation.rekeyed(&task.format.debezium)?.is_some() {
        return Err(table.refusal(
            "has Debezium's record key, which need not identify a row",
            "give the table a primary key, and leave it out of `format.keyColumns`",
        ));
    }
    if task.partition == PartitionPolicy::ByPrimaryKey
        && relation.locating_columns() != relation.key
    {
        return Err(table.refusal(
            "`partitionBy` can move a row to another partition, which loses the order of its records",
            "use only key columns in `partitionBy`",
        ));
    }
    Ok(())
}

/// Joins one piece of SQL for each field.
pub(super) fn list(
    fields: &[ConsumerField],
    separator: &str,
    sql: impl Fn(&ConsumerField) -> String,
) -> String {
    fields.iter().map(sql).collect::<Vec<_>>().join(separator)
}

/// Returns an expression for the number `value` in microseconds.
pub(super) fn micros(value: &str, unit: TimeUnit) -> String {
    match unit {
        TimeUnit::Millis => format!("{value} * 1000"),
        TimeUnit::Micros => value.to_owned(),
    }
}

/// Makes `converted` NULL if `value` is a date or timestamp outside the years 1 to 9999, such as
/// `infinity`, which would otherwise overflow.
pub(super) fn null_outside_range(kind: &FieldType, value: &str, converted: String) -> String {
    let range = match kind {
        FieldType::Date => "BETWEEN -719162 AND 2932896",
        FieldType::Timestamp(TimeUnit::Millis) => "BETWEEN -62135596800000 AND 253402300799999",
        FieldType::Timestamp(TimeUnit::Micros) => {
            "BETWEEN -62135596800000000 AND 253402300799999999"
        }
        FieldType::IsoDate | FieldType::IsoTimestamp => "LIKE '____-%'",
        _ => return converted,
    };
    format!("CASE WHEN {value} {range}\n    THEN {converted} END")
}
