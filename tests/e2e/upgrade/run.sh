#!/usr/bin/env bash
# `make e2e SUITE=upgrade`: a rolling upgrade from an old build to the working tree and back, under
# load.
#
#   OLD=REVISION   builds this git revision once, in the cache (default: the last release)
#   OLD=FILE       uses this metastore binary
#   BIN_DIR=DIR    upgrades to the metastore in DIR instead of the working tree
set -euo pipefail

[ -z "${BIN_DIR:-}" ] || METASTORE_BIN=$(realpath --canonicalize-existing "$BIN_DIR/metastore")
export METASTORE_BIN

old=${OLD:-}
[ ! -f "$old" ] || old=$(realpath "$old")
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
SAY_AS=upgrade
source tests/tools/common.sh
old=${old:-$(previous_release)}

if [ ! -f "$old" ]; then
    commit=$(git rev-parse --verify "$old^{commit}")
    # Without OLD, that is normal just after a release.
    if [ -n "${OLD:-}" ] && git diff --quiet "$commit" -- Cargo.lock server proto; then
        die "the server is the same in $old: set OLD to an older revision"
    fi
    # Outside the repository, or cargo would apply our configuration to the old revision.
    cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/upgrade
    old=$cache/metastore-$commit
    if [ ! -f "$old" ]; then
        # All revisions share their compiled dependencies. Fresh timestamps make cargo rebuild our
        # crates.
        rm -rf "$cache/source"
        mkdir -p "$cache/source"
        git archive "$commit" | tar --extract --touch --directory "$cache/source"
        (
            cd "$cache/source"
            # shellcheck source=/dev/null
            source .ci/scripts/environment.sh
            cargo build --locked --package metastore-server --bin metastore --target-dir "$cache/target"
        )
        mv "$cache/target/debug/metastore" "$old"
    fi
fi

# shellcheck source=/dev/null
source .ci/scripts/environment.sh
METASTORE_OLD_BIN=$old cargo test --workspace --test integration -- --ignored --nocapture --test-threads=1 upgrade::
