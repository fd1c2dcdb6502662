#!/bin/sh
# Waits while a coordinator runs an older release than this image. The arguments are their metrics addresses.
# One that does not answer is ignored: it may have been on the dead machine whose node this pod replaces.
set -eu

own=$(tidewire --version)
own=${own#tidewire }
while :; do
    older=
    for address in "$@"; do
        version=$(tidewire health "$address/metrics" 2>/dev/null |
            sed -n 's/^tidewire_build_info{.*version="\([^"]*\)".*/\1/p')
        if [ -n "$version" ] && ! printf '%s\n' "$own" "$version" | sort -V -c 2>/dev/null; then
            older="$older $address ($version)"
        fi
    done
    [ -n "$older" ] || exit 0
    echo "waiting until these coordinators are upgraded to $own:$older"
    sleep 5
done
