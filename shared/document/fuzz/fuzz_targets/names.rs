//! Applies the expressions of a task to names, as a node does.

use tidewire_shared::TaskSpec;
use tidewire_shared::documents::spec::{
    MatchError, NamePattern, ObjectRule, TableName, TopicRewrite, target_of,
};

/// Stops at the first error, as the task would.
pub fn apply(spec: &TaskSpec) -> Result<(), MatchError> {
    for name in ["orders", "customer_card_number", "größe", &"a".repeat(63)] {
        match spec {
            TaskSpec::PostgresToKafka(task) => {
                let table = TableName { schema: "public".to_owned(), table: name.to_owned() };
                ObjectRule::index_of(&task.objects, &table)?;
                for rule in &task.objects {
                    TopicRewrite::apply_all(&rule.topic_rewrites, name.to_owned())?;
                    rule.topic_of("shop", &table)?;
                    rule.columns.selects(&table, name)?;
                    for mask in &rule.masks {
                        mask.selects(&table, name)?;
                    }
                }
                if let Some(messages) = &task.format.debezium.messages {
                    messages.selects(name)?;
                }
            }
            TaskSpec::KafkaToKafka(task) => {
                target_of(&task.topics, name)?;
            }
        }
    }
    for rule in spec.as_copy().into_iter().flat_map(|task| &task.topics) {
        for pattern in &rule.topics {
            let copy = rule.renamed(&pattern.example().unwrap_or_default());
            NamePattern::parse_topic(&pattern.renamed(&rule.rename)).matches(&copy)?;
        }
    }
    Ok(())
}
