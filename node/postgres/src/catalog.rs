//! Reads tables, columns, types and keys from one snapshot of the catalog.

mod charset;
mod composites;
mod listing;
mod storage;
mod toast;
mod types;
mod version;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

pub use charset::charset;
use futures::future::try_join;
pub use listing::{column_names, list, list_unlogged, list_with_unlogged, schemas, unseen_names};
pub use storage::{money_scale, storage, versions};
use tidewire_cdc::decode::TableLookup;
use tidewire_cdc::snapshot::scan_key;
use tidewire_cdc::topic_settings::TableKeys;
use tidewire_cdc::values::facts::{
    ColumnFacts, POLARDB_ROWID, RelationKind, TableFacts, TypeFacts, UniqueKey,
};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, TableOid, Xid};
pub use toast::measure_toast;
use tokio::time::{Instant, sleep};
use tokio_postgres::{Row, Transaction};
pub use types::column_types;
pub use version::{CatalogVersion, catalog_version, newest_relation};

use crate::Sql;
use crate::fault::query_error;
use crate::parameter::{Parameter, typed};
use crate::row::{RowAccess, oid_array};

/// How long a lookup waits for a streamed transaction to become visible. The wait is bounded
/// because the transaction may be waiting for this task as its synchronous standby.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(5);
const VISIBILITY_INTERVAL: Duration = Duration::from_millis(20);

/// A `FROM` item with the tables that the arrays `$1` and `$2` name, as `w (schema, name)` and as
/// their rows `r` of `pg_class`. With a plain join, the planner may look a table up by its name
/// alone, although every tenant's schema has a table of that name.
pub(crate) const NAMED_TABLES: &str = "unnest($1::text[], $2::text[]) AS w(schema, name) \
     JOIN pg_class r ON r.oid = (SELECT oid FROM pg_class WHERE relname = w.name::name \
       AND relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = w.schema::name))";

const BY_OID: &str = "c.oid = ANY ($1::oid[])";

/// Selects the primary keys of the tables `$1`, and their unique indexes that do not include the
/// column named `$2`. System columns are skipped, because PolarDB adds `tableoid` to global
/// indexes.
///
/// The transaction that created a key is read from the `pg_depend` rows that tie the key to its
/// columns. Unlike `pg_index`, those rows are not updated by renames, CLUSTER or a new replica
/// identity. The transaction is irrelevant if the key was created with its table, or before
/// anything that a slot can still decode.
///
/// The last columns tell whether the index orders all rows (403 is the B-tree), and which schemas
/// keep the role from comparing its values. The server evaluates the `EXISTS` once, which usually
/// saves a scan of `pg_opclass` for each key.
const KEYS: &str = "SELECT i.indrelid, x.relname::text, i.indisprimary, i.indisreplident, \
       bool_and(a.attnotnull), array_agg(a.attname::text ORDER BY k.place), \
       i.indimmediate AND bool_and(i.indpred IS NULL), \
       (SELECT d.xmin::text::oid FROM pg_depend d \
        WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = i.indrelid \
          AND d.objid = coalesce((SELECT o.oid FROM pg_constraint o WHERE o.conrelid = i.indrelid \
            AND o.conindid = i.indexrelid AND o.contype IN ('p', 'u')), i.indexrelid) \
          AND age(d.xmin) BETWEEN 0 AND (SELECT max(age(catalog_xmin)) FROM pg_replication_slots) \
          AND NOT EXISTS (SELECT FROM pg_depend t WHERE t.refclassid = d.refclassid \
            AND t.refobjid = i.indrelid AND t.classid = 'pg_type'::regclass AND t.xmin = d.xmin) \
        LIMIT 1), x.relam = 403 AND NOT EXISTS (SELECT FROM pg_constraint o WHERE o.conrelid = i.indrelid \
    AND o.contype = 'n' AND NOT o.convalidated AND o.conkey && array_agg(k.attnum)), \
       ARRAY(SELECT (SELECT nspname::text FROM pg_namespace WHERE oid = s.id) \
         FROM (SELECT typnamespace FROM pg_type WHERE oid = ANY (array_agg(a.atttypid)) \
           UNION SELECT opcnamespace FROM pg_opclass \
           WHERE oid = ANY (array_agg(i.indclass[k.place - 1])) AND EXISTS (SELECT FROM pg_opclass \
             WHERE NOT has_schema_privilege(opcnamespace, 'USAGE'))) AS s (id) \
         WHERE NOT has_schema_privilege(s.id, 'USAGE')) \
     FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid \
       CROSS JOIN LATERAL unnest(i.indkey::int2[]) WITH ORDINALITY AS k(attnum, place) \
       JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = k.attnum \
     WHERE i.indrelid = ANY ($1::oid[]) AND i.indisunique AND i.indisvalid AND k.attnum > 0 \
       AND i.indexprs IS NULL AND k.place <= i.indnkeyatts \
     GROUP BY i.indrelid, i.indexrelid, x.relname, x.relam, i.indisprimary, i.indisreplident, i.indimmediate \
     HAVING i.indisprimary OR bool_and(a.attname::text <> $2) ORDER BY 1, 2";

