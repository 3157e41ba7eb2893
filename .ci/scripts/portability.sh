#!/usr/bin/env bash
# Keeps the release binaries from needing more than RHEL 9 has. dist.sh calls it.
#
#   .ci/scripts/portability.sh libraries DIR   fills DIR; with `-L DIR`, libstdc++ is linked statically
#   .ci/scripts/portability.sh check FILE…     fails if a binary needs too much
set -euo pipefail

readonly glibc_max=2.34

source "$(dirname "${BASH_SOURCE[0]}")/../../tests/tools/common.sh"

# The linker uses the first directory that has a library, so it finds this archive before
# libstdc++.so.
libraries() {
    mkdir -p "$1"
    install -m 644 "$(g++ -print-file-name=libstdc++.a)" "$1/libstdc++.a"

    # std::random_device refers to arc4random, which glibc only has since 2.36.
    cc -O2 -fPIC -fvisibility=hidden -x c -c -o "$1/arc4random.o" - <<'C'
#include <stdint.h>
#include <stdlib.h>
#include <unistd.h>

uint32_t arc4random(void) {
    uint32_t value;
    if (getentropy(&value, sizeof value) != 0) abort();
    return value;
}
C
    ar rsD "$1/libstdc++.a" "$1/arc4random.o"
}

check() {
    local file=$1 libraries library glibc
    libraries=$(readelf --dynamic --wide "$file" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p')
    for library in $libraries; do
        # Scripts and Dockerfiles copy the client into any image, as they do with etcdctl.
        [ "${file##*/}" != metastorectl ] || die "$file must be static, but needs $library"
        case $library in
        libc.so.6 | libm.so.6 | libgcc_s.so.1 | ld-linux*) ;;
        *) die "$file needs $library" ;;
        esac
    done

    glibc=$(readelf --version-info --wide "$file" | sed -n 's/.*Name: GLIBC_\([0-9.]\+\).*/\1/p' | sort -V | tail -n 1)
    [ "$(printf '%s\n' "$glibc" "$glibc_max" | sort -V | tail -n 1)" = "$glibc_max" ] ||
        die "$file needs glibc $glibc, but RHEL 9 has $glibc_max: build on Debian 12"

    # QEMU's default x86-64 CPU lacks SSE4.2, and a Raspberry Pi 3 is a Cortex-A53.
    case $(uname -m) in
    x86_64) qemu-x86_64 -cpu qemu64 "$file" --help ;;
    aarch64) qemu-aarch64 -cpu cortex-a53 "$file" --help ;;
    esac >/dev/null 2>&1 || die "$file does not start on a baseline CPU"
}

case ${1:-} in
libraries) libraries "$2" ;;
check) for file in "${@:2}"; do check "$file"; done ;;
*) die "usage: portability.sh libraries DIR | check FILE…" ;;
esac
