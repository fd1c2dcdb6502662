//! Chooses the topic of an outbox row.

use std::collections::{BTreeSet, HashMap};

use tidewire_shared::documents::spec::{MatchError, Outbox, TopicRewrite};
use tidewire_shared::documents::topic_name::{self, InvalidTopicName};

use crate::stream::batch::RowImage;
use crate::tables::relation::{Relation, RelationPurpose};
use crate::tables::table_rules::TaskTables;
use crate::values::change::ColumnValue;

/// Why a row has no topic.
pub(crate) enum RouteError {
    /// The route column is NULL.
    Null,
    Invalid(InvalidTopicName),
    Rewrite(Box<MatchError>),
    /// The topic does not exist, and the task could not create it.
    Missing(String),
    /// The task has not looked for the topic yet.
    New(String),
}

/// The topics that a task has resolved.
#[derive(Clone, Debug, Default)]
pub(crate) struct TopicRouter {
    indexes: HashMap<String, u16>,
    missing: BTreeSet<String>,
}

impl TopicRouter {
    pub(crate) fn new(tables: &TaskTables) -> Self {
        Self {
            indexes: tables.topics().iter().cloned().zip(0..).collect(),
            missing: tables.missing_topics().clone(),
        }
    }

    /// Returns the index of the topic for a row of `relation`.
    #[inline]
    pub(crate) fn topic(
        &self,
        relation: &Relation,
        image: RowImage<'_>,
    ) -> Result<u16, RouteError> {
        let RelationPurpose::Outbox(route) = &relation.purpose else { return Ok(relation.topic) };
        let Some(template) = &route.template else { return Ok(relation.topic) };
        let column = relation.columns.iter().position(|column| column.name == route.columns.route);
        let Some(ColumnValue::Text(value)) = column.map(|index| image.value(index)) else {
            return Err(RouteError::Null);
        };
        let topic = TopicRewrite::apply_all(
            &route.rewrites,
            template.replace(Outbox::ROUTE, &String::from_utf8_lossy(value)),
        )
        .map_err(|error| {
            RouteError::Rewrite(error.describing_name_as("the topic of the outbox row").into())
        })?;
        match self.indexes.get(&topic) {
            Some(index) => Ok(*index),
            None => Err(match topic_name::check_target(&topic) {
                Err(reason) => RouteError::Invalid(reason),
                Ok(()) if self.missing.contains(&topic) => RouteError::Missing(topic),
                Ok(()) => RouteError::New(topic),
            }),
        }
    }
}
