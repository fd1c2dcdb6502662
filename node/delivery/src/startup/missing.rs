//! Detects position records that the coordinators know of but that are missing from the positions
//! topic.

use tidewire_shared::{Fault, FaultKind, Remedy, ShardId};

use super::PriorProgress;
use super::entry::PositionEntry;

/// Returns the remedy for lost position records. A CDC task's slot is still at the last confirmed
/// position, but deleting the task would drop it.
#[must_use]
pub fn lost_positions_remedy() -> Remedy {
    Remedy::from("restore the topic with its original topic ID if possible")
        .or(Remedy::run(
            "for a PostgreSQL source, terminate the task, which keeps the slot and prints its name",
            "tidewire task terminate <task>",
        ))
        .or(Remedy::run("for a Kafka source, delete the task", "tidewire task delete <task>"))
        .then(Remedy::apply(
            "unless you restored the topic, create a new task. For PostgreSQL, set slot and \
             publication to {mode: existing, name: …}, which loses nothing but may repeat the last \
             changes. For Kafka, set start to where it begins and existingData to what happens to \
             records already in the target",
        ))
}

/// Returns an error if the positions topic is behind the progress that the coordinators recorded
/// for the shard.
#[must_use]
pub fn missing_record<P>(
    shard: &ShardId,
    prior: PriorProgress,
    newest: Option<&PositionEntry<P>>,
) -> Option<Fault> {
    let found = newest.map_or_else(
        || "no record for this shard".to_owned(),
        |entry| format!("no record after serial {}", entry.serial),
    );
    let lost = match (prior, newest) {
        (PriorProgress::Started, None) => {
            format!("has {found}, although the shard has streamed before")
        }
        (PriorProgress::Position(hint), newest)
            if newest.is_none_or(|entry| entry.serial < hint.serial) =>
        {
            format!("has {found}, although serial {} was written to it", hint.serial)
        }
        _ => return None,
    };

    Some(
        Fault::new(
            FaultKind::TargetHistory,
            format!("positions of shard {shard}"),
            format!(
                "the positions topic {lost}: the topic was truncated, or deleted and recreated"
            ),
        )
        .remedy(lost_positions_remedy()),
    )
}
