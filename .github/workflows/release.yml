# Publishes a draft release for a tag such as v0.4.0. A manual or scheduled run only builds the files.
name: release

on:
  push:
    tags: ["v*"]
  # No test compiles with Zig, so only this build shows whether a new C dependency breaks the packages.
  schedule:
    - cron: '47 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  tag:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - name: Check that the tag names the workspace's version
        if: github.ref_type == 'tag'
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml

  linux:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The image gets its libraries from the distribution that builds it.
    container: rust:1.95-bookworm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      - name: Install Zig
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends python3-venv
          python3 -m venv /opt/zig
          /opt/zig/bin/pip install cargo-zigbuild==0.24.1 ziglang==0.15.2
          echo /opt/zig/bin >> "$GITHUB_PATH"
      - run: cargo x dist --out dist
      - run: cargo x dist --out dist --kerberos
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: dist/tidewire*

  macos:
    runs-on: macos-15
    timeout-minutes: 120
    # macOS is untested, so its failure does not hold back a release.
    continue-on-error: true
    steps:
      - uses: actions/checkout@v5
      - run: rustup default 1.95
      - run: cargo run --locked --package tidewire --features vendored -- version --client

  publish:
    needs: [tag, test, linux]
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with: {path: dist, merge-multiple: true}
      - uses: anchore/sbom-action/download-syft@v0
        id: syft
      - name: Write the SBOMs and the checksums
        working-directory: dist
        env:
          SYFT: ${{ steps.syft.outputs.cmd }}
        run: |
          "$SYFT" scan file:../Cargo.lock --output "spdx-json=tidewire-${GITHUB_REF_NAME#v}-crates.spdx.json"
          for image in *.oci.tar; do
            "$SYFT" scan "oci-archive:$image" --output "spdx-json=${image%.tar}.spdx.json"
          done
          sha256sum tidewire* > SHA256SUMS
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk '/^## / { count++; next } count == 1' CHANGELOG.md > notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md dist/*
