#!/usr/bin/env bash
# Usage: step.sh APPLICATION FUNCTION PACKAGES
# Runs one function of an application's script, whose packages are in the directory PACKAGES.
set -euo pipefail
apps=$(dirname "$(dirname "$0")")

export PACKAGES=$3
export PATH="$PACKAGES/bin:$PACKAGES/node_modules/.bin:$PATH"
export PYTHONPATH="$PACKAGES:$apps/python" PYTHONPYCACHEPREFIX="$PACKAGES/bytecode"
export DO_NOT_TRACK=1 LANG=C.UTF-8
# The clients take the server and the login from the PG* variables.
export SQLALCHEMY_URL="postgresql+psycopg2:///$1"

# Usage: pip_install DIRECTORY REQUIREMENT…. Unlike a virtual environment, the result can be moved.
pip_install() { env -u PYTHONPYCACHEPREFIX python3 -m pip install --quiet --no-compile --target "$@"; }
npm_install() { npm install --prefix . --ignore-scripts --no-audit --no-fund "$@"; }
sql() { psql --no-psqlrc --quiet --set ON_ERROR_STOP=1 "$@"; }
superuser_sql() { sql --username postgres "$@"; }
# Usage: restrict TABLES MASKED_COLUMN CONDITION EXCLUDED_TABLES [COPIED_COLUMN], with regular
# expressions for tables.
restrict() { printf '%s\n' "$1" "$2" "$3" "$4" "${5:-}"; }

packages() { :; }
cache_key() { declare -f packages && python3 --version; }

# shellcheck source=/dev/null
source "$apps/$1.sh"
set -x
"$2"
