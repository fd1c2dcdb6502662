//! Collects server settings, other slots, open transactions, heartbeat privileges and clock skew
//! for a precheck.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::try_join3;
use tidewire_cdc::values::facts::{
    HeartbeatPrivileges, OpenTransactionFacts, SourceEnvironment, Topology,
};
use tidewire_shared::Fault;
use tokio_postgres::Row;

use super::TaskObjects;
use crate::row::RowAccess;
use crate::{Sql, inheritance, privilege, server};

/// Selects the server's settings, its other slots and the heartbeat privileges. Settings that the
/// server version does not have are read as unset.
const ENVIRONMENT: &str = "SELECT EXISTS (SELECT 1 FROM pg_largeobject_metadata), \
     ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical' \
       AND database = current_database() AND NOT temporary AND slot_name <> $1::text::name ORDER BY 1), \
     coalesce(pg_size_bytes(current_setting('max_slot_wal_keep_size', true)), -1), \
     coalesce((1000 * extract(epoch FROM \
       current_setting('idle_replication_slot_timeout', true)::interval))::int8, 0), \
     ARRAY(SELECT 'pg_catalog.' || oid::regprocedure FROM pg_proc \
       WHERE proname = 'pg_logical_emit_message' \
       AND pronamespace = 'pg_catalog'::regnamespace \
       AND NOT has_function_privilege(oid, 'EXECUTE') ORDER BY 1), \
     (SELECT has_schema_privilege(oid, 'CREATE') FROM pg_namespace \
       WHERE nspname = $2::text::name), \
     (SELECT has_table_privilege(c.oid, 'SELECT') AND has_table_privilege(c.oid, 'INSERT') \
       AND has_table_privilege(c.oid, 'UPDATE') AND has_table_privilege(c.oid, 'DELETE') \
       FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
       WHERE n.nspname = $2::text::name AND c.relname = $3::text::name), \
     (1000 * extract(epoch FROM clock_timestamp()))::int8, \
     coalesce((SELECT has_schema_privilege(oid, 'USAGE') FROM pg_namespace \
       WHERE nspname = $2::text::name), false), \
     EXISTS (SELECT 1 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
       WHERE n.nspname = $2::text::name AND c.relname = $3::text::name \
       AND pg_has_role(c.relowner, 'USAGE')), \
     ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE active \
       AND database = current_database() AND NOT temporary AND slot_name <> $1::text::name ORDER BY 1)";

/// The oldest transactions with an XID in any database. Slot creation waits for all of them.
const TRANSACTIONS: &str = "SELECT format('pid %s (%s in %s, %s)', pid, usename, datname, \
       coalesce(state, 'state hidden')), false, \
       (1000 * extract(epoch FROM clock_timestamp() - xact_start))::int8 AS age, \
       format('SELECT pg_terminate_backend(%s);', pid) \
     FROM pg_stat_activity WHERE backend_xid IS NOT NULL AND pid <> pg_backend_pid() \
     UNION ALL SELECT format('prepared transaction %L in %s', gid, database), true, \
       (1000 * extract(epoch FROM clock_timestamp() - prepared))::int8, \
       format('COMMIT PREPARED %L;', gid) \
     FROM pg_prepared_xacts ORDER BY age DESC NULLS LAST LIMIT 20";

/// The columns of [`ENVIRONMENT`], in its order.
struct EnvironmentRow {
    has_large_objects: bool,
    other_slots: Vec<String>,
    /// `max_slot_wal_keep_size` in bytes, which is negative if unlimited.
    wal_keep_bytes: i64,
    idle_slot_timeout_ms: i64,
    denied_emit_functions: Vec<String>,
    /// `None` if the heartbeat table's schema does not exist.
    may_create_in_schema: Option<bool>,
    /// `None` if the heartbeat table does not exist.
    may_write_table: Option<bool>,
    server_time_ms: i64,
    may_use_schema: bool,
    owns_table: bool,
    active_slots: Vec<String>,
}

impl EnvironmentRow {
    fn parse(row: &Row) -> Result<Self, Fault> {
        Ok(Self {
            has_large_objects: row.value(0)?,
            other_slots: row.value(1)?,
            wal_keep_bytes: row.value(2)?,
            idle_slot_timeout_ms: row.value(3)?,
            denied_emit_functions: row.value(4)?,
            may_create_in_schema: row.value(5)?,
            may_write_table: row.value(6)?,
            server_time_ms: row.value(7)?,
            may_use_schema: row.value(8)?,
            owns_table: row.value(9)?,
            active_slots: row.value(10)?,
        })
    }
}

/// Reads the environment of a task. The caller fills in the topology.
pub(super) async fn fetch(
    sql: &Sql,
    objects: &TaskObjects<'_>,
) -> Result<SourceEnvironment, Fault> {
    let (schema, table) = objects.heartbeat.map(|name| (&name.schema, &name.table)).unzip();
    let before = now_ms();
    let row = sql.one(ENVIRONMENT, &[&objects.slot, &schema, &table]).await?;
    let after = now_ms();
    let row = EnvironmentRow::parse(&row)?;
    // The server read its clock at an unknown point of the round trip, so assume the middle.
    let node_time_ms = before.saturating_add(after) / 2;

    let (open_transactions, uncaptured_children, synchronous_standby_names) = try_join3(
        open_transactions(sql),
        inheritance::uncaptured_children(sql, objects.tables),
        server::synchronous_standby_names(sql),
    )
    .await?;

    Ok(SourceEnvironment {
        open_transactions,
        uncaptured_children,
        synchronous_standby_names,
        large_objects: row.has_large_objects,
        lacks_temp_file_limit: privilege::lacks_temp_file_limit(sql).await?,
        other_slots: row.other_slots,
        active_slots: row.active_slots,
        topology: Topology::default(),
        wal_keep_bytes: u64::try_from(row.wal_keep_bytes).ok(),
        idle_slot_timeout: duration_or_zero(row.idle_slot_timeout_ms),
        denied_emit_functions: row.denied_emit_functions,
        heartbeat: HeartbeatPrivileges {
            schema: row.may_create_in_schema,
            usage: row.may_use_schema,
            table: row.may_write_table,
            owned: row.owns_table,
        },
        clock_ahead_ms: row.server_time_ms.saturating_sub(node_time_ms),
        clock_error: Duration::from_millis(after.abs_diff(before)),
    })
}

async fn open_transactions(sql: &Sql) -> Result<Vec<OpenTransactionFacts>, Fault> {
    let rows = sql.all(TRANSACTIONS, &[]).await?;
    let open = rows.iter().map(|row| {
        Ok(OpenTransactionFacts {
            description: row.value(0)?,
            prepared: row.value(1)?,
            age: row.value::<Option<i64>>(2)?.map(duration_or_zero),
            end_statement: row.value(3)?,
        })
    });
    open.collect()
}

/// Converts milliseconds that the server has reported. A negative number becomes zero.
fn duration_or_zero(millis: i64) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or_default())
}

fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
