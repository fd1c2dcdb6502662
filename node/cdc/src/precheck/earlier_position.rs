//! Checks that a PostgreSQL task continues from its predecessor's slot, publication and LSN.

use tidewire_delivery::facts::TargetPrecheck;
use tidewire_delivery::precheck::PrecheckFinding;
use tidewire_delivery::precheck::earlier_position::{
    EarlierPosition, ITEM, NONE_FOUND, STOP_OLD_NODES, Successor, or_restart_dev,
};
use tidewire_shared::documents::spec::{Managed, PostgresTask, StartAt};
use tidewire_shared::status::precheck::CheckItem;
use tidewire_shared::{PgPosition, PublicationMark, Remedy, ShardId, counted};

use crate::values::facts::SourcePrecheck;

type Earlier = EarlierPosition<PgPosition>;

/// A new PostgreSQL task, with the facts that its precheck collected.
#[derive(Clone, Copy, Debug)]
pub struct CdcSuccessor<'a> {
    /// The task.
    pub spec: &'a PostgresTask,
    /// Facts about the source.
    pub source: &'a SourcePrecheck,
    /// Facts about the target.
    pub target: &'a TargetPrecheck,
}

impl Successor for CdcSuccessor<'_> {
    type Position = PgPosition;

    /// Whether this task succeeds `earlier`: both have the same source server and a common topic,
    /// and the same name or slot. A renamed task is recognised by its predecessor's slot. Auxiliary
    /// topics do not count, because unrelated tasks may share them.
    fn follows(&self, earlier: &Earlier) -> bool {
        let mut topics =
            self.target.existing_topics().filter(|topic| !self.is_auxiliary(&topic.name));
        earlier.position.system_id == self.source.server.system_id
            && (earlier.record.task_name == self.spec.name.as_str()
                || self.has_slot_of(&earlier.record.shard))
            && topics.any(|topic| earlier.record.has_topic(&topic.name, topic.id))
    }

    fn check(&self, predecessors: &[Earlier]) -> CheckItem {
        let latest = predecessors.iter().max_by_key(|earlier| earlier.record.written_at);
        let Some(latest) = latest.filter(|latest| latest.orphaned) else {
            return PrecheckFinding::pass(NONE_FOUND).item(ITEM);
        };

        let found =
            format!("{} has delivered up to {}", latest.record.author(), latest.position.lsn);
        if self.starts_at(&latest.position) {
            return match latest.position.inside {
                None => PrecheckFinding::pass(format!("{found}; this task continues from there")),
                Some(inside) => PrecheckFinding::warn(
                    found,
                    format!(
                        "the first {} of transaction {} will be delivered again",
                        counted(inside.sequence, "change"),
                        inside.xid
                    ),
                    "make sure that consumers tolerate these duplicates",
                ),
            }
            .item(ITEM);
        }

        // The latest predecessor may itself have taken over the slot of an earlier one.
        let with_slot =
            predecessors.iter().filter(|earlier| self.has_slot_of(&earlier.record.shard));
        let creator = with_slot.max_by_key(|earlier| earlier.record.written_at).unwrap_or(latest);
        let message =
            "this task does not continue from there, so changes would be skipped or repeated";
        PrecheckFinding::fail(found, message, self.remedy(&latest.position, &creator.record.shard))
            .overridable()
            .item(ITEM)
    }
}

impl CdcSuccessor<'_> {
    fn is_auxiliary(&self, name: &str) -> bool {
        self.spec.auxiliary_topics().any(|topic| topic == name)
    }

    fn has_slot_of(&self, shard: &ShardId) -> bool {
        let name = shard.slot_name();
        self.source.environment.other_slots.contains(&name)
            || self.source.slot.as_ref().is_some_and(|slot| slot.name == name)
    }

    /// Whether the task is configured to continue exactly at `position`, with an existing slot and
    /// an existing publication.
    fn starts_at(&self, position: &PgPosition) -> bool {
        let start = match self.spec.start {
            StartAt::Lsn(lsn) => Some(lsn),
            StartAt::Now => self.source.slot.as_ref().and_then(|slot| slot.confirmed_flush),
        };
        // A publication created now could not decode the changes that wait in the slot.
        start == Some(position.lsn)
            && self.spec.source.slot != Managed::Managed
            && self.spec.source.publication != Managed::Managed
    }

    /// Explains how to continue from `position`. Managed objects are named after `creator`.
    fn remedy(&self, position: &PgPosition, creator: &ShardId) -> Remedy {
        let source = &self.spec.source;
        let lsn = position.lsn;
        let managed = creator.slot_name();
        // The slot that the document names is usable only if it has not advanced past `lsn`.
        let configured_slot = self
            .source
            .slot
            .as_ref()
            .filter(|slot| slot.confirmed_flush.is_some_and(|confirmed| confirmed <= lsn));
        let slot = match configured_slot {
            Some(slot) => &slot.name,
            None if self.source.environment.other_slots.contains(&managed) => &managed,
            None => {
                let name_another = format!(
                    "slot {} no longer holds the changes since {lsn}. If another slot holds \
                     them, name that slot and its publication with mode: existing, and set \
                     start: {{lsn: {lsn}}}",
                    source.slot.name(&managed)
                );
                return Remedy::from(name_another).or(Remedy::run(
                    "accept the gap, and reload the tables downstream",
                    format!("tidewire task apply -f FILE --start --override {ITEM}"),
                ));
            }
        };

        // A position lists the main publication first, and then the insert-only publication.
        let uses_main = position.publications.first().is_some_and(publishes_anything);
        let uses_inserts = position.publications.get(1).is_some_and(publishes_anything);
        let inserts_publication = creator.inserts_publication_name();
        let publication = source.publication.name(if uses_inserts && !uses_main {
            &inserts_publication
        } else {
            &managed
        });

        let mut remedy = or_restart_dev(format!("{STOP_OLD_NODES}, and keep its slot").into());
        if uses_main && uses_inserts {
            let copy_slot = Remedy::run(
                "copy the slot for the insert-only tables, which have their own publication",
                format!(
                    "SELECT pg_copy_logical_replication_slot('{slot}', '{inserts_publication}');"
                ),
            );
            remedy = remedy.then(copy_slot).then(format!(
                "move these tables to a second task with the same start, whose slot and \
                 publication are {inserts_publication}"
            ));
        }

        let apply = Remedy::apply(format!(
            "set `source.slot: {{mode: existing, name: {slot}}}`, `source.publication: {{mode: \
             existing, name: {publication}}}` and `start: {{lsn: {lsn}}}`"
        ));
        remedy.then(apply).then(
            "add future tables to the publication yourself, even those that match a pattern, \
             because the task does not alter an existing publication",
        )
    }
}

fn publishes_anything(mark: &PublicationMark) -> bool {
    !mark.tables.is_empty() || !mark.schemas.is_empty()
}
