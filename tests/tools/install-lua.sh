#!/usr/bin/env bash
# Finds Lua 5.1, the version in which Argo CD's health checks are written, or installs the Debian
# package. Prints its directory on the last line.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

command -v lua5.1 >/dev/null || apt_install lua5.1
dirname "$(command -v lua5.1)"
