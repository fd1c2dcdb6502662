# Runs every test, including the long ones and those that need rare tools.
name: nightly

on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0}
      - run: rustup default 1.95 && rustup component add clippy rustfmt
      - name: Install the rare tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes bubblewrap dpkg-dev iproute2 nftables umoci valgrind
          conda create --yes --prefix /var/tmp/tools --override-channels --channel conda-forge \
            docker-compose etcd kubernetes-client kubernetes-helm kubernetes-server micromamba
      # The image's tests run it in a user namespace.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # PostgreSQL's user must reach the cache.
      - run: sudo --preserve-env env "PATH=$PATH:/var/tmp/tools/bin" TIDEWIRE_CACHE=/var/tmp/tidewire .ci/run --all
      - if: failure()
        run: sudo chmod -R a+rX target/logs
      - if: failure()
        uses: actions/upload-artifact@v4
        with: {name: logs, path: target/logs}

  # A crate can rely on a feature that only another crate enables, which the workspace's build hides.
  each-crate:
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    timeout-minutes: 180
    env: {CARGO_INCREMENTAL: '0'}
    steps:
      - uses: actions/checkout@v5
      - shell: bash
        run: |
          cargo tree --workspace --depth 0 --edges normal | awk 'NF { print $1 }' |
            xargs --max-args 1 cargo test --locked --package
