#!/usr/bin/env bash
# Installs the external tools of `make test-all`. A test would install a missing one itself, but against its deadline.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"
for script in install install-clients install-nginx install-promtool install-strace; do
    "./$script.sh"
done
./install-browser.sh || echo "install-all: the web UI is not tested: there is no Chromium" >&2
./install-axe.sh
../kubernetes/install.sh --helm || echo "install-all: the charts are not tested: there is no helm" >&2
