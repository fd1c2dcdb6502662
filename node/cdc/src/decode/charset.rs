//! Converts text from the database's encoding to UTF-8.
//!
//! A walsender that converts text ends the stream at the first character without a Unicode
//! equivalent. Converting here limits the error to one row. The table comes from the server, so
//! the results are the same as its own. Every server encoding is a superset of ASCII in which the
//! first byte of a character determines its length.

use std::collections::HashMap;

/// The non-ASCII characters of a server encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charset {
    /// Character length by first byte; 0 if no character starts with it.
    lengths: Vec<usize>,
    characters: HashMap<Vec<u8>, String>,
}

impl Charset {
    /// Builds a charset from each character's bytes and its text.
    #[must_use]
    pub fn new(characters: HashMap<Vec<u8>, String>) -> Self {
        let mut lengths = vec![0; 256];
        for bytes in characters.keys() {
            if let Some(first) = bytes.first() {
                lengths[usize::from(*first)] = bytes.len();
            }
        }
        Self { lengths, characters }
    }

    /// Appends `text` as UTF-8. Returns `false`, leaving `out` unchanged, if it has a character
    /// that cannot be converted.
    pub fn decode(&self, mut text: &[u8], out: &mut Vec<u8>) -> bool {
        let start = out.len();
        loop {
            let (ascii, rest) =
                text.split_at(text.iter().take_while(|byte| byte.is_ascii()).count());
            out.extend_from_slice(ascii);
            let Some(first) = rest.first() else { return true };
            let (bytes, rest) = rest.split_at(self.lengths[usize::from(*first)].min(rest.len()));
            let Some(character) = self.characters.get(bytes) else {
                out.truncate(start);
                return false;
            };
            out.extend_from_slice(character.as_bytes());
            text = rest;
        }
    }

    /// Converts a short text, such as a command, to the server encoding. Returns `None` if the
    /// encoding is missing one of its characters.
    #[must_use]
    pub fn encode(&self, mut text: &str) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        while let Some(first) = text.bytes().next() {
            if first.is_ascii() {
                out.push(first);
                text = text.get(1..)?;
                continue;
            }
            let matches = self.characters.iter().filter_map(|(bytes, character)| {
                text.strip_prefix(character.as_str()).map(|rest| (rest, bytes))
            });
            // Take the longest match. If several encodings have the same text, take the shortest
            // and then the lowest, so that the result does not depend on the order of the map.
            let (rest, bytes) =
                matches.min_by_key(|(rest, encoded)| (rest.len(), encoded.len(), *encoded))?;
            out.extend_from_slice(bytes);
            text = rest;
        }
        Some(out)
    }

    /// Rewrites a Relation, Type or Origin message with its names in UTF-8. Returns `None` for
    /// other messages and malformed ones. A name that cannot be converted is escaped, so that a
    /// table outside the task does not stop the task.
    pub(super) fn convert_names(&self, payload: &[u8]) -> Option<Vec<u8>> {
        // The number of other bytes before each name. The last number repeats for further names. A
        // Relation message has its tag and OID before the schema, nothing before the table, the
        // replica identity, column count and flags before the first column, and a type OID,
        // modifier and flags before each further column.
        let gaps: &[usize] = match payload.first()? {
            b'R' => &[5, 0, 4, 9],
            b'Y' => &[5, 0],
            b'O' => &[9],
            _ => return None,
        };
        let mut out = Vec::new();
        let mut rest = payload;
        for gap in gaps.iter().chain(std::iter::repeat(gaps.last()?)) {
            if rest.len() <= *gap {
                break;
            }
            let (fixed, tail) = rest.split_at(*gap);
            let (name, tail) = tail.split_at(memchr::memchr(0, tail)?);
            out.extend_from_slice(fixed);
            if !self.decode(name, &mut out) {
                out.extend(name.escape_ascii());
            }
            out.push(0);
            rest = tail.get(1..)?;
        }
        out.extend_from_slice(rest);
        Some(out)
    }
}
