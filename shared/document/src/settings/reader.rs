//! A serde deserializer over the document tree, which reports problems with their positions.

use std::fmt::Display;

use serde::de::value::{SeqDeserializer, StrDeserializer, U32Deserializer};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::Problem;
use crate::cursor::Cursor;
use crate::node::{Data, Node};
use crate::problem::suggestion;
use crate::read::describe;

/// Why reading ended.
#[derive(Debug)]
pub(super) enum Stop {
    Missing(&'static str),
    /// A problem that has no position yet.
    Found(Box<Problem>),
    /// The problem is in the report.
    Reported,
}

impl From<Problem> for Stop {
    fn from(problem: Problem) -> Self {
        Self::Found(Box::new(problem))
    }
}

impl Display for Stop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self:?}")
    }
}

impl std::error::Error for Stop {}

impl de::Error for Stop {
    fn custom<T: Display>(message: T) -> Self {
        Problem::new(message.to_string(), "correct the value").into()
    }

    fn missing_field(key: &'static str) -> Self {
        Self::Missing(key)
    }

    fn unknown_field(key: &str, known: &'static [&'static str]) -> Self {
        let unknown = Problem::new("unknown key", suggestion(key, known));
        Problem::no_break_space(key).unwrap_or(unknown).into()
    }

    fn unknown_variant(text: &str, known: &'static [&'static str]) -> Self {
        Problem::new(format!("unknown value `{text}`"), suggestion(text, known)).into()
    }
}

/// Returns a scalar as it is written. The parser reads `007` as the number 7.
pub(super) fn scalar_text<'a>(node: &'a Node, source: &'a str) -> Option<&'a str> {
    let Data::Scalar(value) = &node.data else { return None };
    value.as_str().or_else(|| {
        let (offset, length) = node.span?;
        source.get(usize::try_from(offset).ok()?..)?.get(..usize::try_from(length).ok()?)
    })
}

/// Reads the value at a cursor. `source` is the text of the whole file.
#[derive(Clone)]
pub(super) struct Reader<'a> {
    pub(super) at: Cursor<'a>,
    pub(super) source: &'a str,
}

impl<'a> Reader<'a> {
    /// Runs `read`, and reports its problem at this value unless a nested value has done so.
    pub(super) fn located<T>(&self, read: impl FnOnce(Self) -> Result<T, Stop>) -> Result<T, Stop> {
        read(self.clone()).map_err(|stop| {
            let Stop::Found(problem) = stop else { return stop };
            let problem = Problem::no_break_space(self.at.text()).unwrap_or(*problem);
            self.at.error(problem.problem, problem.remedy);
            Stop::Reported
        })
    }

    fn text(&self) -> Option<&'a str> {
        scalar_text(self.at.node, self.source)
    }

    fn scalar(&self) -> Option<&'a Value> {
        if let Data::Scalar(value) = &self.at.node.data { Some(value) } else { None }
    }

    /// Returns the error for a value of the wrong type. The error omits the value, which may be a
    /// token.
    fn expected(&self, expected: &str) -> Stop {
        let found = describe(self.at.node.json_type());
        Problem::new(format!("expected {expected}, found {found}"), format!("use {expected}"))
            .into()
    }

    /// Visits the entries that `select` accepts.
    fn visit_entries<'de, V: Visitor<'de>>(
        &self,
        visitor: V,
        select: fn(&Node) -> bool,
    ) -> Result<V::Value, Stop> {
        if !matches!(self.at.node.data, Data::Map(_)) {
            return Err(self.expected("a mapping"));
        }
        let rest = self.at.entries().filter(|(_, at)| select(at.node));
        visitor.visit_map(Children { rest, source: self.source, value: None })
    }
}

macro_rules! forward {
    ($to:ident: $($method:ident)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
            self.$to(visitor)
        }
    )+};
}

impl<'de> Deserializer<'de> for Reader<'_> {
    type Error = Stop;

    /// Reads the value as a string. Types without their own `deserialize_*` method here are parsed
    /// from that string.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_str(self.text().ok_or_else(|| self.expected("a string"))?)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        let quoted = || self.text()?.trim().to_ascii_lowercase().parse().ok();
        let value = self.scalar().and_then(Value::as_bool).or_else(quoted);
        visitor.visit_bool(value.ok_or_else(|| self.expected("true or false"))?)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        let quoted = || self.text()?.trim().parse().ok();
        let value = self.scalar().and_then(Value::as_u64).or_else(quoted);
        visitor.visit_u64(value.ok_or_else(|| self.expected("an integer without a sign"))?)
    }

    forward!(deserialize_u64: deserialize_u8 deserialize_u16 deserialize_u32);

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        if self.at.node.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    /// Reads a list, or a string of comma-separated items as in a command-line flag.
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        if let Data::List(_) = self.at.node.data {
            let rest = self.at.items();
            return visitor.visit_seq(Children { rest, source: self.source, value: None });
        }
        let text = self.text().ok_or_else(|| self.expected("a list"))?;
        if let Some(problem) = Problem::no_break_space(text) {
            return Err(problem.into());
        }
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        visitor.visit_seq(SeqDeserializer::<_, Stop>::new(items))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.visit_entries(visitor, |_| true)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        match self.at.node.data {
            // Earlier releases accept serde's positional form, such as `timing: []`.
            Data::List(_) => self.deserialize_seq(visitor),
            _ => self.visit_entries(visitor, |value| !value.is_null()),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        keywords: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        // Earlier releases accept a keyword's index.
        if let Some(index) = self.at.node.to::<u32>() {
            return visitor.visit_enum(U32Deserializer::<Stop>::new(index));
        }
        let text = self.text().ok_or_else(|| self.expected("a string"))?;
        let keyword = keywords.iter().copied().find(|keyword| keyword.eq_ignore_ascii_case(text));
        visitor.visit_enum(StrDeserializer::<Stop>::new(keyword.unwrap_or(text)))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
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
    value: Option<Cursor<'a>>,
}

impl<'de, 'a, I: Iterator<Item = Cursor<'a>>> SeqAccess<'de> for Children<'a, I> {
    type Error = Stop;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Stop> {
        let Some(at) = self.rest.next() else { return Ok(None) };
        Reader { at, source: self.source }.located(|item| seed.deserialize(item)).map(Some)
    }
}

impl<'de, 'a, I: Iterator<Item = (&'a str, Cursor<'a>)>> MapAccess<'de> for Children<'a, I> {
    type Error = Stop;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Stop> {
        let Some((key, at)) = self.rest.next() else { return Ok(None) };
        self.value = Some(at.clone());
        let on_key = Reader { at: at.on_key(), source: self.source };
        on_key.located(|_| seed.deserialize(StrDeserializer::new(key))).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Stop> {
        let at = self.value.take().expect("serde reads a key before its value");
        Reader { at, source: self.source }.located(|value| seed.deserialize(value))
    }
}
