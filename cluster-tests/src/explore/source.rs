//! A run's database: what it has before the script, and the rows that its topics should have.

use std::collections::BTreeMap;

use anyhow::Result;
use postgres::{Client, SimpleQueryMessage};
use tidewire_testbed::servers::postgres::imitation;

use super::Invariant;
use super::script::Side;
use super::settings::Settings;

/// IDs are unique in a run, so that tables can share a topic.
pub(super) fn first_id(side: Side) -> u32 {
    side as u32 * 100_000
}

/// Creates the schema `other`, which the tasks' patterns do not match, and the schemas to which
/// tables move.
pub(super) fn prepare(client: &mut Client, side: Side) -> Result<()> {
    let first = first_id(side) + 1;
    Ok(client.batch_execute(&format!(
        "CREATE SCHEMA other; CREATE SCHEMA vault; CREATE SCHEMA parked;
         CREATE SCHEMA team_hr1; CREATE SCHEMA team_hr2;
         CREATE SEQUENCE other.ids START {first};
         CREATE SEQUENCE other.codes START {first};
         CREATE SEQUENCE other.labels START {first};
         CREATE SEQUENCE other.events START {first};
         CREATE TABLE other.template (
           id int NOT NULL DEFAULT nextval('other.ids'),
           code int NOT NULL DEFAULT nextval('other.codes'),
           uid uuid DEFAULT md5(nextval('other.labels')::text)::uuid,
           label text COLLATE \"en-x-icu\"
             DEFAULT translate(nextval('other.labels')::text, '0123456789', 'aBcDé_Z''ö '),
           at timestamp(3) NOT NULL DEFAULT now(), grp int NOT NULL DEFAULT 0,
           n int, note text DEFAULT 'no' || 'te', doc text, card text, secret text,
           amount numeric(8, 2) DEFAULT sqrt(2), raw bytea DEFAULT int4send(1),
           span interval DEFAULT make_interval(days => 1));
         ALTER TABLE other.template ALTER doc SET STORAGE EXTERNAL;
         CREATE TABLE other.steady (id serial PRIMARY KEY);
         CREATE TABLE other.outbox (
           id uuid PRIMARY KEY DEFAULT md5(nextval('other.events')::text)::uuid,
           aggregatetype text DEFAULT 'r' || currval('other.events') % 2,
           aggregateid text DEFAULT 'key', type text, payload jsonb DEFAULT '{{\"a\": [1, 2.5]}}');
         CREATE UNLOGGED TABLE other.changes (relation oid, xid text, id int, is_delete bool);
         CREATE FUNCTION other.audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
           INSERT INTO other.changes VALUES (TG_ARGV[0]::oid, txid_current() % (1::int8 << 32),
             (coalesce(to_json(NEW), to_json(OLD)) ->> 'id')::int, TG_OP = 'DELETE');
           RETURN NULL;
         END $$;
         CREATE PROCEDURE other.write_vault() LANGUAGE plpgsql AS $$ DECLARE t regclass; BEGIN
           FOR t IN SELECT oid FROM pg_class WHERE relkind IN ('r', 'p') AND NOT relispartition
             AND relnamespace::regnamespace::text IN ('vault', 'parked') ORDER BY relname
           LOOP BEGIN
             EXECUTE format('INSERT INTO %s (id) VALUES (%2$s), (-%2$s)', t, 'nextval(''other.ids'')');
           EXCEPTION WHEN check_violation OR not_null_violation THEN NULL; END; END LOOP;
         END $$;
         CREATE PROCEDURE other.rekey(t regclass, key text) LANGUAGE plpgsql AS $$ BEGIN
           EXECUTE format('ALTER TABLE %s DROP CONSTRAINT %I, ADD PRIMARY KEY (%I)', t,
             (SELECT conname FROM pg_constraint WHERE conrelid = t AND contype = 'p'), key);
         END $$"
    ))?)
}

/// Fails if PostgreSQL has refused a statement because of a publication's row filter or column
/// list, although the document does not ask for those. Other errors are part of a history.
pub(super) fn check_statement(
    settings: &Settings,
    result: Result<(), postgres::Error>,
) -> Result<()> {
    let Some(error) = result.as_ref().err().and_then(postgres::Error::as_db_error) else {
        return Ok(());
    };
    let detail = error.detail().unwrap_or_default().to_lowercase();
    if detail.contains("publication") && detail.contains("column") && !settings.filters_on_server()
    {
        return Err(Invariant::Unnoticed.broken(error));
    }
    Ok(())
}

/// Gives the database PolarDB's snapshots, and later tables a row ID.
pub(super) fn imitate_polardb(client: &mut Client) -> Result<()> {
    client.batch_execute(imitation::POLARDB_SNAPSHOTS)?;
    Ok(client.batch_execute(
        "ALTER TABLE other.template ADD polar_sys_rowid_attr int DEFAULT random() * 1e9",
    )?)
}

