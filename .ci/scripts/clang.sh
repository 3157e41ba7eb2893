#!/usr/bin/env bash
# Installs the C++ compilers if they are missing. clang compiles RocksDB, bindgen reads its header
# with libclang, and g++ provides the C++ library.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../../tests/tools/common.sh"

packages=()
command -v g++ >/dev/null || packages+=(g++)
# Debian appends the version to the name.
if ! compgen -c clang++ >/dev/null; then
    # The newest one, if apt's lists can be fetched or are there already. Otherwise the default one.
    apt_get update 2>/dev/null || true
    newest=$(apt-cache pkgnames clang- 2>/dev/null | grep -xE 'clang-[0-9]+' | sort -V | tail -n 1) || true
    packages+=("${newest:-clang}")
fi
[ ${#packages[@]} = 0 ] || apt_install "${packages[@]}"
