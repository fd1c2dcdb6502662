//! Checks the lengths in a response before it is decoded.
//!
//! `kafka-protocol` allocates an array for whatever length a response states, so a few damaged
//! bytes could abort the process. After this check, every element is known to exist.

/// The most array elements in one response. It bounds the memory of the decoded response, which is
/// several times its encoded size.
const MAX_ELEMENTS: usize = 1 << 20;

/// A part of a response.
#[derive(Debug)]
pub(crate) enum ResponseField {
    /// One or more fixed-width fields with this total size in bytes.
    Fixed(usize),
    Text,
    Bytes,
    Array(ResponseLayout),
    /// The tagged fields of a flexible version, with the layouts of the tags that the decoder
    /// knows, from tag 0 on.
    Tags(&'static [ResponseLayout]),
    /// A field that exists from a version on.
    Since(i16, &'static Self),
    /// A field that exists before a version.
    Before(i16, &'static Self),
}

/// The fields of a structure, in order.
pub(crate) type ResponseLayout = &'static [ResponseField];

/// Walks over the fields of one response.
pub(super) struct ResponseScanner {
    version: i16,
    is_flexible: bool,
    elements_left: usize,
}

impl ResponseScanner {
    pub(super) fn new(version: i16, is_flexible: bool) -> Self {
        Self { version, is_flexible, elements_left: MAX_ELEMENTS }
    }

    /// Returns whether `bytes` hold exactly one structure with this layout.
    pub(super) fn matches(&mut self, layout: ResponseLayout, mut bytes: &[u8]) -> bool {
        layout.iter().all(|field| self.skip(field, &mut bytes).is_some()) && bytes.is_empty()
    }

    /// Advances `rest` past one field. Returns `None` if the field is malformed, or the response
    /// has too many elements.
    pub(super) fn skip(&mut self, field: &ResponseField, rest: &mut &[u8]) -> Option<()> {
        let size = match *field {
            ResponseField::Fixed(size) => size,
            ResponseField::Text => self.length(2, rest)?,
            ResponseField::Bytes => self.length(4, rest)?,
            ResponseField::Array(element) => {
                let count = self.length(4, rest)?;
                self.elements_left = self.elements_left.checked_sub(count)?;
                return (0..count)
                    .flat_map(|_| element)
                    .try_for_each(|field| self.skip(field, rest));
            }
            ResponseField::Tags(known) if self.is_flexible => return self.skip_tags(known, rest),
            ResponseField::Since(version, field) if self.version >= version => {
                return self.skip(field, rest);
            }
            ResponseField::Before(version, field) if self.version < version => {
                return self.skip(field, rest);
            }
            ResponseField::Tags(_) | ResponseField::Since(..) | ResponseField::Before(..) => 0,
        };
        rest.split_off(..size)?;
        Some(())
    }

    /// Advances `rest` past the tagged fields. The value of a tag without an entry in `layouts` is
    /// not checked, because the decoder does not parse it.
    fn skip_tags(&mut self, layouts: &[ResponseLayout], rest: &mut &[u8]) -> Option<()> {
        let count = varint(rest)?;
        self.elements_left = self.elements_left.checked_sub(count)?;
        for _ in 0..count {
            let tag = varint(rest)?;
            let size = varint(rest)?;
            let value = rest.split_off(..size)?;
            if let Some(layout) = layouts.get(tag)
                && !self.matches(layout, value)
            {
                return None;
            }
        }
        Some(())
    }

    /// Reads a length, which has `width` bytes unless the version is flexible. Null counts as 0.
    fn length(&self, width: usize, rest: &mut &[u8]) -> Option<usize> {
        if self.is_flexible {
            // A flexible version stores the length plus one, and 0 for null.
            return Some(varint(rest)?.saturating_sub(1));
        }
        let length = bytes::Buf::get_int(&mut rest.split_off(..width)?, width);
        Some(usize::try_from(length).unwrap_or(0))
    }
}

/// Reads an unsigned varint of at most five bytes. Each byte has seven bits of the value, the
/// lowest first, and its high bit is set if another byte follows.
pub(crate) fn varint(rest: &mut &[u8]) -> Option<usize> {
    let mut value = 0_u32;
    for shift in (0..32).step_by(7) {
        let byte = *rest.split_off_first()?;
        value |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value as usize);
        }
    }
    None
}
