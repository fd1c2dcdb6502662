#!/usr/bin/env bash
# PostGIS and pgvector: their types, and dozens of tables that belong to an extension.

restrictions() {
  restrict 'public\.places' name 'id > 2' 'public\.visits'
}

prepare() {
  superuser_sql <<'SQL'
CREATE EXTENSION postgis_topology CASCADE;
CREATE EXTENSION postgis_tiger_geocoder CASCADE;
CREATE EXTENSION vector;
SQL
  sql <<'SQL'
CREATE TABLE places (id serial PRIMARY KEY, location geometry(Point, 4326), embedding vector(3), name text DEFAULT 'home');
CREATE TABLE visits (id serial PRIMARY KEY, visitor text);
INSERT INTO visits (visitor) VALUES ('first');
INSERT INTO places (location, embedding)
SELECT st_point(n, n / 3.0, 4326), ARRAY[n, n / 4.0, -0.5] FROM generate_series(1, 20) n;
SQL
}

upgrade() {
  sql <<'SQL'
CREATE TABLE areas (place int PRIMARY KEY REFERENCES places ON DELETE CASCADE, outline geography);
INSERT INTO areas SELECT id, st_makeenvelope(0, 0, st_x(location), st_y(location), 4326) FROM places;
SELECT updategeometrysrid('places', 'location', 4258);
ALTER TABLE places ADD summary halfvec(2) DEFAULT '[0.5,1]';
CREATE INDEX ON places USING hnsw (embedding vector_l2_ops);
UPDATE places SET location = st_translate(location, 1, 1), embedding = embedding + '[1,1,1]' WHERE id < 5;
DELETE FROM places WHERE embedding <-> '[20,5,0]' < 3;
SQL
}