fn tables_query(sql: &Sql, condition: &str) -> String {
    let is_hypertable = sql.timescale.is_hypertable("c.oid");
    let has_column_list = match sql.version_num() {
        150_000.. => "c.oid IN (SELECT prrelid FROM pg_publication_rel WHERE prattrs IS NOT NULL)",
        _ => "false",
    };
    format!(
        "SELECT c.oid, n.nspname::text, c.relname::text, c.relkind, \
           c.relpersistence, c.relreplident, has_table_privilege(c.oid, 'SELECT'), \
           pg_has_role(c.relowner, 'USAGE'), has_schema_privilege(n.oid, 'USAGE'), \
           pg_get_userbyid(c.relowner)::text, \
           EXISTS (SELECT FROM pg_roles o WHERE o.rolsuper AND pg_has_role(c.relowner, o.oid, 'MEMBER')), \
           c.relhasindex AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid), \
           {has_column_list}, c.relrowsecurity AND row_security_active(c.oid), \
         ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped \
         AND attacl IS NOT NULL AND has_column_privilege(c.oid, attnum, 'SELECT')), \
         (SELECT inhparent FROM pg_inherits WHERE inhrelid = c.oid AND c.relispartition), {is_hypertable}, n.oid \
         FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE {condition}"
    )
}

/// Builds the query for the columns of tables. It omits the expressions of generated columns.
/// Printing them needs the table's OID, with which `pg_get_expr` waits for the table's lock and is
/// a thousand times slower.
fn columns_query(version_num: u32) -> String {
    let (generated, is_virtual) = match version_num {
        120_000.. => ("(attgenerated IN ('s', 'v')) IS TRUE", "(attgenerated = 'v') IS TRUE"),
        _ => ("false", "false"),
    };
    format!(
        "SELECT attrelid, attname::text, atttypid, atttypmod, attnotnull, {generated}, {is_virtual}, \
           (SELECT pg_get_expr(d.adbin, 0) \
            FROM pg_attrdef d WHERE d.adrelid = attrelid AND d.adnum = attnum AND NOT {generated}), attisdropped, \
           CASE WHEN attisdropped AND age(xmin) BETWEEN 0 \
             AND (SELECT max(age(catalog_xmin)) FROM pg_replication_slots) THEN xmin::text::oid END, \
           attnum::int::oid \
         FROM pg_attribute WHERE attrelid = ANY ($1::oid[]) AND attnum > 0 ORDER BY attrelid, attnum"
    )
}

/// Returns the named tables that exist, sorted by name.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn tables(sql: &mut Sql, names: &[TableName]) -> Result<Vec<TableFacts>, Fault> {
    let schemas: Vec<&str> = names.iter().map(|name| name.schema.as_str()).collect();
    let tables: Vec<&str> = names.iter().map(|name| name.table.as_str()).collect();
    gather(sql, &format!("c.oid IN (SELECT r.oid FROM {NAMED_TABLES})"), &[&schemas, &tables]).await
}

/// Returns the tables with these OIDs that exist, sorted by name.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn tables_by_oid(sql: &mut Sql, oids: &[TableOid]) -> Result<Vec<TableFacts>, Fault> {
    gather(sql, BY_OID, &[&oid_array(oids)]).await
}

/// Like [`tables_by_oid`], but only for the tables that have `REPLICA IDENTITY FULL`.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn tables_with_full_identity(
    sql: &mut Sql,
    oids: &[TableOid],
) -> Result<Vec<TableFacts>, Fault> {
    gather(sql, &format!("{BY_OID} AND c.relreplident = 'f'"), &[&oid_array(oids)]).await
}

async fn unique_keys(
    sql: &Sql,
    oids: &[TableOid],
) -> Result<BTreeMap<TableOid, Vec<UniqueKey>>, Fault> {
    let mut keys: BTreeMap<TableOid, Vec<UniqueKey>> = BTreeMap::new();
    for row in sql.all(KEYS, &[&oid_array(oids), &POLARDB_ROWID]).await? {
        if is_always_unique(&row)? {
            keys.entry(row.table_oid(0)?).or_default().push(parse_key(&row)?);
        }
    }
    Ok(keys)
}

