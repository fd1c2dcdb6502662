#!/usr/bin/env bash
# Optuna, from release 2.10: enum columns appear, and migrations rewrite values.

packages() {
  pip_install . optuna==5.1.0 alembic==1.20.1 sqlalchemy==2.1.10 psycopg2-binary==2.9.13
  pip_install old optuna==2.10.1 alembic==1.19.2 sqlalchemy==1.4.54 psycopg2-binary==2.9.13 \
    cliff==4.17.0 numpy==1.26.4 setuptools==79.0.1
}

study() { optuna "$@" --storage "$SQLALCHEMY_URL" --study-name tuning; }

# Usage: trial NUMBER DISTRIBUTION RESULT
trial() {
  study ask --sampler RandomSampler \
    --search-space '{"rate": {"name": "'"$2"'", "attributes": {"low": 0, "high": 1}}}'
  study tell --trial-number "$1" --values "$3"
}

restrictions() {
  restrict 'public\.trial_params' distribution_json 'param_id > 1' 'public\.version_info'
}

prepare() {
  PATH=$PACKAGES/old/bin:$PATH
  export PYTHONPATH=$PACKAGES/old
  study create-study
  trial 0 UniformDistribution 0.25
  trial 1 UniformDistribution inf
}

upgrade() {
  optuna storage upgrade --storage "$SQLALCHEMY_URL"
  trial 2 FloatDistribution 1e-9
  study study set-user-attr --key owner --value research
}
