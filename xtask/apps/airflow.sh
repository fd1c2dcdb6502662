#!/usr/bin/env bash
# Airflow: keys are replaced, tables are rebuilt, and `db clean` leaves archives without a key.
export AIRFLOW__DATABASE__SQL_ALCHEMY_CONN=$SQLALCHEMY_URL AIRFLOW__CORE__LOAD_EXAMPLES=false
export AIRFLOW__CORE__DAGS_FOLDER=$PACKAGES/airflow/example_dags/example_xcom.py
export SCARF_ANALYTICS=false

packages() {
  pip_install . apache-airflow==2.10.5 psycopg2-binary==2.9.13
}

restrictions() {
  restrict 'public\.dag_run' state 'id > 2' 'public\.log'
}

prepare() {
  # After migrating, the command fails on tables that the old schema lacks.
  airflow db migrate --to-version 2.1.4 || true
  [[ $(sql -Atc 'TABLE alembic_version') == ccde3e26fe78 ]]
  sql <<'SQL'
INSERT INTO dag (dag_id, is_paused, concurrency, has_task_concurrency_limits) VALUES ('old', true, 16, false);
INSERT INTO dag_run (dag_id, run_id, run_type, state, execution_date, start_date)
SELECT 'old', 'run' || n, 'scheduled', 'success', day, day
FROM generate_series(1, 10) n, make_date(2021, 1, n) day;
INSERT INTO task_instance (dag_id, task_id, execution_date, start_date, state, try_number, pool, pool_slots)
SELECT dag_id, 'load', execution_date, start_date, state, 1, 'default_pool', 1 FROM dag_run;
INSERT INTO xcom (dag_id, task_id, execution_date, timestamp, key, value)
SELECT dag_id, task_id, execution_date, start_date, 'return_value', '42' FROM task_instance;
INSERT INTO log (dag_id, task_id, dttm, event) SELECT dag_id, task_id, start_date, state FROM task_instance;
INSERT INTO variable (key, val, is_encrypted) VALUES ('region', 'north', false);
SQL
}

upgrade() {
  airflow db migrate
  airflow variables set region south
  airflow dags test example_xcom
  airflow db clean --clean-before-timestamp 2021-01-05 --yes
}
