#!/usr/bin/env bash
# Runs a test program with its arguments, unless it has passed since it was compiled and its other inputs are the same.
# cargo calls it in the folder of the program's package, with these inputs in METASTORE_TEST_INPUTS.
set -euo pipefail

if [[ ${1##*/} == members-* ]]; then
    echo "test: these run beside the others, and their results come last"
    exit
fi
# These tests use the programs of other packages, and read the source.
[[ $PWD != */tests ]] || exec "$@"

passed=$1.passed
if [ "$passed" -nt "$1" ] && [ "$(cat "$passed")" = "$METASTORE_TEST_INPUTS" ]; then
    # The operator's tests of users start the server.
    [[ $PWD != */operator ]] || exec "$@" users::
    echo "test: passed already, and nothing has changed"
    exit
fi
"$@"
echo "$METASTORE_TEST_INPUTS" > "$passed"
