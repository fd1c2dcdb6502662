#!/bin/sh
# Fills the credential volumes of compose.yaml. It runs at every start and keeps what exists.
set -eu

cluster=/var/lib/tidewire/cluster
tidewire cluster init --if-missing --dir "$cluster" --nodes node-1,node-2,node-3 \
    --coordinators coordinator-1=coordinator-1:7400,coordinator-2=coordinator-2:7400,coordinator-3=coordinator-3:7400

for volume in /run/config/*; do
    cp -u "$cluster/${volume##*/}"/* "$volume"
    chown -R 10001:10001 "$volume"
done
cp "$cluster/admin/ca.crt" /run/console
chmod 644 /run/console/ca.crt

# These files are world-readable, because the images that mount them run as different users.
for file in /run/postgres-password/password /run/grafana-password/password; do
    [ -s "$file" ] || od -An -N24 -tx1 /dev/urandom | tr -d ' \n' >"$file"
done
