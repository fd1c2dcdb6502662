//! Parses a JSON object of columns into a [`DeliveredColumns`], for the readers of all JSON
//! formats.

use std::borrow::Cow;
use std::fmt;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::reader::DeliveredColumns;
use crate::values::change::ChangeOperation;

/// The columns of an object, in its order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct JsonRow<'a>(pub(super) DeliveredColumns<'a>);

/// Parses a record. Validating all its text at once is faster than doing so for each string.
pub(super) fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Option<T> {
    serde_json::from_str(str::from_utf8(json).ok()?).ok()
}

/// Returns the old and the new row of a format whose `data` is the old row of a delete.
pub(super) fn images<'a>(
    operation: ChangeOperation,
    data: JsonRow<'a>,
    old: JsonRow<'a>,
) -> (DeliveredColumns<'a>, DeliveredColumns<'a>) {
    match operation {
        ChangeOperation::Delete => (data.0, DeliveredColumns::new()),
        _ => (old.0, data.0),
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for JsonRow<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(RowVisitor)
    }
}

struct RowVisitor;

impl<'de> Visitor<'de> for RowVisitor {
    type Value = JsonRow<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut row = DeliveredColumns::with_capacity(16);
        while let Some((Text(name), Text(value))) = map.next_entry()? {
            row.push((name.unwrap_or_default(), value));
        }
        Ok(JsonRow(row))
    }
}

/// The content of a string, or the normalized JSON of any other value. `None` is null.
struct Text<'a>(Option<Cow<'a, str>>);

impl Text<'_> {
    fn of(value: impl ToString) -> Self {
        Self(Some(value.to_string().into()))
    }
}

impl<'de> Deserialize<'de> for Text<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TextVisitor)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = Text<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(Text(None))
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(Text(Some(text.into())))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Text::of(text))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Self::Value, E> {
        Ok(Text(Some(if value { "true" } else { "false" }.into())))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Self::Value, E> {
        Ok(Text::of(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Self::Value, E> {
        Ok(Text::of(number))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Self::Value, E> {
        Ok(Text::of(Value::from(number)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Self::Value, A::Error> {
        Value::deserialize(SeqAccessDeserializer::new(items)).map(Text::of)
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<Self::Value, A::Error> {
        Value::deserialize(MapAccessDeserializer::new(members)).map(Text::of)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_one_text_however_they_are_written() {
        let parse = |json| serde_json::from_str::<JsonRow<'_>>(json).expect("a row").0;
        let row =
            parse(r#"{"a": "\u00e9", "b": 1.0E2, "c": [ 1, {"x": true} ], "d": null, "e": -1}"#);
        assert_eq!(row, parse(r#"{"a":"é","b":100.0,"c":[1,{"x":true}],"d":null,"e":-1}"#));
        let values: Vec<_> = row.iter().map(|(_, value)| value.as_deref()).collect();
        assert_eq!(values, [Some("é"), Some("100.0"), Some(r#"[1,{"x":true}]"#), None, Some("-1")]);
    }
}
