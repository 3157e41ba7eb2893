#!/usr/bin/env bash
# Fails with one sentence and an alternative if this machine cannot do the job. It runs before
# anything is compiled, and must work with the bash of macOS.
#
#   prerequisites.sh build    compile and run the server
#   prerequisites.sh images   also write the images, from this machine's libraries
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../../tests/tools/common.sh"

dockerfile="Build the images with Docker instead (docker build --output target .), and follow"
case $1 in
build) alternative="$dockerfile docs/guides/containers.md." ;;
images) alternative="$dockerfile docs/guides/operator-guide.md." ;;
esac

[ "$(uname -s)" = Linux ] || die "MetaStore's server needs Linux, not $(uname -s). $alternative"
case $(uname -m) in
x86_64 | aarch64) ;;
*) die "MetaStore needs x86-64 or arm64, not $(uname -m). Use a machine or a VM of either kind." ;;
esac

if [ "$1" = images ]; then
    command -v dpkg-query >/dev/null && [ -e /etc/debian_version ] ||
        die "The images can be built only on Debian or Ubuntu. $alternative"
    [ -e /etc/ssl/certs/ca-certificates.crt ] ||
        die "The images need the system's root certificates. Install the package ca-certificates."
fi
