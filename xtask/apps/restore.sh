#!/usr/bin/env bash
# pg_dump and pg_restore: the database returns to a dump that contains the task's publications.

prepare() {
  sql <<'SQL'
CREATE TABLE notes (id serial PRIMARY KEY, body text);
INSERT INTO notes (body) SELECT 'note ' || n FROM generate_series(1, 100) n;
SQL
}

upgrade() {
  pg_dump --format custom --file dump
  sql <<'SQL'
INSERT INTO notes VALUES (1000, 'after the dump');
UPDATE notes SET body = 'after the dump' WHERE id <= 10;
DELETE FROM notes WHERE id BETWEEN 11 AND 20;
SQL
  pg_restore --clean --if-exists --no-publications --dbname "$PGDATABASE" dump
  sql -c "INSERT INTO notes (body) VALUES ('after the restore')"
}
