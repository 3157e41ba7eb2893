#!/usr/bin/env bash
# `make fix`: regenerates generated files, applies clippy's suggestions, and formats the code.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
cargo run --quiet --package metastore-proto-codegen
cargo run --quiet --package metastore-operator-api --bin crdgen -- .
# Copied, because Flux drops symlinks from charts.
cp crds/*.yaml charts/metastore-operator/files/crds/
METASTORE_WRITE_PAGES=1 cargo test --quiet --package metastore-tests --test tidy generated
cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
cargo fmt --all
# These packages are not in the workspace.
cargo fmt --manifest-path tests/fuzz/Cargo.toml
cargo fmt --manifest-path examples/rust/Cargo.toml
"$(.ci/scripts/tool.sh prettier)" --log-level warn --write server/crates/gateway/ui/*.js
"$(.ci/scripts/tool.sh rumdl)" fmt --silent .
