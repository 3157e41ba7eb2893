# Sourced by the Makefile's recipes. Installs Rust and the C++ compilers if they are missing, and
# makes sure that cargo is in PATH. Cargo needs no other variable.
# shellcheck shell=bash

"$(dirname "${BASH_SOURCE[0]}")/prerequisites.sh" build || exit 1
"$(dirname "${BASH_SOURCE[0]}")/clang.sh" || exit 1

# Tests that run many members in one process need more than the 1,024 open files that a login shell
# usually allows.
ulimit -Sn "$(ulimit -Hn)" 2>/dev/null || true

# A freshly installed cargo may not be in this shell's PATH yet.
_cargo_dir=$("$(dirname "${BASH_SOURCE[0]}")/rust.sh") || exit 1
[ -z "$_cargo_dir" ] || export PATH="$_cargo_dir:$PATH"
unset _cargo_dir
