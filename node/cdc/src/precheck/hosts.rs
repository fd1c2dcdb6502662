//! Checks the standby from which a task reads, and what a failover would do to its slot.

use tidewire_delivery::precheck::{PrecheckFinding, combined, lines};
use tidewire_shared::documents::spec::{Managed, ReadFrom, SlotFailover};
use tidewire_shared::{Lsn, counted};

use super::SourceInput;
use crate::replication::topology::{FailoverCheck, decoding_obstacle, remedies};
use crate::values::facts::{SourcePrecheck, Topology};

/// Checks the standby of a task with `readFrom: standby`.
pub(super) fn standby(input: &SourceInput<'_>, topology: &Topology) -> PrecheckFinding {
    let host = match topology.decoding_host() {
        Ok(host) if !host.in_recovery => {
            return PrecheckFinding::warn(
                format!("the slot is on the primary {}", host.address),
                "a slot cannot move, so the task decodes there",
                remedies::move_slot(),
            );
        }
        found => found.and_then(|host| decoding_obstacle(host).map_or(Ok(host), Err)),
    };
    match host {
        Ok(host) => PrecheckFinding::pass(format!(
            "{}, with physical slot {}",
            host.address, host.upstream_slot
        )),
        Err(fault) => input.until_recovery(fault.object, &fault.message, fault.remedy),
    }
}

/// Refuses a change of `readFrom` that would need the slot to move between the primary and a
/// standby. A stopped task gets only a warning.
pub(super) fn unmoved_slot(
    input: &SourceInput<'_>,
    topology: &Topology,
) -> Option<PrecheckFinding> {
    let wanted = input.spec.source.read_from;
    let before = input.before?.source.read_from;
    let host = topology.slot_host(before)?;
    if before == wanted || host.in_recovery == (wanted == ReadFrom::Standby) {
        return None;
    }
    let found = format!("slot {} is on {}", input.slot, host.address);
    Some(input.until_recovery(
        found,
        "source.readFrom has changed, but a slot cannot move",
        remedies::move_slot(),
    ))
}

/// Checks that the task can resume after a standby is promoted.
pub(super) fn slot_failover(input: &SourceInput<'_>, facts: &SourcePrecheck) -> PrecheckFinding {
    let source = &input.spec.source;
    let topology = &facts.environment.topology;
    let check = FailoverCheck { source, slot: input.slot, topology, copies: None };
    if let Some(failure) = required_failover(input, facts).or_else(|| missing_awaited_slot(&check))
    {
        return failure;
    }

    let problems = check.verdict().problems.into_iter().map(|problem| {
        let found = format!("{} {}", problem.object, problem.message);
        PrecheckFinding::warn(
            found,
            "the task may not be able to continue after a failover",
            problem.remedy,
        )
    });
    let warnings: Vec<_> = dropped_by_patroni(&check)
        .into_iter()
        .chain(problems)
        .chain(unawaited_standbys(&check))
        .collect();
    if warnings.is_empty() {
        return PrecheckFinding::pass(match topology.standbys().count() {
            0 => "no standby".to_owned(),
            count => format!("{} inspected", counted(count, "standby")),
        });
    }

    let found: Vec<_> = warnings.iter().map(|warning| warning.found.clone()).collect();
    let mut messages: Vec<_> = warnings.iter().map(|warning| warning.message.as_str()).collect();
    messages.dedup();
    let remedies: Vec<_> = warnings.iter().map(|warning| warning.remedy.clone()).collect();
    PrecheckFinding::warn(lines(&found), messages.join("; "), combined(&remedies))
}

/// Fails if `slot.failover: on` cannot be met. Startup enables failover on a managed slot.
fn required_failover(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Option<PrecheckFinding> {
    let source = &input.spec.source;
    if source.slot_failover != SlotFailover::On {
        return None;
    }
    if facts.server.version_num < 170_000 {
        let failure = PrecheckFinding::fail(
            format!("PostgreSQL {}", facts.version),
            "failover slots require PostgreSQL 17 or later",
            "set source.slot.failover: auto, or upgrade the server",
        );
        return Some(failure.fixed_by("source.slot.failover", "auto"));
    }
    let slot =
        facts.slot.as_ref().filter(|slot| source.slot != Managed::Managed && !slot.failover)?;
    let remedy = if facts.environment.topology.has_permanent_slot(Lsn::ZERO) {
        "set source.slot.failover: auto, because Patroni copies this slot".into()
    } else {
        remedies::set_failover(source, &slot.name, true)
    };
    let found = format!("slot {} does not have failover enabled", slot.name);
    Some(PrecheckFinding::fail(found, "source.slot.failover: on requires a failover slot", remedy))
}

fn missing_awaited_slot(check: &FailoverCheck<'_>) -> Option<PrecheckFinding> {
    if !check.is_failover_slot() {
        return None;
    }
    let primary = &check.topology.primary;
    let awaited = primary.awaited_slots.iter().map(String::as_str);
    let (known, unknown): (Vec<_>, Vec<_>) =
        awaited.partition(|name| primary.physical_slots.iter().any(|slot| slot == name));
    Some(PrecheckFinding::fail(
        format!("synchronized_standby_slots names {}, which does not exist", unknown.first()?),
        "the server would wait for that slot indefinitely and send no changes",
        remedies::await_standbys(primary.has_patroni, &known),
    ))
}

fn unawaited_standbys(check: &FailoverCheck<'_>) -> Option<PrecheckFinding> {
    let primary = &check.topology.primary;
    let slots: Vec<_> = primary.connected_standbys.iter().flatten().map(String::as_str).collect();
    if !check.is_failover_slot() || slots.is_empty() || !primary.awaited_slots.is_empty() {
        return None;
    }
    Some(PrecheckFinding::warn(
        "synchronized_standby_slots is empty",
        "the task can get ahead of a standby, and stops if that standby is promoted",
        remedies::await_standbys(primary.has_patroni, &slots),
    ))
}

/// Warns that Patroni may drop the task's slot. Patroni's configuration cannot be read by SQL, so
/// only a copy of the slot shows that the slot is protected.
fn dropped_by_patroni(check: &FailoverCheck<'_>) -> Option<PrecheckFinding> {
    let FailoverCheck { source, topology, .. } = check;
    if !topology.has_patroni() || check.is_failover_slot() || topology.has_permanent_slot(Lsn::ZERO)
    {
        return None;
    }
    let is_to_be_copied =
        source.read_from == ReadFrom::Primary && topology.standbys().next().is_some();
    Some(PrecheckFinding::warn(
        "Patroni manages the server",
        "Patroni drops the slot while the task is paused or retrying, unless `slots` or `ignore_slots` has it",
        // If the slot is to be copied, the failover verdict's remedy already has the entry for
        // Patroni's `slots`.
        if is_to_be_copied { Default::default() } else { remedies::ignore_slots(&source.database) },
    ))
}
