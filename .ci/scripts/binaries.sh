#!/usr/bin/env bash
# Builds all programs for the images and the end-to-end tests, and prints their directory.
# PROFILE=release builds optimised ones.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
profile=${PROFILE:-dev}
source .ci/scripts/environment.sh

targets=(--bin={metastore,metastorectl,metastoreutl,metastore-history}
    --bin={metastore-operator,kubectl-metastore,check-history})
# With a test among the targets, cargo selects the features of `make test`, and shares its build.
[ "$profile" != dev ] || targets+=(--test=version)

cargo build --profile "$profile" --workspace "${targets[@]}" >&2
realpath "${CARGO_TARGET_DIR:-target}/${profile/dev/debug}"
