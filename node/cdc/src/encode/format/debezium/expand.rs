//! Turns an outbox payload that is a JSON object into a structure, with a schema inferred from the
//! value.
//!
//! As in Debezium, members that are null or empty arrays are left out, and a payload with an array
//! of mixed types has no schema.

use super::connect::{ConnectSchema, ConnectType, JsonScanner, JsonToken};
use super::number::double_of;
use crate::encode::json;

enum Node<'a> {
    Scalar(JsonToken<'a>),
    Array(Vec<Node<'a>>),
    Object(Vec<(String, Node<'a>)>),
}

/// Writes the structure and returns its schema, or writes nothing if `payload` cannot be expanded.
pub(super) fn write(out: &mut Vec<u8>, name: &str, payload: &[u8]) -> Option<ConnectSchema> {
    if !is_object(payload) {
        return None;
    }
    let node = parse(&mut JsonScanner(payload))?;
    let schema = infer(name, &node)??;
    let start = out.len();
    if write_node(out, &schema, &node).is_none() {
        out.truncate(start);
        return None;
    }
    Some(schema)
}

/// Whether `payload` is a JSON object of limited depth.
pub(super) fn is_object(payload: &[u8]) -> bool {
    payload.starts_with(b"{") && serde_json::from_slice::<serde_json::Map<_, _>>(payload).is_ok()
}

fn parse<'a>(json: &mut JsonScanner<'a>) -> Option<Node<'a>> {
    Some(match json.next()? {
        JsonToken::Array => {
            let mut items = Vec::new();
            while !json.accept(JsonToken::End) {
                items.push(parse(json)?);
            }
            Node::Array(items)
        }
        JsonToken::Object => {
            let mut members: Vec<(String, Node<'a>)> = Vec::new();
            while let JsonToken::String(name) = json.next()? {
                members.push((
                    serde_json::from_slice(&[b"\"", name, b"\""].concat()).ok()?,
                    parse(json)?,
                ));
            }
            Node::Object(members)
        }
        scalar => Node::Scalar(scalar),
    })
}

/// Infers the schema of a JSON value. Returns `None` if the payload cannot be expanded, and
/// `Some(None)` if the value is left out.
fn infer(name: &str, node: &Node<'_>) -> Option<Option<ConnectSchema>> {
    let schema = match node {
        Node::Scalar(JsonToken::String(_)) => ConnectType::String.required(),
        Node::Scalar(JsonToken::Boolean(_)) => ConnectType::Boolean.required(),
        Node::Scalar(JsonToken::Number(text)) => match str::from_utf8(text).ok()?.parse::<i64>() {
            Ok(number) if i32::try_from(number).is_ok() => ConnectType::Int32.required(),
            Ok(_) => ConnectType::Int64.required(),
            // A larger integer would lose digits.
            Err(_) => text
                .iter()
                .any(|byte| matches!(byte, b'.' | b'e' | b'E'))
                .then(|| ConnectType::Double.required())?,
        },
        Node::Scalar(_) => return Some(None),
        Node::Array(items) if items.is_empty() => return Some(None),
        Node::Array(items) => {
            let schemas: Option<Vec<_>> = items.iter().map(|item| infer(name, item)).collect();
            let mut schemas = schemas?.into_iter().flatten();
            let first = schemas.next()?;
            let merged = schemas.try_fold(first.clone(), merge)?;
            // Debezium's union of different structures is required.
            let is_optional = merged == first
                || items.iter().any(|item| matches!(item, Node::Scalar(JsonToken::Null)));
            ConnectSchema { is_optional, ..merged }.array()
        }
        Node::Object(members) => {
            let mut fields: Vec<(String, ConnectSchema)> = Vec::new();
            for (member, value) in members {
                if fields.iter().any(|(other, _)| other == member) {
                    return None;
                }
                if let Some(schema) = infer(&format!("{name}.{member}"), value)? {
                    fields.push((member.clone(), schema));
                }
            }
            ConnectSchema::structure(fields).named(name)
        }
    };
    Some(Some(schema.optional_if(true)))
}

/// Combines the schemas of two array elements. Returns `None` if their types differ.
fn merge(mut schema: ConnectSchema, other: ConnectSchema) -> Option<ConnectSchema> {
    match (&mut schema.kind, other.kind) {
        (ConnectType::Struct(fields), ConnectType::Struct(others)) => {
            for (name, other) in others {
                match fields.iter_mut().find(|(known, _)| *known == name) {
                    Some((_, field)) => *field = merge(field.clone(), other)?,
                    None => fields.push((name, other)),
                }
            }
        }
        (ConnectType::Array(items), ConnectType::Array(others)) => {
            **items = merge((**items).clone(), *others)?
        }
        (kind, other) => {
            if *kind != other {
                return None;
            }
        }
    }
    Some(schema)
}

/// Writes `node` in the order of `schema`, with null for absent members. Returns `None` if it does
/// not fit.
fn write_node(out: &mut Vec<u8>, schema: &ConnectSchema, node: &Node<'_>) -> Option<()> {
    let mut fits = Some(());
    match (&schema.kind, node) {
        (ConnectType::Struct(fields), Node::Object(members)) => {
            json::list(out, b"{}", fields, |out, (name, field)| {
                json::name(out, name);
                let value =
                    members.iter().find(|(member, _)| member == name).map(|(_, value)| value);
                let value = value.unwrap_or(&Node::Scalar(JsonToken::Null));
                fits = fits.and_then(|()| write_node(out, field, value));
            })
        }
        (ConnectType::Array(items), Node::Array(nodes)) => {
            json::list(out, b"[]", nodes, |out, node| {
                fits = fits.and_then(|()| write_node(out, items, node))
            })
        }
        (ConnectType::Double, Node::Scalar(JsonToken::Number(text))) => double_of(out, text)?,
        (_, Node::Scalar(JsonToken::Number(text))) => out.extend_from_slice(text),
        (_, Node::Scalar(JsonToken::String(text))) => out.extend([b"\"", *text, b"\""].concat()),
        (_, Node::Scalar(JsonToken::Boolean(value))) => out.extend(value.to_string().bytes()),
        (_, Node::Scalar(_)) => out.extend_from_slice(b"null"),
        _ => return None,
    }
    fits
}
