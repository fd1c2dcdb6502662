-- What the topics of init's document must hold, derived from the catalog alone.
SET TimeZone = UTC;
SET jit = off;

-- At most one row, if the document has restrictions. The tables are given by regular expressions.
CREATE TEMPORARY TABLE restrictions (tables text, masked_column text, condition text, excluded_tables text,
                                     copied_column text);

-- Every table, its key, and whether it must have a topic. The rows of partitions and of
-- TimescaleDB's chunks belong in the topic of their parent.
CREATE TEMPORARY VIEW tables AS
SELECT c.oid, name, key, masked_column, condition, copied_column,
       key IS NOT NULL AND relpersistence = 'p' AND NOT relispartition
         AND nspname <> '_timescaledb_internal'
         AND NOT EXISTS (SELECT FROM restrictions WHERE name ~ ('^(' || excluded_tables || ')$'))
         AND NOT EXISTS (SELECT FROM pg_depend
                         WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')
         AS is_expected
FROM pg_class c
JOIN pg_namespace n ON n.oid = relnamespace
CROSS JOIN concat(nspname, '.', relname) AS name
LEFT JOIN restrictions ON name ~ ('^(' || tables || ')$')
LEFT JOIN LATERAL (SELECT indkey::int2[] AS key FROM pg_index
                   WHERE indrelid = c.oid AND (indisprimary OR indisreplident)
                   ORDER BY indisprimary DESC LIMIT 1) AS best_index ON true
WHERE relkind IN ('r', 'p') AND nspname NOT IN ('pg_catalog', 'information_schema')
ORDER BY name;

CREATE FUNCTION pg_temp.base64(bytes bytea) RETURNS text
RETURN replace(encode(bytes, 'base64'), E'\n', '');

-- Converts a value's text to Debezium's JSON. A type that is not listed is an error.
CREATE FUNCTION pg_temp.encoded(value text, type_id oid, modifier int) RETURNS jsonb
LANGUAGE plpgsql STRICT AS $$
DECLARE
  t pg_type := (SELECT pg_type FROM pg_type WHERE oid = type_id);
BEGIN
  CASE
    WHEN t.typcategory = 'A' THEN
      RETURN to_jsonb(ARRAY(SELECT pg_temp.encoded(unnest(value::text[]), t.typelem, modifier)));
    WHEN t.typtype = 'e'
      OR t.typname IN ('text', 'varchar', 'bpchar', 'uuid', 'json', 'jsonb', 'numeric') THEN
      RETURN to_jsonb(value);
    WHEN t.typname IN ('int2', 'int4', 'int8', 'float4', 'float8') THEN
      RETURN to_jsonb(value::numeric);
    WHEN t.typname = 'bool' THEN
      RETURN to_jsonb(value::bool);
    WHEN t.typname = 'bytea' THEN
      RETURN to_jsonb(pg_temp.base64(value::bytea));
    WHEN t.typname = 'date' THEN
      RETURN to_jsonb(value::date - '1970-01-01');
    WHEN t.typname = 'timestamp' THEN
      RETURN to_jsonb(extract(epoch FROM value::timestamp)
                      * CASE WHEN modifier BETWEEN 0 AND 3 THEN 1e3 ELSE 1e6 END);
    WHEN t.typname = 'timestamptz' THEN
      RETURN to_jsonb(to_char(value::timestamptz, 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'));
    WHEN t.typname = 'tsvector' THEN
      RETURN to_jsonb(value);
    WHEN t.typname IN ('vector', 'halfvec') THEN
      RETURN value::jsonb;
    WHEN t.typname = 'geometry' THEN
      RETURN pg_temp.encoded(value, 'geography'::regtype, modifier) || '{"extensions": null}';
    WHEN t.typname = 'geography' THEN
      RETURN jsonb_build_object('wkb', pg_temp.base64(decode(value, 'hex')),
                                'srid', nullif(st_srid(value::geometry), 0));
    ELSE
      RAISE 'compare.sql has no encoding for the type %', t.typname;
  END CASE;
END $$;

-- The record key and the fields of each row of a table.
CREATE FUNCTION pg_temp.expected(table_id oid) RETURNS TABLE (key jsonb, fields jsonb)
LANGUAGE plpgsql AS $$ BEGIN
  RETURN QUERY EXECUTE (
    SELECT format('SELECT %s, %s FROM %s WHERE %s',
                  string_agg(field, ' || ') FILTER (WHERE attnum = ANY (t.key)),
                  string_agg(field, ' || '), table_id::regclass, coalesce(min(condition), 'true'))
    FROM pg_temp.tables t JOIN pg_attribute ON attrelid = t.oid,
         -- Unlike a cast, concat() keeps the padding of char(n).
         format(CASE WHEN attname = masked_column THEN 'jsonb_build_object(%1$L, ''masked'')'
                WHEN attname = copied_column THEN 'jsonb_build_object(%1$L, NULL)'
                ELSE 'jsonb_build_object(%1$L, pg_temp.encoded(
                        CASE WHEN %1$I IS NOT NULL THEN concat(%1$I) END, %2$s, %3$s))' END,
                attname, atttypid, atttypmod) AS field
    -- PostgreSQL 17 does not publish generated columns.
    WHERE t.oid = table_id AND attnum > 0 AND NOT attisdropped AND attgenerated = '');
END $$;

-- Describes each difference between a table and the rows of its topic. A record that precedes DDL
-- may lack a column that is NULL, and may have one that was dropped.
CREATE FUNCTION pg_temp.differences(table_id oid, topic jsonb) RETURNS SETOF text
LANGUAGE sql AS $$
  WITH source AS (SELECT * FROM pg_temp.expected(table_id)),
       target AS (SELECT * FROM jsonb_to_recordset(topic) AS (key jsonb, fields jsonb))
  SELECT 'the missing row ' || key::text
  FROM (SELECT key FROM source EXCEPT ALL SELECT key FROM target) AS missing
  UNION ALL
  SELECT 'the extra row ' || key::text
  FROM (SELECT key FROM target EXCEPT ALL SELECT key FROM source) AS extra
  UNION ALL
  SELECT format('%s of %s, which is %s instead of %s', name, key,
                coalesce(left((target.fields -> name)::text, 100), 'absent'), left(value::text, 100))
  FROM source JOIN target USING (key), jsonb_each(source.fields) AS field (name, value)
  WHERE coalesce(target.fields -> name, 'null') <> value
$$;
