#!/usr/bin/env bash
# Makes sure that there is a cargo new enough for this repository, and prints its directory if that
# is not first in PATH. The user's default toolchain is neither switched nor updated.
#
# It installs only through package managers: rustup if present, or else the `rustup` package of
# Debian 13, Ubuntu 24.04 and later. It never pipes a downloaded script into a shell. If neither is
# available, it prints instructions.
set -euo pipefail
export RUSTUP_AUTO_INSTALL=0

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
minimum=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
home_bin=${CARGO_HOME:-$HOME/.cargo}/bin

SAY_AS=rust
source "$root/tests/tools/common.sh"

is_new_enough() {
    local cargo=$1 version
    version=$("$cargo" --version 2>/dev/null | awk '{print $2}') || return 1
    [ -n "$version" ] && [ "$(printf '%s\n' "$minimum" "$version" | sort -V | head -n 1)" = "$minimum" ]
}

if command -v cargo >/dev/null && is_new_enough cargo; then
    exit 0
fi
if [ -x "$home_bin/cargo" ] && is_new_enough "$home_bin/cargo"; then
    say "to run cargo yourself, put $home_bin first in PATH"
    echo "$home_bin"
    exit 0
fi

apt_has_package() { apt-cache policy "$1" 2>/dev/null | grep -q 'Candidate: [0-9]'; }

give_up() {
    say "cargo $minimum or newer is required; found: $(cargo --version 2>/dev/null || echo none)."
    say "Install it from https://rustup.rs, or with your distribution's rustup package, then run make again."
    exit 1
}

rustup=$(command -v rustup || true)
[ -n "$rustup" ] || { [ -x "$home_bin/rustup" ] && rustup=$home_bin/rustup; } || true
if [ -z "$rustup" ]; then
    command -v apt-get >/dev/null || give_up
    say "Rust is missing: installing the package rustup, and with it a toolchain"
    if ! apt_has_package rustup; then
        as_root apt-get update -qq >&2 || give_up
    fi
    apt_has_package rustup || give_up
    as_root apt-get install -y -qq --no-install-recommends rustup >&2 || give_up
    rustup=$(command -v rustup) || give_up
fi

# If the toolchain is installed and new enough, selects it for this directory, so that plain cargo
# and rust-analyzer use it too. Then prints its directory and exits.
try_toolchain() {
    local cargo
    if cargo=$("$rustup" which --toolchain "$1" cargo 2>/dev/null) && is_new_enough "$cargo"; then
        "$rustup" override set --path "$root" "$1" >&2
        dirname "$cargo"
        exit 0
    fi
}

try_toolchain stable
try_toolchain "$minimum"
# If an outdated "stable" exists, install the minimum version instead, so as not to update the
# user's default.
toolchain=stable
! "$rustup" which --toolchain stable cargo >/dev/null 2>&1 || toolchain=$minimum
say "installing the Rust toolchain $toolchain with rustup; your default toolchain stays as it is"
"$rustup" toolchain install "$toolchain" --no-self-update --profile minimal --component clippy,rustfmt >&2 || give_up
try_toolchain "$toolchain"
give_up
