//! Remedies that change the server settings which protect a slot. Patroni owns the configuration of
//! its servers, so the remedies for those servers change Patroni's configuration instead.

use tidewire_shared::Remedy;
use tidewire_shared::documents::spec::PostgresSource;
use tidewire_shared::errors::remedy::shell_word;

use crate::values::identifier::identifier;
use crate::values::remedy::RELOAD;

const EDIT_CONFIG: &str = "patronictl edit-config";

/// Turns on `settings` for the standbys.
pub(super) fn enable(has_patroni: bool, settings: &[&str]) -> Remedy {
    if has_patroni {
        let options: String = settings.iter().map(|name| format!(" --pg {name}=on")).collect();
        return Remedy::run(
            "change the settings of all members",
            format!("{EDIT_CONFIG}{options}"),
        );
    }
    let statements = settings.iter().map(|name| format!("ALTER SYSTEM SET {name} = on;"));
    Remedy::from("change the settings on each standby").commands(statements).commands([RELOAD])
}

pub(super) fn use_physical_slot(has_patroni: bool) -> Remedy {
    if has_patroni {
        let command = format!("{EDIT_CONFIG} --set postgresql.use_slots=true");
        return Remedy::run("let Patroni create physical slots", command);
    }
    Remedy::run(
        "create a physical slot on the primary",
        "SELECT pg_create_physical_replication_slot('NAME');",
    )
    .then("name that slot in the standby's primary_slot_name")
}

/// Sets `synchronized_standby_slots`.
pub(crate) fn await_standbys(has_patroni: bool, slots: &[&str]) -> Remedy {
    let slots = slots.join(", ").replace('\'', "''");
    if has_patroni {
        // Each server needs a different list, so the remedy avoids ALTER SYSTEM. `pg_rewind` would
        // copy the primary's `postgresql.auto.conf` to a standby, whose list would then name that
        // standby's own slot.
        return Remedy::from(format!(
            "in each member's own Patroni file, list the slots of the other members in \
             postgresql.parameters.synchronized_standby_slots; for the primary, that is '{slots}'"
        ));
    }
    let statement = format!("ALTER SYSTEM SET synchronized_standby_slots = '{slots}';");
    Remedy::run(
        "on the primary, list the slots of the standbys that the task is to wait for",
        statement,
    )
    .commands([RELOAD])
}

/// Replaces the slot with one on the server that `source.readFrom` names.
pub(crate) fn move_slot() -> Remedy {
    Remedy::run(
        "release the slot, and then apply any change",
        "tidewire task pause <task> --release-slot",
    )
    .then(Remedy::recover("create the slot on the other server, and repair the tables"))
}

/// Makes Patroni keep a slot and copy it to its replicas.
pub(super) fn add_permanent_slot(slot: &str, database: &str) -> Remedy {
    let setting = shell_word(&format!("slots.{slot}={}", patroni_slot(database)));
    Remedy::run(
        "have Patroni keep the slot and copy it, for which it restarts each replica",
        format!("{EDIT_CONFIG} --set {setting}"),
    )
}

/// Keeps Patroni from dropping the logical slots of a database.
pub(crate) fn ignore_slots(database: &str) -> Remedy {
    let setting = shell_word(&format!("ignore_slots=[{}]", patroni_slot(database)));
    Remedy::run(
        "have Patroni ignore the slot, and keep any entries that ignore_slots already has",
        format!("{EDIT_CONFIG} --set {setting}"),
    )
}

fn patroni_slot(database: &str) -> String {
    // A JSON string is a YAML string.
    let database = serde_json::Value::from(database);
    format!("{{type: logical, database: {database}, plugin: pgoutput}}")
}

/// Returns the command that enables or disables failover on a slot. `ALTER_REPLICATION_SLOT` is not
/// SQL, and needs a replication connection to the primary.
pub(crate) fn set_failover(source: &PostgresSource, slot: &str, failover: bool) -> Remedy {
    let hosts = source.hosts.join(",");
    let uri = format!("postgresql://{hosts}?replication=database&target_session_attrs=read-write");
    let statement = format!("ALTER_REPLICATION_SLOT {} (FAILOVER {failover})", identifier(slot));
    let [database, user, uri, statement] =
        [&source.database, &source.user, &uri, &statement].map(|word| shell_word(word));
    let verb = if failover { "enable" } else { "disable" };
    Remedy::run(
        format!("{verb} failover on the slot, with the task paused"),
        format!("PGDATABASE={database} psql -U {user} -d {uri} -c {statement}"),
    )
}
