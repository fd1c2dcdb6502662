#!/usr/bin/env bash
# Makes Debian 13's PostgreSQL run from the current directory, also on Debian 12. Installs nothing.
set -euo pipefail

# Unpacks the given packages with all their libraries.
unpack() {
  # shellcheck disable=SC2016 # apt-get expands the field.
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  : "${mirror:?apt knows no Debian mirror; run apt-get update on a Debian system}"

  apt="$PWD/apt"
  mkdir -p "$apt/lists/partial" "$apt/archives/partial" "$apt/empty"
  touch "$apt/status"
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >"$apt/sources.list"
  options=(
    -qq -o "Dir::Etc::SourceList=$apt/sources.list" -o "Dir::Etc::SourceParts=$apt/empty"
    -o "Dir::State=$apt" -o "Dir::State::status=$apt/status" -o "Dir::Cache=$apt"
  )
  apt-get "${options[@]}" update --error-on=any
  apt-get "${options[@]}" install --download-only --no-install-recommends patchelf "$@"
  for package in "$apt"/archives/*.deb; do
    dpkg-deb --extract "$package" .
  done
  rm -r "$apt"

  # An installation makes PostGIS's links with update-alternatives.
  for control in usr/share/postgresql/*/extension/*-3.control; do
    ln -s "$(basename "$control")" "${control%-3.control}.control"
  done
}

# Points the programs at the unpacked loader and libraries.
relocate() {
  libraries="$PWD/usr/lib/$(uname -m)-linux-gnu"
  loader=$(echo "$libraries"/ld-linux-*)
  for program in usr/lib/postgresql/*/bin/*; do
    [[ $program == *.py ]] && continue
    # Unlike RUNPATH, RPATH also applies to the libraries of extensions. The output is a new file,
    # because the program may be a hard link into the cache.
    "$loader" --library-path "$libraries" usr/bin/patchelf --set-interpreter "$loader" \
      --force-rpath --set-rpath "$libraries" --output patched "$program"
    mv patched "$program"
  done
}

"$@"
