#!/usr/bin/env bash
# Finds nginx, a common reverse proxy for the HTTP gateway. Uses the one in PATH, or unpacks the
# Debian package `nginx` into the cache directory. Prints its directory on the last line.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"
find_or_unpack nginx /usr/sbin/nginx
