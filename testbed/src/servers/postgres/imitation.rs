//! Statements with which a superuser makes one database of PostgreSQL behave like another product.

/// Makes snapshots print a commit sequence number in place of the running transactions, as
/// open-source PolarDB 11 does. PolarDB itself is left as it is.
pub const POLARDB_SNAPSHOTS: &str = "DO $do$ BEGIN
    IF txid_current_snapshot()::text NOT LIKE '%:0,%' THEN
      ALTER FUNCTION txid_current_snapshot RENAME TO listed_snapshot;
      CREATE FUNCTION pg_catalog.txid_current_snapshot() RETURNS text STABLE LANGUAGE sql
        AS $$ SELECT regexp_replace(listed_snapshot()::text, '[^:]*$', '0,7') $$;
    END IF; END $do$";

/// Creates `oracle.varchar2`, `oracle.number` and `oracle.oradate`. Like the types of orafce and
/// IvorySQL, they are base types that print the text of a built-in type.
pub const ORACLE_TYPES: &str = "CREATE SCHEMA oracle; DO $do$ DECLARE t record; BEGIN
    FOR t IN SELECT * FROM pg_type JOIN (VALUES ('varchar2', 'varchar'), ('number', 'numeric'),
        ('oradate', 'timestamp')) AS v(name, model) ON typname = model LOOP
      EXECUTE format('CREATE TYPE oracle.%1$s;
        CREATE FUNCTION oracle.%1$s_in(cstring, oid, int) RETURNS oracle.%1$s STRICT LANGUAGE internal AS %2$L;
        CREATE FUNCTION oracle.%1$s_out(oracle.%1$s) RETURNS cstring STRICT LANGUAGE internal AS %3$L;
        CREATE TYPE oracle.%1$s (INPUT = oracle.%1$s_in, OUTPUT = oracle.%1$s_out, TYPMOD_IN = %4$s, LIKE = %5$s)',
        t.name, t.typinput, t.typoutput, t.typmodin, t.model);
    END LOOP; END $do$";

/// Makes `current_setting(name, true)` report settings that PostgreSQL does not have.
#[must_use]
pub fn settings(settings: &[(&str, &str)]) -> String {
    let cases: Vec<_> =
        settings.iter().map(|(name, value)| format!("WHEN '{name}' THEN '{value}'")).collect();
    format!(
        "ALTER FUNCTION current_setting(text, bool) RENAME TO real_setting;
         CREATE FUNCTION pg_catalog.current_setting(text, bool) RETURNS text STABLE LANGUAGE sql
           AS $$ SELECT CASE $1 {} ELSE real_setting($1, $2) END $$",
        cases.join(" ")
    )
}
