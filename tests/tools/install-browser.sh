#!/usr/bin/env bash
# Finds Chromium and chromedriver for the web UI tests, or installs the Debian packages `chromium`
# and `chromium-driver`. Prints the driver's directory on the last line.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

command -v chromedriver >/dev/null || apt_install chromium chromium-driver
dirname "$(command -v chromedriver)"
