#!/usr/bin/env bash
# Finds promtool, which validates Prometheus rules. Searches PATH, or unpacks its Debian package
# into the cache directory. Prints its directory on the last line.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

# Debian 13 has moved it from the package `prometheus` into one of its own.
package=prometheus
! apt-cache show promtool &>/dev/null || package=promtool
find_or_unpack "$package" /usr/bin/promtool