/// Returns the keys of tables by OID. Tables without a unique key have no entry.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn keys(sql: &Sql, oids: &[TableOid]) -> Result<BTreeMap<TableOid, TableKeys>, Fault> {
    let mut tables: BTreeMap<_, _> = unique_keys(sql, oids)
        .await?
        .into_iter()
        .map(|(oid, unique)| (oid, TableKeys { unique, generated_columns: Vec::new() }))
        .collect();
    if sql.version_num() >= 120_000 {
        let statement = "SELECT attrelid, attname::text FROM pg_attribute \
            WHERE attrelid = ANY ($1::oid[]) AND attgenerated IN ('s', 'v') AND NOT attisdropped";
        for row in sql.all(statement, &[&oid_array(oids)]).await? {
            if let Some(table) = tables.get_mut(&row.table_oid(0)?) {
                table.generated_columns.push(row.value(1)?);
            }
        }
    }
    Ok(tables)
}

/// Reads the definitions that the decoder has asked for: the tables in `oids` and the types in
/// `need`, as far as they exist.
///
/// A transaction is streamed before other sessions can see it, for example while it waits for a
/// synchronous standby. The lookup waits until the transaction is visible, or it would miss the
/// transaction's DDL.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn for_change(
    sql: &mut Sql,
    need: &TableLookup,
    oids: &[TableOid],
) -> Result<(Vec<TableFacts>, HashMap<u32, TypeFacts>), Fault> {
    let running = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE backend_xid::text::oid = $1)";
    let deadline = Instant::now() + VISIBILITY_TIMEOUT;
    while Instant::now() < deadline && sql.one(running, &[&need.xid.0]).await?.value(0)? {
        sleep(VISIBILITY_INTERVAL).await;
    }
    let types = types::of_stream(sql, &need.types).await?;
    Ok((tables_by_oid(sql, oids).await?, types))
}

/// Describes the tables `c` that meet the SQL `condition`, in one read-only transaction.
async fn gather(
    sql: &mut Sql,
    condition: &str,
    parameters: &[&dyn Parameter],
) -> Result<Vec<TableFacts>, Fault> {
    let host = sql.host().to_owned();
    let session = sql.session().to_owned();
    let version_num = sql.version_num();
    let statement = tables_query(sql, condition);
    let failed = |error| query_error(&error, &host, &session);
    let lookup = async {
        let snapshot = sql.snapshot().await?;
        let tables = read(&snapshot, version_num, &statement, parameters, failed).await;
        let rolled_back = snapshot.rollback().await.map_err(failed);
        tables.and_then(|tables| rolled_back.map(|()| tables))
    };
    Sql::with_timeout(&host, lookup).await
}

/// Reads the tables that `statement` selects, and adds their columns, types and keys.
async fn read(
    snapshot: &Transaction<'_>,
    version_num: u32,
    statement: &str,
    parameters: &[&dyn Parameter],
    failed: impl Fn(tokio_postgres::Error) -> Fault + Copy,
) -> Result<Vec<TableFacts>, Fault> {
    let mut tables = BTreeMap::new();
    for row in snapshot.query_typed(statement, &typed(parameters)).await.map_err(failed)? {
        tables.insert(row.table_oid(0)?, parse_table(&row)?);
    }

    let oids: Vec<u32> = tables.keys().map(|oid| oid.0).collect();
    let parameters = typed(&[&oids, &POLARDB_ROWID]);
    let (columns, keys) = try_join(
        snapshot.query_typed(&columns_query(version_num), &parameters[..1]),
        snapshot.query_typed(KEYS, &parameters),
    )
    .await
    .map_err(failed)?;

    // The OIDs of the columns' declared types.
    let declared: BTreeSet<u32> =
        columns.iter().map(|row| row.value(2)).collect::<Result<_, _>>()?;
    let declared: Vec<u32> = declared.into_iter().collect();
    let types = snapshot.query_typed(types::TYPES, &typed(&[&declared])).await.map_err(failed)?;
    let types = types::resolve(&types)?;

    for row in columns {
        let Some(table) = tables.get_mut(&row.table_oid(0)?) else { continue };
        let is_dropped: bool = row.value(8)?;
        if is_dropped {
            // The rows are ordered by attribute number, which counts all columns from 1.
            table.dropped_columns.push(table.columns.len() + table.dropped_columns.len() + 1);
            if let Some(dropped_by) = row.value::<Option<u32>>(9)? {
                let attribute_number: u32 = row.value(10)?;
                table.recent_drops.push((attribute_number, Xid(dropped_by)));
            }
        } else {
            table.columns.push(parse_column(&row, &types)?);
        }
    }

    let mut unusable_schemas = HashMap::new();
    for row in keys {
        let Some(table) = tables.get_mut(&row.table_oid(0)?) else { continue };
        let key = parse_key(&row)?;
        if table.first_unique_index.is_empty() {
            table.first_unique_index.clone_from(&key.columns);
        }
        if is_always_unique(&row)? {
            let orders_all_rows: bool = row.value(8)?;
            if !orders_all_rows {
                table.unordered_keys.push(key.name.clone());
            }
            let schemas: Vec<String> = row.value(9)?;
            unusable_schemas.insert((table.oid, key.name.clone()), schemas);
            table.unique_keys.push(key);
        } else if key.primary {
            table.deferrable_key = key.columns;
        }
    }

    for table in tables.values_mut() {
        let key = scan_key(table, |_| true).map(|key| (table.oid, key.name.clone()));
        table.unusable_key_schemas =
            key.and_then(|key| unusable_schemas.remove(&key)).unwrap_or_default();
    }

    let mut tables: Vec<_> = tables.into_values().collect();
    tables.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(tables)
}

