//! Checks the source's environment: open transactions, WAL retention, heartbeat
//! privileges and clock skew.

use std::time::Duration;

use tidewire_delivery::precheck::{MAX_LISTED, PrecheckFinding, listed};
use tidewire_shared::documents::spec::{HeartbeatMode, Managed, PostgresTask, TableName};
use tidewire_shared::{ByteSize, Period, Remedy, counted};

use super::connector::{IMPORT_REMEDY, repeats_connector};
use super::{RELOAD, SourceInput};
use crate::values::facts::{PublicationFacts, SourcePrecheck};
use crate::values::identifier::{identifier, qualified};

/// Transaction age at which to warn that slot creation will be delayed.
const NEW_SLOT_MAX_AGE: Duration = Duration::from_secs(10);
/// Transaction age at which to warn about WAL retained by an existing slot.
const EXISTING_SLOT_MAX_AGE: Duration = Duration::from_mins(10);
/// Clock skew above which to warn.
const MAX_SKEW: Duration = Duration::from_secs(1);
/// Name prefix of the slots that Tidewire creates.
pub const MANAGED_SLOT_PREFIX: &str = "tidewire_";

/// Warns about long transactions, which block slot creation and force existing slots to retain WAL.
pub(super) fn long_transactions(facts: &SourcePrecheck) -> PrecheckFinding {
    let is_new_slot = facts.slot.is_none();
    let max_age = if is_new_slot { NEW_SLOT_MAX_AGE } else { EXISTING_SLOT_MAX_AGE };
    let open = &facts.environment.open_transactions;
    let long: Vec<_> = open
        .iter()
        .filter(|transaction| {
            transaction.age.is_some_and(|age| age >= max_age)
                || (is_new_slot && transaction.prepared)
        })
        .collect();
    if long.is_empty() {
        return match open.iter().filter(|transaction| transaction.age.is_none()).count() {
            0 => PrecheckFinding::pass("none"),
            hidden => PrecheckFinding::pass(format!(
                "none found; the role cannot see the age of {hidden} of the open transactions"
            )),
        };
    }

    let found: Vec<_> = long
        .iter()
        .map(|transaction| match transaction.age {
            Some(age) => format!("{}, {} s", transaction.description, age.as_secs()),
            None => transaction.description.clone(),
        })
        .collect();
    let statements = long.iter().take(MAX_LISTED).map(|transaction| &transaction.end_statement);
    let message = if is_new_slot {
        "slot creation will wait for these transactions to finish"
    } else {
        "the slot retains all WAL since these transactions began"
    };
    PrecheckFinding::warn(
        listed(&found, "; "),
        message,
        Remedy::from("end the transactions").commands(statements),
    )
}

/// Warns about settings that let the server remove WAL that the slot needs.
pub(super) fn wal_retention(spec: &PostgresTask, facts: &SourcePrecheck) -> PrecheckFinding {
    let environment = &facts.environment;
    let budget = spec.source.wal_budget.limit;
    let mut found = Vec::new();
    let mut statements = Vec::new();

    if let Some(limit) = environment.wal_keep_bytes.filter(|bytes| *bytes < budget.0).map(ByteSize)
    {
        found.push(format!("max_slot_wal_keep_size {limit}, source.walBudget.limit {budget}"));
        let megabytes = budget.0.div_ceil(1 << 20);
        statements.push(format!("ALTER SYSTEM SET max_slot_wal_keep_size = '{megabytes}MB';"));
    }
    if !environment.idle_slot_timeout.is_zero() {
        let timeout = Period::from(environment.idle_slot_timeout);
        found.push(format!("idle_replication_slot_timeout {timeout}"));
        statements.push("ALTER SYSTEM SET idle_replication_slot_timeout = 0;".to_owned());
    }

    if found.is_empty() {
        let setting = environment.wal_keep_bytes.map_or_else(
            || "max_slot_wal_keep_size unlimited".to_owned(),
            |bytes| format!("max_slot_wal_keep_size {}", ByteSize(bytes)),
        );
        return PrecheckFinding::pass(setting);
    }
    PrecheckFinding::warn(
        found.join("; "),
        "the server can remove WAL that a paused or slow task still needs, after which the task \
         cannot resume",
        Remedy::from("let the server keep the WAL").commands(statements).commands([RELOAD]),
    )
}

/// Checks that the task can write its heartbeat.
pub(super) fn heartbeat_privileges(spec: &PostgresTask, facts: &SourcePrecheck) -> PrecheckFinding {
    let heartbeat = &spec.source.heartbeat;
    let role = identifier(&spec.source.user);
    match heartbeat.mode {
        HeartbeatMode::Off => PrecheckFinding::warn(
            "source.heartbeat.mode off",
            "without heartbeats, an idle database cannot be distinguished from a stalled stream",
            "set source.heartbeat.mode: auto",
        )
        .fixed_by("source.heartbeat.mode", "auto"),
        HeartbeatMode::Auto | HeartbeatMode::Message => {
            let refused = &facts.environment.denied_emit_functions;
            if refused.is_empty() {
                return PrecheckFinding::pass("the role can emit logical messages");
            }
            let grants = refused
                .iter()
                .map(|function| format!("GRANT EXECUTE ON FUNCTION {function} TO {role};"));
            PrecheckFinding::fail(
                format!("role {role} may not call {}", refused.join(", ")),
                "the task could not write its heartbeat",
                Remedy::from("let the role emit logical messages").commands(grants),
            )
        }
        HeartbeatMode::Table => match heartbeat.target_table() {
            Some(named) => match check_writable(&named, &role, facts) {
                Ok(found) => unpublished(spec, &named, &role, facts)
                    .unwrap_or_else(|| PrecheckFinding::pass(found)),
                Err(failure) => failure,
            },
            None => PrecheckFinding::pass("no table"),
        },
    }
}

