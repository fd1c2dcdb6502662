#!/usr/bin/env bash
# TimescaleDB: the rows of a hypertable lie in chunks, which come and go.

insert_days() {
  sql -c "INSERT INTO readings SELECT date '2025-01-01' + n, id, n / 7.0 FROM sensors, generate_series($1, $2) n"
}

restrictions() {
  restrict 'public\.sensors' name 'id > 1' 'public\.api_keys'
}

prepare() {
  superuser_sql -c 'CREATE EXTENSION timescaledb'
  sql <<'SQL'
CREATE TABLE sensors (id int PRIMARY KEY, name text);
INSERT INTO sensors VALUES (1, 'roof'), (2, 'cellar');
CREATE TABLE api_keys (sensor int PRIMARY KEY, key text);
INSERT INTO api_keys VALUES (1, 'first');
CREATE TABLE readings (at timestamptz, sensor int REFERENCES sensors, value float8, PRIMARY KEY (sensor, at));
SELECT create_hypertable('readings', by_range('at'));
SQL
  insert_days 0 29
}

upgrade() {
  insert_days 30 59
  sql <<'SQL'
ALTER TABLE readings ADD unit text DEFAULT '°C';
UPDATE readings SET value = -value WHERE sensor = 2;
DELETE FROM readings WHERE extract(day FROM at) = 20;
SELECT drop_chunks('readings', older_than => timestamptz '2025-01-15');
SQL
  insert_days 60 79
}
