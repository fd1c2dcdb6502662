#!/bin/sh
# Waits while a coordinator runs an older release than this image. The arguments are their metrics addresses.
# One that does not answer is ignored: it may have been on the dead machine whose node this pod replaces.
set -eu

own=$(tidewire --version | cut -d ' ' -f 2)
while :; do
    older=
    for address in "$@"; do
        version=$(curl --silent --noproxy '*' --max-time 5 "http://$address/metrics" |
            sed -n 's/^tidewire_build_info{.*version="\([^"]*\)".*/\1/p')
        if [ -n "$version" ] && ! printf '%s\n' "$own" "$version" | sort --version-sort --check=quiet; then
            older="$older $address ($version)"
        fi
    done
    [ -n "$older" ] || exit 0
    echo "waiting until these coordinators are upgraded to $own:$older"
    sleep 5
done