/// Checks that the role can write to or create the heartbeat table.
fn check_writable(
    named: &TableName,
    role: &str,
    facts: &SourcePrecheck,
) -> Result<String, PrecheckFinding> {
    let table = qualified(named);
    let schema = identifier(&named.schema);
    let privileges = facts.environment.heartbeat;
    // Each is `None` if its table or schema does not exist.
    let may_write_table = privileges.table;
    let may_create_in_schema = privileges.schema;
    let (found, statements) = match (may_write_table, may_create_in_schema) {
        (Some(true), _) if privileges.usage => return Ok(format!("{table} is writable")),
        (None, Some(true)) => return Ok(format!("{table} will be created at startup")),
        (None, None) if facts.may_create => {
            return Ok(format!("{schema} and {table} will be created at startup"));
        }
        (Some(_), _) => {
            let usage =
                (!privileges.usage).then(|| format!("GRANT USAGE ON SCHEMA {schema} TO {role};"));
            let write = format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {role};");
            (
                format!("role {role} may not write {table}"),
                usage.into_iter().chain([write]).collect(),
            )
        }
        (None, Some(false)) => (
            format!("role {role} may not create in schema {schema}"),
            vec![format!("GRANT USAGE, CREATE ON SCHEMA {schema} TO {role};")],
        ),
        (None, None) => (
            format!("schema {schema} does not exist, and role {role} may not create it"),
            vec![format!("CREATE SCHEMA {schema} AUTHORIZATION {role};")],
        ),
    };

    let remedy = Remedy::from("give the role access to the heartbeat table").commands(statements);
    Err(PrecheckFinding::fail(found, "the task could not write its heartbeat", remedy))
}

/// Returns the reason why the heartbeat table would not be published, if any.
fn unpublished(
    spec: &PostgresTask,
    named: &TableName,
    role: &str,
    facts: &SourcePrecheck,
) -> Option<PrecheckFinding> {
    let table = qualified(named);
    let privileges = facts.environment.heartbeat;
    if facts.publication.as_ref().is_some_and(|publication| includes_table(publication, named)) {
        return None;
    }

    let (found, remedy) = match &spec.source.publication {
        Managed::Managed if privileges.table.is_none() || privileges.owned => return None,
        Managed::Managed => (
            format!("role {role} cannot publish {table} because it is not the owner"),
            Remedy::run("make the role the owner", format!("ALTER TABLE {table} OWNER TO {role};")),
        ),
        // The `publication` item reports a missing publication.
        Managed::Existing(_) if facts.publication.is_none() => return None,
        Managed::Existing(name) => {
            let publication = identifier(name);
            let add = Remedy::run(
                "publish the table",
                format!("ALTER PUBLICATION {publication} ADD TABLE ONLY {table};"),
            );
            let remedy = match privileges.table {
                Some(_) => add,
                None => {
                    Remedy::from("create the table as shown in docs/guides/postgresql.md").then(add)
                }
            };
            (format!("publication {publication} does not include {table}"), remedy)
        }
    };
    Some(PrecheckFinding::fail(found, "heartbeats would be written but never replicated", remedy))
}

fn includes_table(publication: &PublicationFacts, name: &TableName) -> bool {
    publication.all_tables || publication.tables.iter().any(|table| table.name == *name)
}

/// Warns about other tasks on the database, because each slot decodes all of its WAL.
pub(super) fn slots_on_database(
    input: &SourceInput<'_>,
    facts: &SourcePrecheck,
) -> PrecheckFinding {
    let slots = &facts.environment.other_slots;
    let (tasks, others): (Vec<_>, Vec<_>) =
        slots.iter().cloned().partition(|name| name.starts_with(MANAGED_SLOT_PREFIX));
    if !input.started_before && repeats_connector(input.spec, input.tables) && !others.is_empty() {
        return PrecheckFinding::warn(
            format!("other logical slots: {}", listed(&others, ", ")),
            "if Debezium reads one of them and writes to the same topics, every row arrives twice",
            IMPORT_REMEDY,
        );
    }
    if tasks.is_empty() {
        return PrecheckFinding::pass(counted(slots.len(), "other logical slot"));
    }
    PrecheckFinding::warn(
        listed(&tasks, ", "),
        "another task uses the same database, and each slot decodes all of its WAL",
        "put the tables into one task, or delete the task that is not needed",
    )
}

/// Warns about clock skew, because delay is computed as node time minus source commit time.
pub(super) fn clock_skew(facts: &SourcePrecheck) -> PrecheckFinding {
    let environment = &facts.environment;
    let skew = Duration::from_millis(environment.clock_ahead_ms.unsigned_abs());
    // The server read its clock at an unknown point during the round trip.
    let error = environment.clock_error.max(Duration::from_millis(1));
    if skew <= error {
        return PrecheckFinding::pass(format!(
            "no skew detected (accuracy {} ms)",
            error.as_millis()
        ));
    }
    let direction = if environment.clock_ahead_ms > 0 { "ahead of" } else { "behind" };
    let found = format!("the server's clock is {} ms {direction} the node's", skew.as_millis());
    if skew <= MAX_SKEW.saturating_add(error) {
        return PrecheckFinding::pass(found);
    }
    PrecheckFinding::warn(
        found,
        "the task's reported delay is off by this amount",
        "synchronize the server and node clocks, for example with chrony or ntpd",
    )
}
