//! A serde deserializer over the document tree, which reports problems with their positions.

use std::fmt::Display;

use serde::de::value::{SeqDeserializer, StrDeserializer};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::DocumentProblem;
use crate::cursor::DocumentCursor;
use crate::node::{DocumentNode, NodeData};
use crate::problem::suggestion;
use crate::read::describe;

/// Why reading ended.
#[derive(Debug)]
pub(super) enum ReadStop {
    Missing(&'static str),
    /// A problem that has no position yet.
    Found(Box<DocumentProblem>),
    /// The problem is in the report.
    Reported,
}

impl From<DocumentProblem> for ReadStop {
    fn from(problem: DocumentProblem) -> Self {
        Self::Found(Box::new(problem))
    }
}

impl Display for ReadStop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self:?}")
    }
}

impl std::error::Error for ReadStop {}

impl de::Error for ReadStop {
    fn custom<T: Display>(message: T) -> Self {
        DocumentProblem::new(message.to_string(), "correct the value").into()
    }

    fn missing_field(key: &'static str) -> Self {
        Self::Missing(key)
    }

    fn unknown_field(key: &str, known: &'static [&'static str]) -> Self {
        let unknown = DocumentProblem::new("unknown key", suggestion(key, known));
        DocumentProblem::no_break_space(key).unwrap_or(unknown).into()
    }

    fn unknown_variant(text: &str, known: &'static [&'static str]) -> Self {
        DocumentProblem::new(format!("unknown value `{text}`"), suggestion(text, known)).into()
    }
}

/// Returns a scalar as it is written. The parser reads `007` as the number 7.
pub(super) fn scalar_text<'a>(node: &'a DocumentNode, source: &'a str) -> Option<&'a str> {
    let NodeData::Scalar(value) = &node.data else { return None };
    value.as_str().or_else(|| {
        let (offset, length) = node.span?;
        source.get(usize::try_from(offset).ok()?..)?.get(..usize::try_from(length).ok()?)
    })
}

/// Reads the value at a cursor. `source` is the text of the whole file.
#[derive(Clone)]
pub(super) struct SettingsReader<'a> {
    pub(super) at: DocumentCursor<'a>,
    pub(super) source: &'a str,
}

impl<'a> SettingsReader<'a> {
    /// Runs `read`, and reports its problem at this value unless a nested value has done so.
    pub(super) fn located<T>(
        &self,
        read: impl FnOnce(Self) -> Result<T, ReadStop>,
    ) -> Result<T, ReadStop> {
        read(self.clone()).map_err(|stop| {
            let ReadStop::Found(problem) = stop else { return stop };
            let problem = DocumentProblem::no_break_space(self.at.text()).unwrap_or(*problem);
            self.at.error(problem.problem, problem.remedy);
            ReadStop::Reported
        })
    }

    fn text(&self) -> Option<&'a str> {
        scalar_text(self.at.node, self.source)
    }

    fn scalar(&self) -> Option<&'a Value> {
        if let NodeData::Scalar(value) = &self.at.node.data { Some(value) } else { None }
    }

    fn quoted_bool(&self) -> Option<bool> {
        self.text()?.trim().to_ascii_lowercase().parse().ok()
    }

    fn quoted_u64(&self) -> Option<u64> {
        self.text()?.trim().parse().ok()
    }

    /// Returns the error for a value of the wrong type. The error omits the value, which may be a
    /// token.
    fn expected(&self, expected: &str) -> ReadStop {
        let found = describe(self.at.node.json_type());
        DocumentProblem::new(
            format!("expected {expected}, found {found}"),
            format!("use {expected}"),
        )
        .into()
    }

    /// Visits the entries that `select` accepts.
    fn visit_entries<'de, V: Visitor<'de>>(
        &self,
        visitor: V,
        select: fn(&DocumentNode) -> bool,
    ) -> Result<V::Value, ReadStop> {
        if !matches!(self.at.node.data, NodeData::Map(_)) {
            return Err(self.expected("a mapping"));
        }
        let rest = self.at.entries().filter(|(_, at)| select(at.node));
        visitor.visit_map(Children { rest, source: self.source, value: None })
    }
}

macro_rules! forward {
    ($to:ident: $($method:ident)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadStop> {
            self.$to(visitor)
        }
    )+};
}

impl<'de> Deserializer<'de> for SettingsReader<'_> {
    type Error = ReadStop;

    /// Reads the value as a string. Types without their own `deserialize_*` method here are parsed
    /// from that string.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadStop> {
        visitor.visit_str(self.text().ok_or_else(|| self.expected("a string"))?)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadStop> {
        let value = self.scalar().and_then(Value::as_bool).or_else(|| self.quoted_bool());
        visitor.visit_bool(value.ok_or_else(|| self.expected("true or false"))?)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadStop> {
        let value = self.scalar().and_then(Value::as_u64).or_else(|| self.quoted_u64());
        visitor.visit_u64(value.ok_or_else(|| self.expected("an integer without a sign"))?)
    }

    forward!(deserialize_u64: deserialize_u8 deserialize_u16 deserialize_u32);

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadStop> {
        if self.at.node.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    /// Reads a list, or a string of comma-separated items as in a command-line flag.
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadStop> {
        if let NodeData::List(_) = self.at.node.data {
            let rest = self.at.items();
            return visitor.visit_seq(Children { rest, source: self.source, value: None });
        }
        let text = self.text().ok_or_else(|| self.expected("a list"))?;
        if let Some(problem) = DocumentProblem::no_break_space(text) {
            return Err(problem.into());
        }
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        visitor.visit_seq(SeqDeserializer::<_, ReadStop>::new(items))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadStop> {
        self.visit_entries(visitor, |_| true)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadStop> {
        self.visit_entries(visitor, |value| !value.is_null())
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        keywords: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadStop> {
        let text = self.text().ok_or_else(|| self.expected("a string"))?;
        let keyword = keywords.iter().copied().find(|keyword| keyword.eq_ignore_ascii_case(text));
        visitor.visit_enum(StrDeserializer::<ReadStop>::new(keyword.unwrap_or(text)))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadStop> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 f32 f64 char str string bytes byte_buf unit unit_struct newtype_struct tuple
        tuple_struct identifier
    }
}

/// The items of a list, or the entries of a mapping.
struct Children<'a, I> {
    rest: I,
    source: &'a str,
    /// The value of the key that was read last.
    value: Option<DocumentCursor<'a>>,
}

impl<'de, 'a, I: Iterator<Item = DocumentCursor<'a>>> SeqAccess<'de> for Children<'a, I> {
    type Error = ReadStop;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, ReadStop> {
        let Some(at) = self.rest.next() else { return Ok(None) };
        SettingsReader { at, source: self.source }.located(|item| seed.deserialize(item)).map(Some)
    }
}

impl<'de, 'a, I: Iterator<Item = (&'a str, DocumentCursor<'a>)>> MapAccess<'de>
    for Children<'a, I>
{
    type Error = ReadStop;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, ReadStop> {
        let Some((key, at)) = self.rest.next() else { return Ok(None) };
        self.value = Some(at.clone());
        let on_key = SettingsReader { at: at.on_key(), source: self.source };
        on_key.located(|_| seed.deserialize(StrDeserializer::new(key))).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, ReadStop> {
        let at = self.value.take().expect("serde reads a key before its value");
        SettingsReader { at, source: self.source }.located(|value| seed.deserialize(value))
    }
}
