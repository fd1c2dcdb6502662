#!/usr/bin/env bash
# Procrastinate, from release 0.19: a key is widened, enum types are replaced, and triggers write rows.
export PROCRASTINATE_APP=procrastinate_app.app

packages() {
  pip_install . procrastinate==3.10.0 'psycopg[binary]==3.3.11'
}

# Applies the migrations from the first release up to, but excluding, the second.
migrate() {
  for file in "$PACKAGES"/procrastinate/sql/migrations/*.sql; do
    if [[ ${file##*/} > $1 && ${file##*/} < $2 ]]; then
      sql --file "$file"
    fi
  done
}

restrictions() {
  restrict 'public\.procrastinate_jobs' task_name 'id > 2' 'public\.procrastinate_events'
}

prepare() {
  migrate 00.00 00.20
  sql <<'SQL'
INSERT INTO procrastinate_jobs (queue_name, task_name, args)
SELECT queue, 'check', jsonb_build_object('number', n)
FROM unnest('{default,idle}'::text[]) queue, generate_series(1, 10) n;
SQL
}

upgrade() {
  migrate 00.20 04.00
  procrastinate defer check '{"number": 11}'
  procrastinate worker --one-shot --queues default --delete-jobs successful
}
