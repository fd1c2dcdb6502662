//! Drops the slot, the publications and the heartbeat row of a task.

use std::collections::HashMap;
use std::fmt;

use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_cdc::values::identifier::{identifier, qualified};
use tidewire_postgres::hosts::HostConnections;
use tidewire_postgres::{SourceConnector, Sql, heartbeat, publication};
use tidewire_shared::documents::spec::{Managed, PostgresTask, ReadFrom, TableName};
use tidewire_shared::{ClusterId, Fault, FaultKind, Lsn, ShardId};

use super::{SourceNames, max_epoch_owner, source};
use crate::cdc::wal::drop_now;

/// Why the objects are dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CleanUpOccasion {
    /// The task has been deleted. An unreachable host is an error, so that the cleanup is retried.
    Deletion,
    /// The task remains, and only releases its slot. If an unreachable host returns with a stale
    /// copy of the slot, the task drops that copy.
    Release,
}

/// Drops the source objects that the task created. Describes those that remain, with
/// SQL for manual removal. An object that another task uses is kept until that task is deleted.
pub(crate) async fn clean_source(
    cluster: &ClusterId,
    spec: &PostgresTask,
    shard: &ShardId,
    in_use: &HashMap<String, String>,
    occasion: CleanUpOccasion,
) -> Vec<String> {
    let names = SourceNames::new(spec, shard);
    let database = &spec.source.database;
    let mut created = Vec::new();
    if spec.source.slot == Managed::Managed {
        created.push(ManagedObject::Slot(names.slot.clone()));
    }
    if let Some(table) = spec.source.heartbeat.target_table() {
        created.push(ManagedObject::HeartbeatRow { table, slot: names.slot });
    }
    if spec.source.publication == Managed::Managed {
        created.push(ManagedObject::Publication(names.publication));
        created.push(ManagedObject::Publication(shard.inserts_publication_name()));
    }
    let connected = Box::pin(async {
        let source = source(cluster, spec, shard)?;
        let primary = source.connect().await?;
        let owner = max_epoch_owner(cluster, shard);
        Ok::<_, Fault>(Cleaner {
            source,
            primary,
            owner,
            read_from: spec.source.read_from,
            occasion,
        })
    })
    .await;

    let mut leftovers = Vec::new();
    for object in created {
        if let Some(task) = object.shareable_name().and_then(|name| in_use.get(name)) {
            leftovers.push(object.in_use_message(task, database));
            continue;
        }
        let dropped = match &connected {
            Ok(cleaner) => cleaner.drop(&object).await,
            // Without a connection, do not report the heartbeat row or a publication that may never
            // have existed.
            Err(_) if !object.is_known_to_exist(shard) => continue,
            Err(fault) => Err(fault.clone()),
        };
        if let Err(fault) = dropped {
            let drop_statement = object.drop_statement();
            let cause = fault.text_after(&object.to_string());
            leftovers.push(format!("{object} in database {database}: {cause}; {drop_statement}"));
            // Stop a release at the first error, so that a task that still has its slot also keeps
            // its publications, and can resume.
            if occasion == CleanUpOccasion::Release {
                break;
            }
        }
    }
    leftovers
}

/// An object that a task created in the source database.
enum ManagedObject {
    Slot(String),
    HeartbeatRow { table: TableName, slot: String },
    Publication(String),
}

impl ManagedObject {
    /// Returns the object's name if another task can be configured to use it.
    fn shareable_name(&self) -> Option<&String> {
        match self {
            Self::Slot(name) | Self::Publication(name) => Some(name),
            Self::HeartbeatRow { .. } => None,
        }
    }

    /// Whether the object can be assumed to exist without asking the server. The heartbeat row and
    /// the insert-only publication may never have been created.
    fn is_known_to_exist(&self, shard: &ShardId) -> bool {
        self.shareable_name().is_some_and(|name| *name != shard.inserts_publication_name())
    }

