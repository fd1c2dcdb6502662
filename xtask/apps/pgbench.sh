#!/usr/bin/env bash
# pgbench: tables are recreated, get their keys after their rows, and are truncated.

transact() { pgbench --client 2 --transactions 100; }

restrictions() {
  restrict 'public\.pgbench_accounts' filler 'aid > 10' 'public\.pgbench_branches'
}

prepare() {
  pgbench --initialize --quiet
  transact
}

upgrade() {
  pgbench --initialize --quiet
  transact
  pgbench --initialize --quiet --init-steps g
  transact
}
