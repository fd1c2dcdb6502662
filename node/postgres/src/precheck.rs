//! Collects the facts that a precheck needs from a PostgreSQL source.

mod environment;

use std::time::Duration;

use futures::future::try_join4;
use tidewire_cdc::precheck::is_too_old;
use tidewire_cdc::values::facts::{
    Capacity, POLARDB_RESERVED_SENDERS, POLARDB_RESERVED_SLOTS, SourceEnvironment, SourcePrecheck,
};
use tidewire_cdc::values::flavor::{FlavorFacts, detect_flavor};
use tidewire_shared::documents::spec::{ReadFrom, TableName};
use tidewire_shared::{Fault, FaultKind};
use tokio_postgres::Row;

use crate::catalog::NAMED_TABLES;
use crate::hosts::HostConnections;
use crate::privilege::probe_replication;
use crate::row::RowAccess;
use crate::wire::within;
use crate::{SourceConnector, Sql, assessment, catalog, partitions, publication, server, slot};

/// Timeout for collecting the facts of the primary, apart from those of its tables.
const BASE_TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUT_PER_1000_TABLES: Duration = Duration::from_secs(1);
/// The leader gives the precheck to another node if it takes much longer.
const MAX_TIMEOUT: Duration = Duration::from_secs(45);

/// The source objects that a task uses or will create.
#[derive(Clone, Copy, Debug)]
pub struct TaskObjects<'a> {
    /// Slot name.
    pub slot: &'a str,
    /// Publication name.
    pub publication: &'a str,
    /// The selected tables.
    pub tables: &'a [TableName],
    /// The heartbeat table, if the task uses one.
    pub heartbeat: Option<&'a TableName>,
}

/// Collects precheck facts from the source.
///
/// Also opens a replication connection, to test that the role and the endpoint can stream.
///
/// # Errors
/// Fails if no writable host accepts the connection, or if collection takes more than 10 s and
/// a second for every 1,000 tables, up to 45 s.
pub async fn precheck(
    source: &SourceConnector,
    objects: TaskObjects<'_>,
) -> Result<SourcePrecheck, Fault> {
    let of_primary = Box::pin(async {
        let mut sql = source.connect().await?;
        Ok((collect_facts(source, &mut sql, objects).await?, sql))
    });
    let timeout = timeout_for(objects.tables.len());
    let (mut facts, sql) =
        within(timeout, "the source", "precheck took longer than", of_primary).await?;
    if !is_too_old(&facts) {
        Box::pin(add_other_hosts(source, &sql, objects, &mut facts)).await?;
    }
    Ok(facts)
}

fn timeout_for(tables: usize) -> Duration {
    let thousands = u32::try_from(tables / 1_000).unwrap_or(u32::MAX);
    MAX_TIMEOUT.min(BASE_TIMEOUT + TIMEOUT_PER_1000_TABLES * thousands)
}

/// Adds the topology. If the task reads from a standby, the standby's slot and limits replace the
/// primary's.
async fn add_other_hosts(
    source: &SourceConnector,
    primary: &Sql,
    TaskObjects { slot, publication, .. }: TaskObjects<'_>,
    facts: &mut SourcePrecheck,
) -> Result<(), Fault> {
    let mut hosts = HostConnections::new(source, slot);
    let topology = hosts.inspect(primary).await?;
    if source.login.read_from == ReadFrom::Standby
        && let Ok(host) = topology.decoding_host()
    {
        let (_, sql) = hosts.take(host).await?;
        let account = account(&sql).await?;
        facts.slot.clone_from(&host.slot);
        facts.slot_predates_publication =
            slot_predates_publication(&sql, publication, slot).await?;
        facts.slots = account.slots;
        facts.wal_senders = account.wal_senders;
    }
    facts.environment.topology = topology;
    Ok(())
}

async fn collect_facts(
    source: &SourceConnector,
    sql: &mut Sql,
    objects: TaskObjects<'_>,
) -> Result<SourcePrecheck, Fault> {
    let TaskObjects { slot, publication, tables, .. } = objects;
    let account = account(sql).await?;
    let kind = detect_flavor(source.login.flavor, &account.flavor_facts);
    let probe = probe_replication(source, sql).await?;
    if let Some(fault) = probe.error
        && !(fault.kind == FaultKind::SourceBusy && account.wal_senders.is_exhausted())
    {
        return Err(fault);
    }

    let server = SourcePrecheck {
        server: server::facts(sql).await?,
        version: kind.describe(&account.flavor_facts),
        may_replicate: probe.granted,
        rds: probe.rds,
        may_create: account.may_create,
        slots: account.slots,
        wal_senders: account.wal_senders,
        slot: None,
        publication: None,
        slot_predates_publication: false,
        shifted_partitions: Vec::new(),
        encoding: account.encoding,
        environment: SourceEnvironment::default(),
        tables: Vec::new(),
        all_tables: Vec::new(),
    };

    // The remaining queries need catalogs that older servers do not have.
    if is_too_old(&server) {
        return Ok(server);
    }

    let existing = assessment::tables(sql, tables).await?;
    let (slot, publication, slot_predates_publication, shifted_partitions) = Box::pin(try_join4(
        slot::fetch(sql, slot),
        publication::fetch(sql, publication),
        slot_predates_publication(sql, publication, slot),
        shifted_partitions(sql, tables),
    ))
    .await?;
    Ok(SourcePrecheck {
        slot,
        publication,
        slot_predates_publication,
        shifted_partitions,
        environment: environment::fetch(sql, &objects).await?,
        all_tables: if existing.len() < tables.len() {
            table_names(sql).await?
        } else {
            Vec::new()
        },
        tables: catalog::measure_toast(existing, sql).await?,
        ..server
    })
}