    /// Explains why the object is kept. Omits the SQL to drop it, because the other task would lose
    /// changes.
    fn in_use_message(&self, task: &str, database: &str) -> String {
        format!(
            "{self} in database {database}: task {task} uses it; it will be dropped when {task} \
             is deleted"
        )
    }

    fn drop_statement(&self) -> String {
        match self {
            Self::Slot(name) => format!("SELECT pg_drop_replication_slot('{name}');"),
            Self::HeartbeatRow { table, slot } => {
                format!("DELETE FROM {} WHERE slot_name = '{slot}';", qualified(table))
            }
            Self::Publication(name) => format!("DROP PUBLICATION {};", identifier(name)),
        }
    }
}

impl fmt::Display for ManagedObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slot(name) => write!(f, "slot {name}"),
            Self::HeartbeatRow { table, .. } => write!(f, "row of heartbeat table {table}"),
            Self::Publication(name) => write!(f, "publication {name}"),
        }
    }
}

/// The source of the task whose objects are dropped.
struct Cleaner {
    source: SourceConnector,
    primary: Sql,
    owner: SessionOwner,
    read_from: ReadFrom,
    occasion: CleanUpOccasion,
}

impl Cleaner {
    async fn drop(&self, object: &ManagedObject) -> Result<(), Fault> {
        match object {
            ManagedObject::Slot(name) => self.drop_slot(name).await,
            ManagedObject::HeartbeatRow { table, slot } => {
                heartbeat::delete_row(&self.primary, table, slot).await
            }
            ManagedObject::Publication(name) => publication::drop(&self.primary, name).await,
        }
    }

    /// Returns the LSN at which the primary's timeline began, or zero on the first timeline.
    async fn timeline_start(&self) -> Result<Lsn, Fault> {
        let (_, history) = self.source.history().await?;
        Ok(history.last().map_or(Lsn::ZERO, |end| end.switch_lsn))
    }

    /// Drops the slot on every host that allows it, and returns the first error.
    async fn drop_slot(&self, name: &str) -> Result<(), Fault> {
        let mut hosts = HostConnections::new(&self.source, name);
        let topology = hosts.inspect(&self.primary).await?;
        // The first test needs no request, and is true whenever the second one is.
        if topology.has_permanent_slot(Lsn::ZERO)
            && topology.has_permanent_slot(self.timeline_start().await?)
        {
            let message = format!(
                "would create the slot again. Run `patronictl edit-config --set \
                 slots.{name}=null`, and then drop the slot on any member that still has it"
            );
            return Err(Fault::new(FaultKind::SourceState, "Patroni", message));
        }

        let mut result = drop_now(&self.primary, name, &self.owner).await;
        for host in &topology.others {
            // A standby drops its synchronized copy by itself.
            let is_synchronizing = host.in_recovery && host.syncs_slots;
            if host.slot.as_ref().is_some_and(|slot| !(slot.synced && is_synchronizing)) {
                let (_, sql) = hosts.take(host).await?;
                let dropped = drop_now(&sql, name, &self.owner)
                    .await
                    .map_err(|fault| Fault { object: format!("host {}", host.address), ..fault });
                result = result.and(dropped);
            }
        }
        result?;
        match (self.occasion, topology.unreachable.first()) {
            (CleanUpOccasion::Deletion, Some(fault)) => Err(fault.clone()),
            _ => topology.check_slot_is_known(self.read_from),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_statement_quotes_the_heartbeat_table() {
        let table = TableName { schema: "public".into(), table: "Beat".into() };
        let row = ManagedObject::HeartbeatRow { table, slot: "s".into() };
        assert_eq!(row.drop_statement(), r#"DELETE FROM "public"."Beat" WHERE slot_name = 's';"#);
    }

    #[test]
    fn in_use_message_omits_drop_statement() {
        let slot = ManagedObject::Slot("tidewire_k3v9".to_owned());
        assert_eq!(
            slot.in_use_message("orders", "shop"),
            "slot tidewire_k3v9 in database shop: task orders uses it; it will be dropped when \
             orders is deleted"
        );
    }
}
