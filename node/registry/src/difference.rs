//! Names the fields in which two Avro schemas differ, because registries explain that poorly.

use std::collections::BTreeMap;

use serde_json::Value;

const LISTED_MAX: usize = 10;

/// Returns a text such as `adds city, changes amount`, or `None` if no field differs.
pub(crate) fn describe(old: &str, new: &str) -> Option<String> {
    let [old, new] = [old, new].map(|schema| {
        let mut fields = BTreeMap::new();
        extract_fields(&mut serde_json::from_str(schema).unwrap_or_default(), &mut fields);
        fields
    });
    let removed =
        old.keys().filter(|key| !new.contains_key(*key)).map(|(_, name)| format!("removes {name}"));
    let others = new.iter().filter_map(|(key @ (_, name), field)| match old.get(key) {
        None if field.get("default").is_none() => Some(format!("adds {name} without a default")),
        None => Some(format!("adds {name}")),
        Some(before) => (before != field).then(|| format!("changes {name}")),
    });
    let changes: Vec<_> = others.chain(removed).take(LISTED_MAX).collect();
    (!changes.is_empty()).then(|| changes.join(", "))
}

/// Moves the fields of all records into `fields`, by record and name. In `schema`, each record is
/// replaced by its name, so that a change in a nested record does not also change the outer field.
fn extract_fields(schema: &mut Value, fields: &mut BTreeMap<(String, String), Value>) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(|item| extract_fields(item, fields)),
        Value::Object(keys) => {
            keys.values_mut().for_each(|value| extract_fields(value, fields));
            if let Some(Value::Array(record_fields)) = keys.remove("fields") {
                let record = name_of(schema);
                fields.extend(
                    record_fields
                        .into_iter()
                        .map(|field| ((record.clone(), name_of(&field)), field)),
                );
                *schema = record.into();
            }
        }
        _ => {}
    }
}

/// Returns the name of a record or a field.
fn name_of(definition: &Value) -> String {
    definition["name"].as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_the_columns_and_not_the_fields_that_contain_them() {
        let envelope = |fields: Value| {
            let row = json!(["null", {"type": "record", "name": "Value", "fields": fields}]);
            json!({"type": "record", "name": "Envelope", "fields": [{"name": "after", "type": row}]}).to_string()
        };
        let old =
            envelope(json!([{"name": "id", "type": "int"}, {"name": "note", "type": "string"}]));
        let new =
            envelope(json!([{"name": "id", "type": "long"}, {"name": "amount", "type": "int"}]));
        assert_eq!(
            describe(&old, &new).unwrap(),
            "adds amount without a default, changes id, removes note"
        );
        assert_eq!(describe(&old, &old), None);
    }
}
