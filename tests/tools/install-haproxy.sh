#!/usr/bin/env bash
# Finds HAProxy, which often protects etcd. Uses the one in PATH, or unpacks the Debian package and
# its missing libraries into the cache directory, so that no service is started. Prints its
# directory on the last line.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"
if found=$(PATH=$PATH:/usr/sbin command -v haproxy); then
    dirname "$found"
    exit
fi

cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/haproxy
mkdir -p "$cache"
cd "$cache"
exec 9>lock
flock 9

if [[ ! -x haproxy ]]; then
    say "downloading the Debian package haproxy"
    # The first download also fetches apt's lists if they are missing, which the simulation needs.
    apt_download haproxy
    mapfile -t missing < <(apt-get install --simulate --no-install-recommends haproxy |
        awk '$1 == "Inst" { print $2 }')
    apt_download haproxy "${missing[@]}"
    for package in ./*.deb; do
        dpkg-deb --extract "$package" files
        rm "$package"
    done

    libraries=$(echo "$cache"/files/usr/lib/*-linux-gnu)
    printf '#!/bin/sh\nLD_LIBRARY_PATH="%s" exec "%s" "$@"\n' "$libraries" "$cache/files/usr/sbin/haproxy" >wrapper
    install wrapper haproxy
fi
echo "$cache"
