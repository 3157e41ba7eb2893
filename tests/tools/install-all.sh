#!/usr/bin/env bash
# Installs the external tools for `make test-all`. Tests install missing tools too, but that counts
# against their timeout.
set -euo pipefail

# Warns that a missing tool causes tests to be skipped. In CI, this is an error.
warn_skipped() {
    echo "install-all: $1" >&2
    [ -z "${CI:-}" ]
}

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"
cd "$(dirname "${BASH_SOURCE[0]}")"
ensure_packages jq=jq
for script in install install-clients install-haproxy install-lua install-nginx install-promtool install-strace; do
    "./$script.sh"
done
./install-browser.sh || warn_skipped "the web UI is not tested: there is no Chromium"
./install-axe.sh
./install-shells.sh || warn_skipped "the completion scripts are not tested: zsh or fish is missing"
./install-kubernetes.sh control-plane || warn_skipped "the charts and the caches are not tested: there is no Kubernetes"