/// Converts a row of [`tables_query`] to a table without columns or keys.
fn parse_table(row: &Row) -> Result<TableFacts, Fault> {
    Ok(TableFacts {
        oid: row.table_oid(0)?,
        name: row.table_name(1)?,
        kind: if row.value(16)? { RelationKind::Hypertable } else { char_column(row, 3)?.into() },
        persistence: char_column(row, 4)?,
        identity: char_column(row, 5)?.into(),
        // The privilege functions return NULL for an object that was dropped after the snapshot.
        selectable: row.value::<Option<bool>>(6)?.unwrap_or_default(),
        owned: row.value(7)?,
        reachable: row.value::<Option<bool>>(8)?.unwrap_or_default(),
        owner: row.value(9)?,
        superuser_owned: row.value(10)?,
        lost_last_index: row.value(11)?,
        has_column_list: row.value(12)?,
        row_security: row.value::<Option<bool>>(13)?.unwrap_or_default(),
        readable_columns: row.value(14)?,
        parent: row.value::<Option<u32>>(15)?.map(TableOid),
        schema_oid: row.value(17)?,
        ..TableFacts::default()
    })
}

/// Converts a row of [`columns_query`]. The modifier of a domain takes precedence over the
/// column's own.
fn parse_column(row: &Row, types: &HashMap<u32, TypeFacts>) -> Result<ColumnFacts, Fault> {
    let name: String = row.value(1)?;
    let type_oid: u32 = row.value(2)?;
    let base = types.get(&type_oid).cloned().ok_or_else(|| {
        let message = format!("has type {type_oid}, which is missing from pg_type");
        Fault::new(FaultKind::Decode, format!("column {name}"), message)
    })?;
    let own_modifier = row.value(3)?;
    Ok(ColumnFacts {
        name,
        type_oid,
        type_modifier: base.domain_modifier.unwrap_or(own_modifier),
        not_null: row.value(4)?,
        generated: row.value(5)?,
        is_virtual: row.value(6)?,
        default: row.value(7)?,
        base,
    })
}

/// Converts a row of [`KEYS`].
fn parse_key(row: &Row) -> Result<UniqueKey, Fault> {
    Ok(UniqueKey {
        name: row.value(1)?,
        primary: row.value(2)?,
        replica_identity: row.value(3)?,
        not_null: row.value(4)?,
        columns: row.value(5)?,
        created_by: row.value::<Option<u32>>(7)?.map(Xid),
    })
}

/// Whether a row of [`KEYS`] is neither DEFERRABLE nor partial.
fn is_always_unique(row: &Row) -> Result<bool, Fault> {
    row.value(6)
}

/// A value of PostgreSQL's one-byte type `"char"`.
fn char_column(row: &Row, at: usize) -> Result<char, Fault> {
    let byte = u8::try_from(row.value::<i8>(at)?).ok().filter(u8::is_ascii_graphic);
    byte.map(char::from).ok_or_else(|| {
        Fault::new(
            FaultKind::Decode,
            "the catalog",
            "a \"char\" column contains a non-printable value",
        )
    })
}
