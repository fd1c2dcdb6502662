#!/bin/sh
# Writes PREFIX-TIME.backup, and then deletes all but the newest KEEP backups with that prefix.
# Usage: backup.sh PREFIX KEEP [CLIENT OPTION]...
set -eu

prefix=$1 keep=$2
shift 2
tidewire cluster backup "$prefix-$(date -u +%Y%m%dT%H%M%SZ).backup" "$@"
printf '%s\n' "$prefix"-????????T??????Z.backup | head -n "-$keep" | xargs -r rm -v
