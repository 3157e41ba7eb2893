#!/usr/bin/env bash
# Finds strace, which the tests use to delay fsync, or installs the Debian package. Fails if tracing
# is not permitted. Prints strace's directory on the last line.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

command -v strace >/dev/null || apt_install strace
if ! problem=$(strace --follow-forks --seccomp-bpf --quiet=all --output=/dev/null --trace=fsync true 2>&1); then
  say "tracing is not permitted here, so fsync cannot be delayed; a container needs --cap-add=SYS_PTRACE: $problem"
  exit 1
fi
dirname "$(command -v strace)"
