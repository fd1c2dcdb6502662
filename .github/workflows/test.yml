# Runs the static checks and the tests of all guarantees. The release workflow also calls it.
name: test

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0}
      - run: rustup default 1.95 && rustup component add clippy rustfmt
      # PostgreSQL's user must reach the cache.
      - run: sudo --preserve-env env "PATH=$PATH" TIDEWIRE_CACHE=/var/tmp/tidewire .ci/run
      - if: failure()
        run: sudo chmod -R a+rX target/logs
      - if: failure()
        uses: actions/upload-artifact@v4
        with: {name: logs, path: target/logs}

  # This image has no JDK.
  cargo-test:
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - run: cargo test --locked
