//! Describes a whole database for `tidewire init`.

use tidewire_cdc::precheck::setup::DatabaseInventory;
use tidewire_cdc::replication::publish::publishes_roots;
use tidewire_shared::Fault;

use crate::hypertables::Timescale;
use crate::privilege::{lacks_temp_file_limit, probe_replication};
use crate::row::RowAccess;
use crate::{SourceConnector, assessment, catalog, publication};

/// The number of tables that one statement describes.
const DESCRIBED_TABLES: usize = 500;

const ACCOUNT: &str = "SELECT current_database()::text, current_user::text, \
    has_database_privilege(current_database(), 'CREATE')";

/// Each relation, and the extension that it or its schema belongs to.
const TABLES: &str = "SELECT c.oid, (SELECT min(e.extname::text) FROM pg_depend d \
      JOIN pg_extension e ON e.oid = d.refobjid WHERE d.deptype = 'e' AND (d.classid, d.objid) IN \
        (('pg_class'::regclass, c.oid), ('pg_namespace'::regclass, n.oid))), n.nspname::text, c.relname::text \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.oid >= 16384 \
      AND n.nspname !~ '^pg_' AND n.nspname <> 'information_schema' \
      AND c.relname <> 'dts_postgres_heartbeat'";

/// Reads the tables, the role's privileges and one publication. Lists no tables before PostgreSQL
/// 11, which the precheck refuses.
///
/// # Errors
/// Any error from connecting, or `SourceUnreachable` if the connection fails later.
pub async fn read(source: &SourceConnector, publication: &str) -> Result<DatabaseInventory, Fault> {
    let mut sql = source.connect().await?;
    let account = sql.one(ACCOUNT, &[]).await?;
    let probe = probe_replication(source, &sql).await?;
    let mut inventory = DatabaseInventory {
        database: account.value(0)?,
        role: account.value(1)?,
        may_create: account.value(2)?,
        version_num: sql.version_num(),
        lacks_replication: probe.granted == Some(false),
        is_rds: probe.rds,
        lacks_temp_file_limit: lacks_temp_file_limit(&sql).await?,
        ..DatabaseInventory::default()
    };
    if inventory.version_num < 110_000 {
        return Ok(inventory);
    }

    sql.timescale = Timescale::detect(&sql).await?;
    let kinds = if publishes_roots(inventory.version_num) {
        "c.relkind IN ('r', 'p') AND NOT c.relispartition"
    } else {
        "c.relkind = 'r'"
    };
    let tables = format!("{TABLES} AND {kinds} AND NOT {}", sql.timescale.is_chunk("c.oid"));
    let mut names = Vec::new();
    for row in sql.all(&tables, &[]).await? {
        let oid = row.table_oid(0)?;
        names.push(row.table_name(2)?);
        inventory.extensions.extend(row.value::<Option<String>>(1)?.map(|name| (oid, name)));
    }
    for names in names.chunks(DESCRIBED_TABLES) {
        inventory.tables.extend(assessment::tables(&mut sql, names).await?);
    }
    inventory.tables.sort_by(|a, b| a.name.cmp(&b.name));
    inventory.listed = catalog::list(&sql).await?;
    inventory.publication = publication::fetch(&sql, publication).await?;
    Ok(inventory)
}
