#!/usr/bin/env bash
# Builds the fuzz targets with the stable toolchain. LLVM's coverage pass needs no unstable flags.
# Only the sanitizers do, and they find little in safe Rust.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=/dev/null
source .ci/scripts/environment.sh
cd tests/fuzz
# Use the same dependency versions as the server.
cp ../../Cargo.lock .
export RUSTFLAGS="--cfg fuzzing -Ccodegen-units=1 \
-Cpasses=sancov-module \
-Cllvm-args=-sanitizer-coverage-level=4 \
-Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
-Cllvm-args=-sanitizer-coverage-pc-table \
-Cllvm-args=-sanitizer-coverage-trace-compares"
# An explicit target keeps build scripts and proc macros from being instrumented.
cargo build --bins --target-dir target --target "$(rustc -vV | sed -n 's/^host: //p')" "$@"
