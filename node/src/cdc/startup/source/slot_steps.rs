//! The startup steps that find, create and take the slot.

use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::replication::reconnect::{
    ExpectedSlot, FirstSlot, SlotOrigin, first_position, is_lost,
};
use tidewire_cdc::snapshot::TableRoster;
use tidewire_cdc::tables::table_state::TableStates;
use tidewire_cdc::values::facts::Topology;
use tidewire_cdc::values::identifier::identifier;
use tidewire_delivery::startup::StartupFact;
use tidewire_postgres::{SlotServer, catalog, server, slot};
use tidewire_shared::documents::spec::{Managed, OnSlotLoss, ReadFrom, SlotFailover};
use tidewire_shared::{Fault, FaultKind, PgPosition, Remedy, TablePositions};
use tokio::time::Instant;

use super::SourceSide;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::startup::step_out_of_order;
use crate::timing::TIMING;

/// How often the open transactions that block slot creation are reported.
const SLOT_WAIT_REPORT_INTERVAL: Duration = Duration::from_secs(10);

impl SourceSide {
    /// Finds the slot, or creates it if it is managed. Called only at the first start. Reports
    /// blocking transactions through `telemetry`.
    pub(crate) async fn ensure_slot(
        &mut self,
        telemetry: &ShardTelemetry,
    ) -> Result<StartupFact<PgPosition>, Fault> {
        let facts = server::facts(self.sql().await?).await?;
        let origin = self.find_or_create_slot(telemetry).await?;
        let mut position = first_position(&FirstSlot {
            server: &facts,
            expected: ExpectedSlot::new(&self.slot, &self.spec),
            origin,
            start: self.start,
            fingerprint: self.objects.publications.fingerprint(&facts),
            publications: self.objects.publications.marks(),
        })?;
        let sql = self.sql.as_mut().ok_or_else(step_out_of_order)?;
        let money_scale = Some(catalog::money_scale(sql).await?);
        self.objects.reload_keys(sql).await?;
        let set = self.objects.table_set();
        let roster = TableRoster { tables: &set.tables, mode: self.snapshot_mode };
        let topic_origins = Arc::new(self.objects.tables().topic_names().origins().clone());
        let mut tables =
            TableStates::new(TablePositions { money_scale, topic_origins, ..roster.first() });
        tables.change_restrictions(&set.restriction_changes);
        position.tables = Some(Arc::clone(tables.stored()));
        self.objects.set_position(&position);
        Ok(StartupFact::StartFound(position))
    }

    async fn find_or_create_slot(&self, telemetry: &ShardTelemetry) -> Result<SlotOrigin, Fault> {
        let name = &self.slot;
        let primary = self.sql.as_ref().ok_or_else(step_out_of_order)?;
        let server = SlotServer::find(&self.source, primary, name).await?;
        let found = match slot::fetch(server.sql(primary), name).await? {
            // An earlier attempt was interrupted during slot creation, and its session is still
            // waiting for open transactions.
            Some(slot) if slot.confirmed_flush.is_none() => {
                slot::free(server.sql(primary), name, &self.owner).await?
            }
            found => found,
        };
        if let Some(found) = found {
            return Ok(SlotOrigin::Found(found));
        }
        if self.spec.slot != Managed::Managed {
            server.searched.check_slot_is_known(self.spec.read_from)?;
            return Err(Fault::new(
                FaultKind::SourceState,
                format!("slot {name}"),
                "does not exist",
            )
            .remedy("create the slot, or set source.slot.mode: managed"));
        }

        let server = SlotServer::for_new_slot(&self.source, primary, name).await?;
        let created = server.create_slot(
            primary,
            name,
            self.spec.slot_failover,
            SLOT_WAIT_REPORT_INTERVAL,
            |blocker| {
                telemetry.set_startup_blocked_by(blocker);
                true
            },
        );
        Ok(SlotOrigin::Created { consistent_point: created.await? })
    }

    /// Finds the server with the slot, and ends the stream of an earlier owner.
    pub(crate) async fn take_slot(&mut self) -> Result<StartupFact<PgPosition>, Fault> {
        self.sql().await?;
        let primary = self.sql.as_ref().ok_or_else(step_out_of_order)?;
        let server = SlotServer::find(&self.source, primary, &self.slot).await?;
        self.wait_for_missing_standby(&server.searched)?;
        let sql = server.sql(primary);
        let is_found = slot::free(sql, &self.slot, &self.owner).await?.is_some();

        match self.spec.read_from {
            ReadFrom::Primary => self.sync_failover().await?,
            ReadFrom::Standby if is_found => {
                let role = if server.is_standby() { "standby" } else { "primary" };
                self.log_lines.push(format!("the slot is on the {role} {}", sql.host()));
            }
            ReadFrom::Standby => {}
        }
        self.slot_server = Some(server);
        Ok(StartupFact::SourceTaken)
    }

    /// Fails, so that the shard retries, while the slot may be on a standby that does not answer.
    /// Gives the slot up after a while if the task can recover by itself on another standby.
    fn wait_for_missing_standby(&self, hosts: &Topology) -> Result<(), Fault> {
        let mut state = self.state.lock();
        let Err(fault) = hosts.check_slot_is_known(self.spec.read_from) else {
            state.standby_missing_since = None;
            return Ok(());
        };
        let since = state.standby_missing_since.get_or_insert_with(Instant::now);
        let is_replaced = self.spec.on_slot_loss == OnSlotLoss::Repair
            && since.elapsed() >= TIMING.lost_standby
            && hosts.standby_for_new_slot().is_ok();
        if is_replaced { Ok(()) } else { Err(fault) }
    }

    /// Updates a managed slot's failover option to match the task's current setting.
    async fn sync_failover(&mut self) -> Result<(), Fault> {
        let name = self.slot.clone();
        let setting = self.spec.slot_failover;
        let sql = self.sql().await?;
        let desired = setting.enabled_for(sql.version_num())?;
        let existing = slot::fetch(sql, &name).await?;
        // `verify` reports a slot that is invalidated or of the wrong kind.
        if existing.is_none_or(|slot| slot.failover == desired || is_lost(Some(&slot))) {
            return Ok(());
        }
        if self.spec.slot == Managed::Managed {
            tracing::info!(slot = name, failover = desired, "changing the slot's failover option");
            return self.source.replicate().await?.set_failover(&name, desired).await;
        }
        match setting {
            SlotFailover::On => {
                let message = "is not a failover slot, which slot.failover: on requires";
                let alter = format!("ALTER_REPLICATION_SLOT {} (FAILOVER);", identifier(&name));
                let remedy = Remedy::run("enable failover over a replication connection", alter)
                    .or("set slot.failover to auto");
                Err(Fault::new(FaultKind::SourceState, format!("slot {name}"), message)
                    .remedy(remedy))
            }
            SlotFailover::Auto | SlotFailover::Off => Ok(()),
        }
    }
}