/// Lists table names, from which the precheck suggests a correction for a misspelled name.
async fn table_names(sql: &Sql) -> Result<Vec<TableName>, Fault> {
    const QUERY: &str = "SELECT schemaname::text, tablename::text FROM pg_tables \
         WHERE schemaname !~ '^(pg_|information_schema$)' LIMIT 20000";
    sql.all(QUERY, &[]).await?.iter().map(|row| row.table_name(0)).collect()
}

/// Whether the slot may have to decode WAL from before the publication was created or altered. A
/// new slot inherits the oldest existing `catalog_xmin`, so this returns false if another slot has
/// the same value.
async fn slot_predates_publication(
    sql: &Sql,
    publication: &str,
    slot: &str,
) -> Result<bool, Fault> {
    const QUERY: &str = "SELECT FROM pg_publication p, pg_replication_slots s \
         WHERE p.pubname = $1::text::name AND s.slot_name = $2::text::name \
         AND age(p.xmin) <= age(s.catalog_xmin) AND NOT EXISTS (SELECT FROM pg_replication_slots o \
           WHERE o.slot_name <> s.slot_name AND age(o.catalog_xmin) = age(s.catalog_xmin))";
    Ok(!sql.all(QUERY, &[&publication, &slot]).await?.is_empty())
}

struct Account {
    flavor_facts: FlavorFacts,
    may_create: bool,
    slots: Capacity,
    wal_senders: Capacity,
    encoding: String,
}

/// Schema and name of the leaf partitions of `tables` that meet `condition`, which may
/// refer to the root as `r` and to the leaf as `l`.
async fn leaves(sql: &Sql, tables: &[TableName], condition: &str) -> Result<Vec<Row>, Fault> {
    let leaves = partitions::leaves(sql.timescale, "r.oid");
    let query = format!(
        "SELECT ln.nspname::text, l.relname::text \
         FROM {NAMED_TABLES} AND r.relkind = 'p' \
         CROSS JOIN LATERAL {leaves} AS p \
         JOIN pg_class l ON l.oid = p.relid JOIN pg_namespace ln ON ln.oid = l.relnamespace \
         WHERE {condition} ORDER BY 1, 2"
    );
    sql.for_tables(&query, tables).await
}

/// On PostgreSQL 13 and 14, returns the leaf partitions of `tables` whose attribute numbers differ
/// from their root's, for example because of dropped columns. The server must convert their rows to
/// the root's layout.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn shifted_partitions(sql: &Sql, tables: &[TableName]) -> Result<Vec<TableName>, Fault> {
    const LAYOUT: &str = "SELECT array_agg((attnum, attlen, attalign, CASE WHEN NOT attisdropped \
         THEN attname::text END)::text ORDER BY attnum) FROM pg_attribute WHERE attnum > 0 AND attrelid";
    if !(130_000..150_000).contains(&sql.version_num()) {
        return Ok(Vec::new());
    }
    let differs = format!("({LAYOUT} = l.oid) <> ({LAYOUT} = r.oid)");
    let rows = leaves(sql, tables, &differs).await?;
    rows.iter().map(|row| row.table_name(0)).collect()
}

async fn account(sql: &Sql) -> Result<Account, Fault> {
    // PolarDB counts the free WAL senders after it has assigned one to the new session, so it
    // reserves one more WAL sender than its setting says.
    let query = format!(
        "SELECT has_database_privilege(current_database(), 'CREATE'), current_setting('server_encoding'), \
         current_setting('max_replication_slots')::int8, (SELECT count(*) FROM pg_replication_slots), \
         greatest({slots}, 0), \
         current_setting('max_wal_senders')::int8, (SELECT count(*) FROM pg_stat_replication), \
         greatest({senders} + 1, 0)",
        slots = reservation(POLARDB_RESERVED_SLOTS),
        senders = reservation(POLARDB_RESERVED_SENDERS),
    );
    let row = sql.one(&query, &[]).await?;

    let number = |at| row.value::<i64>(at).map(|count| u32::try_from(count).unwrap_or(u32::MAX));
    Ok(Account {
        flavor_facts: server::flavor_facts(sql).await?,
        may_create: row.value(0)?,
        encoding: row.value(1)?,
        slots: Capacity { limit: number(2)?, used: number(3)?, reserved: number(4)? },
        wal_senders: Capacity { limit: number(5)?, used: number(6)?, reserved: number(7)? },
    })
}

/// Returns an SQL expression for a setting with which PolarDB keeps slots or WAL senders for
/// superusers. The value is NULL for a superuser and on other servers, and -1 if the reservation is
/// off.
fn reservation(setting: &str) -> String {
    format!(
        "(SELECT current_setting('{setting}', true)::int8 WHERE current_setting('is_superuser') = 'off')"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_grows_with_the_number_of_tables() {
        let seconds = [0, 999, 10_000, 50_000].map(|tables| timeout_for(tables).as_secs());
        assert_eq!(seconds, [10, 10, 20, 45]);
    }
}
