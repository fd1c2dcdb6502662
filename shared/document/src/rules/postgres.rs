//! The PostgreSQL source of a task, and PostgreSQL connections.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidewire_shared::documents::connection::PostgresEndpoint;
use tidewire_shared::documents::schema::{self, Database};
use tidewire_shared::documents::spec::{AtLimit, Managed, PostgresSource, SlotFailover, WalBudget};

use super::address::{URL, expand_url};
use crate::cursor::DocumentCursor;
use crate::registry::RuleRegistry;

#[derive(Serialize, Deserialize, JsonSchema)]
struct Ownership {
    /// Defaults to `existing` if `name` is set, and otherwise to `managed`.
    mode: Option<OwnershipMode>,
    /// The name of the existing object.
    name: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum OwnershipMode {
    /// Created, monitored and dropped by Tidewire.
    Managed,
    /// Created externally. Tidewire only uses it.
    Existing,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Slot {
    #[serde(flatten)]
    ownership: Ownership,
    /// Whether a managed slot is a failover slot (PostgreSQL 17 and later).
    #[serde(default)]
    failover: SlotFailover,
}

pub(super) fn register(types: &mut RuleRegistry) {
    types
        .of::<PostgresEndpoint>()
        .expand(expand_url)
        .key::<String>("url", URL)
        .split("password", "passwordToken");
    types
        .of::<PostgresSource>()
        .expand(expand_url)
        .key::<String>("url", URL)
        .split("password", "passwordToken")
        .split("slot", "slotFailover")
        .check(source);
    types.of::<Database>().expand(|at| {
        at.node.items().first()?;
        at.fail("is a list, but a task reads exactly one database", "create one task per database")
    });
    types.of::<Managed>().form(managed).write(ownership);
    types
        .of::<schema::Slot>()
        .form(slot)
        .write(|(slot, failover)| Slot { ownership: ownership(slot), failover });
    types.of::<WalBudget>().check(wal_budget);
}

fn source(at: &DocumentCursor<'_>, source: &mut PostgresSource) {
    if source.connection.is_none() && source.database.is_empty() {
        at.missing("database");
    }
    if !source.read_from.is_default() && source.slot_failover == SlotFailover::On {
        at.key("readFrom").error(
            "a slot on a standby cannot be a failover slot",
            "set source.slot.failover: auto, or set readFrom: primary",
        );
    }
    if !source.filter_on.is_default() && source.publication != Managed::Managed {
        at.key("filterOn").error(
            "`server` requires a managed publication, which the task can alter",
            "set filterOn: node, and add the filters to your publication yourself",
        );
    }
    if !source.on_slot_loss.is_default() && source.slot != Managed::Managed {
        at.key("onSlotLoss").error(
            "`repair` requires a managed slot, which the task can create again",
            "set onSlotLoss: stop, or set source.slot.mode: managed",
        );
    }
    if source.wal_budget.at_limit == AtLimit::DropSlot && source.slot != Managed::Managed {
        at.key("walBudget").error(
            "atLimit: drop_slot requires a managed slot",
            "set atLimit: alert, or set source.slot.mode: managed",
        );
    } else if source.wal_budget.at_limit == AtLimit::DropSlot && source.wal_budget.limit.0 == 0 {
        at.key("walBudget").error(
            "atLimit: drop_slot requires a limit above zero",
            "set `limit`, or set atLimit: alert",
        );
    }
}

fn managed(at: &DocumentCursor<'_>, Ownership { mode, name }: Ownership) -> Option<Managed> {
    match (mode, name) {
        (Some(OwnershipMode::Managed), Some(_)) => {
            at.key("name").fail("cannot be set with mode: managed", "set mode: existing")
        }
        (Some(OwnershipMode::Existing), None) => {
            at.fail("mode: existing requires a name", "add `name`")
        }
        (_, name) => Some(name.map_or(Managed::Managed, Managed::Existing)),
    }
}

fn ownership(object: Managed) -> Ownership {
    let (mode, name) = match object {
        Managed::Managed => (OwnershipMode::Managed, None),
        Managed::Existing(name) => (OwnershipMode::Existing, Some(name)),
    };
    Ownership { mode: Some(mode), name }
}

fn slot(at: &DocumentCursor<'_>, slot: Slot) -> Option<(Managed, SlotFailover)> {
    let name = slot.ownership.name.as_deref().unwrap_or_default();
    if name.len() > 63 || !name.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_')) {
        at.key("name").error(
            format!("`{name}` is not a valid slot name"),
            "use the slot_name from pg_replication_slots: at most 63 characters from a-z, 0-9 and _",
        );
    }
    Some((managed(at, slot.ownership)?, slot.failover))
}

fn wal_budget(at: &DocumentCursor<'_>, WalBudget { warn, limit, .. }: &mut WalBudget) {
    // Require a unit for a limit below 1 MiB. With a forgotten unit, `drop_slot` would drop the
    // slot as soon as the task lags.
    let written = at.key("limit");
    if (1..1 << 20).contains(&limit.0) && !written.text().contains(char::is_alphabetic) {
        written.error("has no unit", format!("add one, such as {}GiB", limit.0));
    }
    if !at.has("warn") {
        *warn = WalBudget::default_warn(*limit);
    }
    if limit.0 > 0 && warn > limit {
        let problem = format!("`warn` ({warn}) is above `limit` ({limit})");
        at.error(problem, "lower `warn` or raise `limit`");
    }
}
