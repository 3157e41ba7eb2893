#!/usr/bin/env bash
# Makes sure that there is a cargo new enough for this repository, and prints its directory if that
# may not be first in PATH. The user's default toolchain is neither switched nor updated.
#
# With PINNED_RUST=1, only the pinned version will do. `make check` and the workflows set that, so
# that a new lint or warning in the next Rust cannot stop a release.
#
# It installs only through package managers: rustup if present, or else the `rustup` package of
# Debian 13, Ubuntu 24.04 and later. It never pipes a downloaded script into a shell. If neither is
# available, as on Debian 12, it prints instructions.
set -euo pipefail
export RUSTUP_AUTO_INSTALL=0

readonly pinned=1.100.1

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
minimum=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
home_bin=${CARGO_HOME:-$HOME/.cargo}/bin

SAY_AS=rust
source "$root/tests/tools/common.sh"

# is_suitable CARGO
is_suitable() {
    local version
    version=$("$1" --version 2>/dev/null | awk '{print $2}') || return 1

    if [ -n "${PINNED_RUST:-}" ]; then
        [ "$version" = "$pinned" ]
    else
        [ -n "$version" ] && [ "$(printf '%s\n' "$minimum" "$version" | sort -V | head -n 1)" = "$minimum" ]
    fi
}

if is_suitable cargo; then
    # rustup selects a toolchain by the current directory, and some tools are built in the cache.
    [ -z "${PINNED_RUST:-}" ] || echo "$(rustc --print sysroot)/bin"
    exit 0
fi
if is_suitable "$home_bin/cargo"; then
    say "to run cargo yourself, put $home_bin first in PATH"
    echo "$home_bin"
    exit 0
fi

required="$minimum or newer"
[ -z "${PINNED_RUST:-}" ] || required=$pinned
say "this needs Rust $required; found: $(cargo --version 2>/dev/null || echo none)"

# Debian 12 has no package of rustup, and its packages of Rust are too old.
if ! rustup=$(command -v rustup || command -v "$home_bin/rustup") &&
    ! grep -qsx VERSION_CODENAME=bookworm /etc/os-release; then
    if apt_install rustup; then
        rustup=$(command -v rustup)
    elif command -v cargo >/dev/null; then
        # The package conflicts with that of cargo, and apt_install removes no package.
        say "that command replaces the packages cargo and rustc."
    fi
fi

if [ -z "$rustup" ]; then
    say "you can install rustup from https://rustup.rs, which needs no root and removes nothing:"
    echo "  curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh" >&2
    exit 1
fi

# If the toolchain is installed and suitable, selects it for this directory, so that plain cargo and
# rust-analyzer use it too. Then prints its directory and exits.
try_toolchain() {
    local cargo
    if cargo=$("$rustup" which --toolchain "$1" cargo 2>/dev/null) && is_suitable "$cargo"; then
        "$rustup" override set --path "$root" "$1" >&2
        dirname "$cargo"
        exit 0
    fi
}

try_toolchain stable
try_toolchain "$pinned"

say "installing the toolchain $pinned with rustup; if you have a default toolchain, it stays as it is"
install=("$rustup" toolchain install "$pinned" --no-self-update --profile minimal --component "clippy,rustfmt")
! "${install[@]}" >&2 || try_toolchain "$pinned"

say "could not install it. Run this, and try again:"
echo "  ${install[*]}" >&2
exit 1