/// Gives later tables columns of Oracle types.
pub(super) fn add_oracle_types(client: &mut Client) -> Result<()> {
    client.batch_execute(imitation::ORACLE_TYPES)?;
    Ok(client.batch_execute(
        "ALTER TABLE other.template ADD name oracle.varchar2 DEFAULT initcap('king')::oracle.varchar2,
           ADD pay oracle.number DEFAULT sqrt(2)::text::oracle.number,
           ADD hired oracle.oradate DEFAULT now()::text::oracle.oradate",
    )?)
}

/// What a record must have in one field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Null,
    Text(String),
    /// A value of a type that formats write in different ways.
    Anything,
}

/// A table or partition in the schema `public`.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) oid: u32,
    pub(super) name: String,
    /// Whether the task delivers rows under this name.
    pub(super) is_selected: bool,
    pub(super) is_excluded: bool,
    pub(super) has_key: bool,
    pub(super) has_full_identity: bool,
    /// The type of a masked column that is no longer text. The table waits if its mask does not fit
    /// that type.
    pub(super) masked_type: Option<u32>,
    /// The delivered fields of each row, by `id`. `None` if the task's filter does not fit.
    pub(super) rows: Option<BTreeMap<String, BTreeMap<String, Expected>>>,
}

pub(super) fn tables(client: &mut Client, settings: &Settings) -> Result<Vec<Table>> {
    let query = "SELECT relname::text, relpersistence = 'p' AND
           CASE WHEN $1 THEN relkind = 'r' ELSE NOT relispartition END,
           EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary),
           ARRAY(SELECT attname::text FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
                 WHERE attrelid = c.oid AND (typname IN ('int4', 'int8', 'text', 'varchar2') OR typtype = 'e')),
           ARRAY(SELECT attname::text FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
                 WHERE attrelid = c.oid AND (typtype = 'c' OR typelem <> 0)),
           (SELECT inhparent::regclass::text FROM pg_inherits WHERE inhrelid = c.oid AND relispartition),
           oid, relreplident = 'f',
           (SELECT nullif(atttypid, 'text'::regtype::oid) FROM pg_attribute
            WHERE attrelid = c.oid AND attname = 'card' AND $2),
           ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND atthasdef)
         FROM pg_class c WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p')";

    let mut tables = Vec::new();
    for table in client.query(query, &[&settings.selects_leaves(), &settings.masks("card")])? {
        let (name, literal, unknown): (String, Vec<String>, Vec<String>) =
            (table.get(0), table.get(3), table.get(4));
        let defaulted: Vec<String> = table.get(9);
        let omits_unknown = settings.json()["format"]["unknownTypes"] == false;
        let expected = |column: &str, value: Option<&str>| match value {
            _ if omits_unknown && unknown.iter().any(|it| it == column) => None,
            _ if column == "note" && settings.masks("note") => Some(Expected::Text("*".into())),
            None if settings.writes_null_as_default()
                && defaulted.iter().any(|name| name == column) =>
            {
                None
            }
            None => Some(Expected::Null),
            Some(text) if literal.iter().any(|it| it == column) => {
                Some(Expected::Text(text.to_owned()))
            }
            Some(_) => Some(Expected::Anything),
        };
        let row = |message: SimpleQueryMessage| {
            let SimpleQueryMessage::Row(row) = message else { return None };
            let names = row.columns().iter().map(|column| column.name());
            let fields = names
                .filter_map(|name| Some((settings.field(name)?, expected(name, row.get(name))?)));
            Some((row.get("id")?.to_owned(), fields.collect()))
        };

        let rows =
            client.simple_query(&format!("SELECT * FROM {name} WHERE {}", settings.filter()));
        let is_excluded = settings.excludes(&name, table.get(5));
        tables.push(Table {
            is_selected: table.get::<_, bool>(1) && !is_excluded,
            oid: table.get(6),
            is_excluded,
            has_key: table.get(2),
            has_full_identity: table.get(7),
            masked_type: table.get(8),
            rows: rows.ok().map(|rows| rows.into_iter().filter_map(row).collect()),
            name,
        });
    }
    Ok(tables)
}

/// Returns the IDs of the rows of each table that has been moved out of the schema `public`.
pub(super) fn moved_ids(client: &mut Client) -> Result<Vec<(String, Vec<String>)>> {
    let query = "SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'p')
         AND relnamespace = to_regnamespace('vault') AND relname ~ '^[tup]_[0-9]+$'";
    let mut moved = Vec::new();
    for table in client.query(query, &[])? {
        let name: String = table.get(0);
        let rows = client.query(&format!("SELECT id::text FROM {name}"), &[])?;
        moved.push((name, rows.iter().filter_map(|row| row.get(0)).collect()));
    }
    Ok(moved)
}
