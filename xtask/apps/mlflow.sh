#!/usr/bin/env bash
# MLflow: dozens of new tables, and primary keys that gain a column.
export MLFLOW_DISABLE_TELEMETRY=true MLFLOW_TRACKING_URI=$SQLALCHEMY_URL

packages() {
  pip_install . mlflow-skinny==3.19.0 alembic==1.20.1 sqlalchemy==2.1.10 psycopg2-binary==2.9.13 \
    pandas==3.1.2 flask==3.1.3
}

restrictions() {
  restrict 'public\.model_versions' description "name <> 'model2'" 'public\.params'
}

prepare() {
  python3 -c 'import mlflow_steps; mlflow_steps.create_schema("acf3f17fdcc7")'
  sql <<'SQL'
INSERT INTO experiments (name, lifecycle_stage) VALUES ('old', 'active');
INSERT INTO runs (run_uuid, experiment_id, status, source_type, lifecycle_stage)
SELECT md5(n::text), experiment_id, 'FINISHED', 'LOCAL', 'active' FROM experiments, generate_series(1, 3) n;
INSERT INTO metrics (run_uuid, key, value, timestamp, step)
SELECT run_uuid, 'loss', 1.0 / n, n, n FROM runs, generate_series(1, 5) n;
INSERT INTO registered_models (name, creation_time) SELECT 'model' || n, n FROM generate_series(1, 5) n;
INSERT INTO registered_model_tags (name, key, value) SELECT name, 'team', 'search' FROM registered_models;
INSERT INTO model_versions (name, version, current_stage, status)
SELECT name, 1, 'None', 'READY' FROM registered_models;
SQL
}

upgrade() {
  mlflow db upgrade "$SQLALCHEMY_URL"
  python3 -c 'import mlflow_steps; mlflow_steps.track()'
}
