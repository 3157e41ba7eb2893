#!/usr/bin/env bash
# Installs Patroni from PyPI into the cache directory, once, and Debian's PostgreSQL if it is
# missing. Prints the files of a container image, one a line, as tests/e2e/cluster/image.sh takes
# them.
set -euo pipefail

PATRONI_VERSION=4.1.6
PSYCOPG_VERSION=3.3.11

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"
cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/patroni-$PATRONI_VERSION-$PSYCOPG_VERSION

mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || apt_install postgresql
if [ ! -e "$cache/complete" ]; then
    say "installing Patroni $PATRONI_VERSION"
    /usr/bin/python3 -c 'import ensurepip' 2>/dev/null || apt_install python3 python3-venv
    /usr/bin/python3 -m venv --clear "$cache/venv" >&2
    "$cache/venv/bin/pip" install --quiet --disable-pip-version-check --upgrade --target "$cache/packages" \
        "patroni[etcd3]==$PATRONI_VERSION" "psycopg[binary]==$PSYCOPG_VERSION" >&2
    touch "$cache/complete"
fi

python=$(basename "$(realpath /usr/bin/python3)")
postgresql=$(printf '%s\n' /usr/lib/postgresql/*/bin/postgres | sort --version-sort | tail -n 1)
postgresql=${postgresql%/bin/postgres}
printf '#!/bin/sh\nPATH=$PATH:%s/bin exec python3 -m patroni "$@"\n' "$postgresql" >"$cache/patroni"
chmod +x "$cache/patroni"
echo 'postgres:x:999:999::/data:/bin/sh' >"$cache/passwd"

printf '%s\n' "$cache/patroni" "$cache/passwd=/etc/passwd" "$cache/packages=/usr/local/lib/$python/dist-packages"
for file in /usr/bin/python3 "/usr/lib/$python" /usr/share/zoneinfo "${postgresql/lib/share}" \
    "$postgresql"/bin/{initdb,pg_basebackup,pg_controldata,pg_ctl,pg_isready,postgres} \
    "$postgresql"/lib/{dict_snowball,libpqwalreceiver,plpgsql}.so; do
    echo "$file=$file"
done
