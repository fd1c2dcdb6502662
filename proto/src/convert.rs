//! Converts between protobuf messages and the domain types of `tidewire_shared`.
//!
//! Encoding is infallible (`From`). Incoming messages are untrusted, so decoding (`TryFrom`)
//! reports the path of the first invalid field, such as `spec.source.tls.mode`. Services supply the
//! first path segment through [`required`]: `required("spec", request.spec)?`.

mod connection;
mod fault;
mod mapping;
mod offset_map;
mod position;
mod precheck;
mod report;
mod rewind;
mod spec;
mod status;
mod table_catalog;
mod table_position;

pub use mapping::{Mapped, MessageDecoder};
pub use status::{
    CALLER_METADATA, ERROR_METADATA, LEADER_METADATA, detail_of, invalid_spec, status,
};

use std::fmt::Display;
use std::str::FromStr;

/// A message has an invalid field or is missing a required one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct ConvertError {
    /// Field path from the outermost message to the invalid field.
    pub path: String,
    /// The problem, as a sentence fragment.
    pub problem: String,
}

impl ConvertError {
    /// Creates an error for the field at `path`.
    pub fn new(path: impl Into<String>, problem: impl Display) -> Self {
        Self { path: path.into(), problem: problem.to_string() }
    }

    /// Prefixes the path with the enclosing field `outer`.
    #[must_use]
    pub fn within(self, outer: &str) -> Self {
        let path = match self.path.as_str() {
            "" => outer.to_owned(),
            index if index.starts_with('[') => format!("{outer}{index}"),
            inner => format!("{outer}.{inner}"),
        };
        Self { path, ..self }
    }
}

/// Converts a required message field.
///
/// # Errors
/// If it is missing or invalid. The path starts with `field`.
pub fn required<M, T>(field: &str, message: Option<M>) -> Result<T, ConvertError>
where
    T: TryFrom<M, Error = ConvertError>,
{
    let message = message.ok_or_else(|| ConvertError::new(field, "is missing"))?;
    T::try_from(message).map_err(|error| error.within(field))
}

/// Converts an optional message field.
///
/// # Errors
/// If it is invalid. The path starts with `field`.
pub fn optional<M, T>(field: &str, message: Option<M>) -> Result<Option<T>, ConvertError>
where
    T: TryFrom<M, Error = ConvertError>,
{
    message.map(|message| required(field, Some(message))).transpose()
}

/// Converts a repeated message field.
///
/// # Errors
/// If an element is invalid. The path starts with `field[INDEX]`.
pub fn each<M, T>(field: &str, messages: Vec<M>) -> Result<Vec<T>, ConvertError>
where
    T: TryFrom<M, Error = ConvertError>,
{
    messages
        .into_iter()
        .enumerate()
        .map(|(index, message)| {
            T::try_from(message).map_err(|error| error.within(&format!("{field}[{index}]")))
        })
        .collect()
}

/// Parses a string field, such as a name, with `FromStr`.
///
/// # Errors
/// If parsing fails.
pub fn parsed<T>(field: &str, text: &str) -> Result<T, ConvertError>
where
    T: FromStr<Err: Display>,
{
    text.parse().map_err(|problem| ConvertError::new(field, problem))
}

#[cfg(test)]
mod tests;
