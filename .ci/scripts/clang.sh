#!/usr/bin/env bash
# Installs the C++ compilers if they are missing. clang compiles RocksDB, bindgen reads its header
# with libclang, and g++ provides the C++ library.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../../tests/tools/common.sh"

packages=()
command -v g++ >/dev/null || packages+=(g++)
# Debian appends the version to the name.
if ! compgen -c clang++ >/dev/null; then
    command -v apt-get >/dev/null || die "clang++ is missing: install clang and libclang"
    apt_get update
    packages+=("$(apt-cache pkgnames clang- | grep -xE 'clang-[0-9]+' | sort -V | tail -n 1)") ||
        die "apt offers no clang-<version>: install clang and libclang"
fi
[ ${#packages[@]} = 0 ] || apt_install "${packages[@]}"
