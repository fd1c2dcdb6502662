//! Positions that a task can be rewound to.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;

use crate::positions::lsn::Lsn;

/// A rewind position in the WAL of a PostgreSQL source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalRewindTarget {
    /// An explicit LSN.
    Lsn(Lsn),
    /// The slot's current position, which is the earliest available.
    Slot,
    /// The end of the WAL, after all open transactions. A lost slot is recreated there.
    Now,
}

impl fmt::Display for WalRewindTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lsn(lsn) => lsn.fmt(f),
            Self::Slot => f.write_str("slot"),
            Self::Now => f.write_str("now"),
        }
    }
}

/// A rewind position for one partition, one topic or all topics of a copy task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyRewindTarget {
    /// Source topic, or `None` for all topics of the task.
    pub topic: Option<String>,
    /// Partition, or `None` for all partitions.
    pub partition: Option<u32>,
    /// The position to resume from.
    pub at: RewindOffset,
}

/// A rewind position within a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewindOffset {
    /// The oldest retained record.
    Earliest,
    /// The next record to be written.
    Latest,
    /// The first record at or after this time, in Unix milliseconds.
    Timestamp(i64),
    /// An explicit, non-negative offset.
    Offset(i64),
}

/// A WAL position for a CDC task, or source topic positions for a copy task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RewindTarget {
    /// A position in the WAL.
    Wal(WalRewindTarget),
    /// Positions in source topics.
    Topics(Vec<CopyRewindTarget>),
}

/// A string is not a valid rewind position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a valid position. For a PostgreSQL task, use an LSN (0/16B3748), slot or \
     now. For a copy task, use a comma-separated list of TOPIC/PARTITION=OFFSET, TOPIC=WHERE \
     or WHERE, with WHERE being earliest, latest or a time such as 2026-01-01T00:00:00Z"
)]
pub struct InvalidPosition(String);

impl FromStr for RewindTarget {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "slot" => return Ok(Self::Wal(WalRewindTarget::Slot)),
            "now" => return Ok(Self::Wal(WalRewindTarget::Now)),
            position => {
                if let Ok(lsn) = position.parse() {
                    return Ok(Self::Wal(WalRewindTarget::Lsn(lsn)));
                }
            }
        }
        let positions: Option<Vec<_>> =
            text.split(',').map(|part| parse_topic_position(part.trim())).collect();
        positions.map(Self::Topics).ok_or_else(|| InvalidPosition(text.to_owned()))
    }
}

/// Parses `TOPIC/PARTITION=WHERE`, `TOPIC=WHERE` or `WHERE`. The last form applies to all topics,
/// and cannot be a numeric offset.
fn parse_topic_position(text: &str) -> Option<CopyRewindTarget> {
    let Some((selector, at)) = text.split_once('=') else {
        let at = parse_offset(text).filter(|at| !matches!(at, RewindOffset::Offset(_)))?;
        return Some(CopyRewindTarget { topic: None, partition: None, at });
    };
    let (topic, partition) = match selector.split_once('/') {
        Some((topic, partition)) => (topic, Some(partition.parse().ok()?)),
        None => (selector, None),
    };
    if topic.is_empty() {
        return None;
    }
    Some(CopyRewindTarget { topic: Some(topic.to_owned()), partition, at: parse_offset(at)? })
}

fn parse_offset(text: &str) -> Option<RewindOffset> {
    match text {
        "earliest" => Some(RewindOffset::Earliest),
        "latest" => Some(RewindOffset::Latest),
        digits if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
            digits.parse().ok().map(RewindOffset::Offset)
        }
        time => {
            let time: Timestamp = time.parse().ok()?;
            Some(RewindOffset::Timestamp(time.as_millisecond()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn positions(text: &str) -> Vec<(Option<String>, Option<u32>, RewindOffset)> {
        match text.parse().expect("places") {
            RewindTarget::Topics(positions) => {
                positions.into_iter().map(|it| (it.topic, it.partition, it.at)).collect()
            }
            RewindTarget::Wal(position) => panic!("expected topic positions, got {position}"),
        }
    }

    #[test]
    fn parses_wal_and_topic_positions() {
        assert_eq!(
            "0/16B3748".parse(),
            Ok(RewindTarget::Wal(WalRewindTarget::Lsn(Lsn(0x16B_3748))))
        );
        assert_eq!("slot".parse(), Ok(RewindTarget::Wal(WalRewindTarget::Slot)));
        assert_eq!("now".parse(), Ok(RewindTarget::Wal(WalRewindTarget::Now)));
        let orders = Some("orders".to_owned());
        assert_eq!(
            positions("orders/0=120, orders=latest,earliest"),
            [
                (orders.clone(), Some(0), RewindOffset::Offset(120)),
                (orders.clone(), None, RewindOffset::Latest),
                (None, None, RewindOffset::Earliest)
            ]
        );
        let moment = RewindOffset::Timestamp(1_767_225_600_000);
        assert_eq!(positions("orders=2026-01-01T00:00:00Z"), [(orders, None, moment)]);
    }

    #[test]
    fn invalid_position_error_shows_syntax() {
        for bad in [
            "",
            "120",
            "orders",
            "orders=",
            "=5",
            "orders/x=5",
            "orders/0=-1",
            "a=1,",
            "orders/0=soon",
        ] {
            let error = bad.parse::<RewindTarget>().expect_err(bad).to_string();
            assert!(error.contains("TOPIC/PARTITION=OFFSET"), "{error}");
        }
    }
}
