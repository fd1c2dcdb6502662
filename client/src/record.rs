//! Searches for delivered records, and displays their keys, headers and values.

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::tz::TimeZone;
use tidewire_proto::tail::v1::Search;
use tidewire_proto::tail::v1::search::Start;

use crate::CommandError;

/// Returns the search for a key and from a start, either of which may be empty. A start is
/// `OFFSET`, `PARTITION@OFFSET`, or a time, which is in UTC unless it has an offset.
///
/// # Errors
/// If the start has none of these forms.
pub fn search(key: &str, start: &str) -> Result<Option<Search>, CommandError> {
    let mut search = Search { key: (!key.is_empty()).then(|| key.to_owned()), ..Search::default() };
    if !start.is_empty() {
        let (partition, at) = parse_start(start.trim()).ok_or_else(|| {
            CommandError::invalid(format!("start `{start}`"), "is neither an offset nor a time")
                .remedy("use 1500, 2@1500 for partition 2, or a time such as 2026-01-31T08:00:00Z")
        })?;
        search.partition = partition;
        search.start = Some(at);
    }
    Ok((search != Search::default()).then_some(search))
}

fn parse_start(text: &str) -> Option<(Option<u32>, Start)> {
    if let Some((partition, at)) = text.split_once('@') {
        return Some((Some(partition.parse().ok()?), parse_offset(at)?));
    }
    Some((None, parse_offset(text).or_else(|| parse_time(text))?))
}

fn parse_offset(text: &str) -> Option<Start> {
    text.parse().ok().filter(|offset| *offset >= 0).map(Start::Offset)
}

/// Parses a time, which is in UTC unless it has an offset.
fn parse_time(text: &str) -> Option<Start> {
    let time = match text.parse::<jiff::Timestamp>() {
        Ok(time) => time,
        Err(_) => TimeZone::UTC.to_timestamp(text.parse().ok()?).ok()?,
    };
    Some(Start::TimestampMs(time.as_millisecond()))
}

/// Returns text as it is, and binary data as `base64:…`.
#[must_use]
pub fn bytes_text(bytes: &[u8]) -> String {
    as_text(bytes)
        .map_or_else(|| format!("base64:{}", BASE64_STANDARD.encode(bytes)), str::to_owned)
}

/// Returns the bytes as text, or `None` if they are invalid UTF-8 or contain a NUL byte.
#[must_use]
pub fn as_text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_is_an_offset_or_a_time() {
        assert_eq!(parse_start("2@1500"), Some((Some(2), Start::Offset(1_500))));
        assert_eq!(parse_start("1500"), Some((None, Start::Offset(1_500))));
        for time in ["2026-01-01", "2026-01-01 00:00", "2026-01-01T08:00:00+08:00"] {
            assert_eq!(parse_start(time), Some((None, Start::TimestampMs(1_767_225_600_000))));
        }
        assert!(["-1", "yesterday", "a@1"].iter().all(|it| search("", it).is_err()));
        assert_eq!(search("", "").unwrap(), None);
    }
}
