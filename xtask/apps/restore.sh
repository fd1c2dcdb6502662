#!/usr/bin/env bash
# pg_dump and pg_restore: the database returns to a dump that contains the task's publications.

restrictions() {
  restrict 'public\.notes' body 'id > 5' 'public\.drafts'
}

prepare() {
  sql <<'SQL'
CREATE TABLE notes (id serial PRIMARY KEY, body text);
INSERT INTO notes (body) SELECT 'note ' || n FROM generate_series(1, 100) n;
CREATE TABLE drafts (id serial PRIMARY KEY, title text);
INSERT INTO drafts (title) VALUES ('first');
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
