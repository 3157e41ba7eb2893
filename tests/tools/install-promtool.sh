#!/usr/bin/env bash
# Finds promtool, which validates Prometheus rules. Searches PATH, or unpacks the Debian package
# `prometheus` into the cache directory. Prints its directory on the last line.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"
find_or_unpack prometheus /usr/bin/promtool
