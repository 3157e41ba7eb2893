#!/usr/bin/env bash
# Finds nginx, a common reverse proxy for the HTTP gateway. Uses the one in PATH, or unpacks the Debian package `nginx`
# into the cache directory. Prints its directory on the last line.
set -euo pipefail

cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/nginx

say() { echo "tests/tools/install-nginx.sh: $*" >&2; }

if found=$(PATH=$PATH:/usr/sbin command -v nginx); then
  dirname "$found"
  exit 0
fi
mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
if [[ ! -x $cache/usr/sbin/nginx ]]; then
  say "downloading the Debian package nginx"
  as_root=()
  [[ $(id -u) == 0 ]] || as_root=(sudo -n)
  "${as_root[@]}" apt-get update -qq >&2
  # Unpack instead of installing, so that no service is started.
  (cd "$cache" && rm -f nginx_*.deb && apt-get download -qq nginx >&2)
  dpkg-deb --fsys-tarfile "$cache"/nginx_*.deb | tar -x -C "$cache" ./usr/sbin/nginx
  rm -f "$cache"/nginx_*.deb
fi
echo "$cache/usr/sbin"
