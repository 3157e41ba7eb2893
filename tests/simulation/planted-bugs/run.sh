#!/usr/bin/env bash
# `make planted-bugs`: applies each patch of this directory to a copy of the working tree, and
# counts the seeds until the simulation fails. Each patch introduces one bug. Exits with 1 if the
# simulation misses a bug.
#
#   BUGS="forget-the-vote …"   default: all
#   SEEDS=30                   the maximum number of seeds per bug; the default matches CI
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
patches=$PWD/tests/simulation/planted-bugs
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/planted-bugs")
rm -rf "$work/tree"
mkdir -p "$work/tree"
git ls-files -z --cached --others --exclude-standard | tar --null --ignore-failed-read -cT - | tar -xC "$work/tree"
cd "$work/tree"
# An interrupted run may have left a buggy build that is newer than the sources. Force a rebuild.
sed -n 's|^+++ b/||p' "$patches"/*.patch | xargs touch
export CARGO_TARGET_DIR=$work/target

simulate() { SEED=$1 SEEDS=$2 cargo test --workspace --test simulation -- --ignored --nocapture explore >"$work/$3.log" 2>&1; }

status=0
failing_seeds=()
printf '%-32s %8s  %s\n' bug seeds violation
for bug in ${BUGS:-$(basename -s .patch "$patches"/*.patch)}; do
    patch --quiet --no-backup-if-mismatch -p1 <"$patches/$bug.patch"
    if simulate 1 "${SEEDS:-30}" "$bug"; then
        printf '%-32s %8s\n' "$bug" SURVIVED
        status=1
    else
        seed=$(sed -n 's/^Seed \([0-9]*\) failed.*/\1/p' "$work/$bug.log")
        violation=$(sed -n "/is stuck/d; s/^seed $seed: trace [^:]*: //p" "$work/$bug.log")
        [ -n "$violation" ] || { echo "$bug: the simulation failed without a violation; see $work/$bug.log" >&2; exit 1; }
        printf '%-32s %8s  %.160s\n' "$bug" "$seed" "$violation"
        failing_seeds+=("$seed")
    fi
    patch --quiet --no-backup-if-mismatch -p1 --reverse <"$patches/$bug.patch"
done

# Control run: the failing seeds must pass on the unpatched tree.
for seed in $(printf '%s\n' "${failing_seeds[@]}" | sort -u); do
    simulate "$seed" 1 control || { echo "seed $seed fails without a planted bug; see $work/control.log" >&2; exit 1; }
done
exit "$status"
