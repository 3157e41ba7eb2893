#!/usr/bin/env bash
# Installs the external tools of `make test-all`. A test would install a missing one itself, but against its deadline.
set -euo pipefail

# A developer may do without a tool. CI must not be green without its tests.
untested() {
    echo "install-all: $1" >&2
    [ -z "${CI:-}" ]
}

cd "$(dirname "${BASH_SOURCE[0]}")"
for script in install install-clients install-nginx install-promtool install-strace; do
    "./$script.sh"
done
./install-browser.sh || untested "the web UI is not tested: there is no Chromium"
./install-axe.sh
../kubernetes/install.sh --helm || untested "the charts are not tested: there is no helm"
