#!/usr/bin/env bash
# Unleash: keys change and appear. Its migrations insert rows of their own.

packages() {
  npm_install db-migrate@0.11.14 db-migrate-pg@1.5.2 async@3.2.6 uuid@9.0.1
  tar --extract --file "$(npm pack --silent unleash-server@6.10.1)" package/dist/migrations
}

migrate() {
  DATABASE_URL="postgres://$PGUSER@$PGHOST:$PGPORT/$PGDATABASE" \
    db-migrate up "$@" --migrations-dir "$PACKAGES/package/dist/migrations"
}

restrictions() {
  # A migration sets email_hash to md5(email).
  restrict 'public\.users' email 'id > 1' 'public\.events' email_hash
}

prepare() {
  migrate 20231101000000
  sql <<'SQL'
INSERT INTO users (email) SELECT n || '@example.com' FROM generate_series(1, 5) n;
INSERT INTO features (name) SELECT 'flag' || n FROM generate_series(1, 10) n;
INSERT INTO feature_environments (feature_name, environment, enabled) SELECT name, 'production', false FROM features;
INSERT INTO feature_strategies (id, feature_name, project_name, environment, strategy_name, parameters)
SELECT name, name, project, 'production', 'flexibleRollout', '{"rollout": "50"}' FROM features;
INSERT INTO events (type, created_by, feature_name, data)
SELECT 'feature-created', '1@example.com', name, to_json(features) FROM features;
SQL
}

upgrade() {
  migrate
  sql <<'SQL'
INSERT INTO features (name, created_by_user_id) VALUES ('upgraded', 1);
UPDATE feature_environments SET enabled = true WHERE feature_name < 'flag5';
DELETE FROM features WHERE name = 'flag9';
SQL
}
