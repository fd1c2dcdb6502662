#!/usr/bin/env bash
# Graphile Worker, from release 0.13: tables in a schema of its own are rebuilt, renamed and
# replaced by views.

packages() {
  npm_install graphile-worker@0.16.6 old@npm:graphile-worker@0.13.0
}

worker() { node "$PACKAGES/node_modules/$1/dist/cli.js" "$2"; }

add_jobs() {
  sql <<'SQL'
SELECT count(graphile_worker.add_job(task, json_build_object('n', n), queue_name => 'queue' || n % 3))
FROM unnest('{succeed,fail,wait}'::text[]) task, generate_series(1, 5) n;
SQL
}

restrictions() {
  restrict 'graphile_worker\.(_private_)?jobs(_legacy)?' last_error 'id > 2' 'graphile_worker\.(_private_)?known_crontabs'
}

prepare() {
  worker old --schema-only
  add_jobs
}

upgrade() {
  worker graphile-worker --schema-only
  add_jobs

  # Any program can be a task. These read their payload, which only the first accepts.
  mkdir tasks
  cp "$(command -v cat)" tasks/succeed
  cp "$(command -v gunzip)" tasks/fail
  worker graphile-worker --once
}
