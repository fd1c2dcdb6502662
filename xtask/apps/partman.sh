#!/usr/bin/env bash
# pg_partman: partitions come and go, with the key on the parent, on the template only, or nowhere.

insert_days() {
  for table in keyed templated keyless; do
    sql -c "INSERT INTO $table (at, note) SELECT current_date + n, 'day ' || n FROM generate_series($1, $2) n"
  done
}

restrictions() {
  restrict 'public\.keyed(_p.*)?' note 'id > 3' 'public\.keyless.*'
}

prepare() {
  superuser_sql <<'SQL'
CREATE SCHEMA partman AUTHORIZATION app;
CREATE EXTENSION pg_partman SCHEMA partman;
GRANT ALL ON ALL TABLES IN SCHEMA partman TO app;
SQL
  sql <<'SQL'
CREATE TABLE keyless (id serial, at timestamptz NOT NULL, note text) PARTITION BY RANGE (at);
CREATE TABLE keyed (LIKE keyless INCLUDING DEFAULTS, PRIMARY KEY (id, at)) PARTITION BY RANGE (at);
CREATE TABLE templated (LIKE keyless INCLUDING DEFAULTS) PARTITION BY RANGE (at);
CREATE TABLE template (LIKE keyless, PRIMARY KEY (id));
SELECT partman.create_parent('public.' || parent, 'at', '1 day', p_template_table => template,
                             p_start_partition => (current_date - 10)::text)
FROM (VALUES ('keyed', NULL), ('templated', 'public.template'), ('keyless', NULL)) sets (parent, template);
SQL
  insert_days -10 2
}

upgrade() {
  sql <<'SQL'
UPDATE partman.part_config SET premake = 8, retention = '5 days', retention_keep_table = false;
SELECT partman.run_maintenance();
-- By default, retention only detaches a partition.
UPDATE partman.part_config SET retention = '3 days', retention_keep_table = true;
SELECT partman.run_maintenance();
SQL
  insert_days 3 8
  for table in keyed templated keyless; do
    sql -c "UPDATE $table SET at = at + '1 day' WHERE id % 3 = 0" -c "DELETE FROM $table WHERE id % 5 = 0"
  done
}
