//! The reasons why a change cannot be encoded, with their messages and remedies.

use tidewire_shared::documents::spec::MatchError;
use tidewire_shared::documents::topic_name::InvalidTopicName;

use super::EncoderNeed;
use super::format::InvalidValue;
use super::partitioner::MissingColumn;
use crate::stream::transform::RouteError;
use crate::tables::relation::Relation;

/// Why a row cannot be encoded.
pub(crate) enum RowRejection {
    NotSent(usize),
    InvalidUtf8(usize),
    /// The row filter reads a column with invalid UTF-8.
    FilterUndecidable(Option<usize>),
    NoOldRow,
    Invalid(InvalidValue),
    TooLarge {
        size: usize,
        limit: usize,
    },
    /// An oversized value was left out when the row was received. Holds the column's index, or
    /// `None` if the row filter reads the value.
    Oversized(Option<usize>),
    /// The record has no key, but its topic is compacted.
    NoKey,
    /// A NOT NULL column has the described value, which its schema cannot hold.
    Unrepresentable(usize, &'static str),
    /// A value does not fit the schema that its encoding needs.
    OutsideSchema,
    NoRoute,
    InvalidRoute(InvalidTopicName),
    RouteRewrite(Box<MatchError>),
    MissingTopic(String),
    /// The encoder needs something from its caller first. The row is not at fault, so it never
    /// becomes a dead letter.
    Needs(Box<EncoderNeed>),
    /// The relation's topic is not in the encoder's configuration.
    UnknownTopic,
}

impl From<MissingColumn> for RowRejection {
    fn from(MissingColumn(index): MissingColumn) -> Self {
        Self::NotSent(index)
    }
}

impl From<InvalidValue> for RowRejection {
    fn from(invalid: InvalidValue) -> Self {
        Self::Invalid(invalid)
    }
}

impl From<RouteError> for RowRejection {
    fn from(error: RouteError) -> Self {
        match error {
            RouteError::Null => Self::NoRoute,
            RouteError::Invalid(reason) => Self::InvalidRoute(reason),
            RouteError::Rewrite(error) => Self::RouteRewrite(error),
            RouteError::Missing(topic) => Self::MissingTopic(topic),
            RouteError::New(topic) => Self::Needs(Box::new(EncoderNeed::Topic(topic))),
        }
    }
}

const DEAD_LETTERS: &str = "set onBadRecord: {deadLetterTopic: …} to send such rows there";

impl RowRejection {
    /// Returns the message and the remedy. Neither contains row values.
    pub(super) fn explain(&self, relation: &Relation) -> (String, &'static str) {
        let message = match self {
            Self::OutsideSchema => {
                "a value does not fit the schema, such as an array with several \
                 dimensions or with a NULL where Debezium allows none"
                    .to_owned()
            }
            Self::NoRoute => "the outbox row's route column is NULL".to_owned(),
            Self::InvalidRoute(reason) => format!("the topic of the outbox row is {reason}"),
            Self::RouteRewrite(error) => return (error.to_string(), error.remedy()),
            Self::Unrepresentable(index, what) => {
                let name = relation.columns.get(*index).map_or("", |column| column.name.as_str());
                format!("column {name} is NOT NULL and has {what}, which its schema cannot hold")
            }
            Self::MissingTopic(topic) => {
                return (
                    format!("topic {topic} does not exist"),
                    "create it, or set target.createTopics",
                );
            }
            _ => return self.explain_row(relation),
        };
        (message, DEAD_LETTERS)
    }

    fn explain_row(&self, relation: &Relation) -> (String, &'static str) {
        let column = |index: usize| relation.columns.get(index).map_or("", |c| c.name.as_str());
        match self {
            Self::NotSent(index) => (
                format!(
                    "column {} determines the record key or partition, but the server did not \
                     send it",
                    column(*index)
                ),
                "add the column to the replica identity, or set REPLICA IDENTITY FULL",
            ),
            Self::InvalidUtf8(index) => (
                format!(
                    "column {} holds bytes that are not UTF-8 and cannot be converted from the \
                     database's encoding",
                    column(*index)
                ),
                "set onBadRecord: {deadLetterTopic: …} to send such rows there, with invalid \
                 values in hexadecimal",
            ),
            Self::FilterUndecidable(index) => (
                format!(
                    "the `where` condition reads column {}, which holds bytes that are not UTF-8",
                    index.map_or("(excluded from the output)", column)
                ),
                "set onBadRecord: {deadLetterTopic: …} to send such rows there, with invalid \
                 values in hexadecimal, even if `where` would not match them",
            ),
            Self::NoOldRow => (
                "update is missing its old row: the table has REPLICA IDENTITY FULL, but one of \
                 its partitions does not"
                    .to_owned(),
                "set REPLICA IDENTITY FULL on every partition to fix later changes, and set \
                 onBadRecord: {deadLetterTopic: …} to send this update's new row there",
            ),
            Self::Invalid(invalid) => (
                format!("column {} does not hold {}", column(invalid.index), invalid.expected),
                "check that DateStyle and bytea_output are not overridden in the replication \
                 session",
            ),
            Self::NoKey => (
                "the table has no key, which its compacted topic requires".to_owned(),
                "give the table a key, or route it to another topic",
            ),
            Self::Oversized(index) => (
                format!(
                    "the row is over 32MiB and over four times limits.recordBytes, so the value of \
                     {} was not kept",
                    index.map_or_else(
                        || "a column in `where`".to_owned(),
                        |index| format!("column {}", column(index))
                    )
                ),
                "exclude the column, raise limits.recordBytes and the nodes' memory, or set \
                 onBadRecord: {deadLetterTopic: …} to send the rest of such rows there",
            ),
            Self::TooLarge { size, limit } => (
                format!("record of {size} bytes is over the limit of {limit}, framing included"),
                "raise limits.recordBytes, and the topic's max.message.bytes if it is lower",
            ),
            _ => (
                "the record's topic or schema is not known to the task".to_owned(),
                "restart the task",
            ),
        }
    }
}
