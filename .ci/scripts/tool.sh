#!/usr/bin/env bash
# Prints the path of a tool, building it once into the user's cache. Versions are pinned, except for
# ShellCheck, which comes from the distribution. The workflows name theirs, and so get version 0.9.
#
#   .ci/scripts/tool.sh NAME
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../../tests/tools/common.sh"

case ${1:-} in
cargo-deny) version=0.22.3 ;;
mdbook) version=0.5.4 ;;
actionlint) version=1.7.12 go_package=github.com/rhysd/actionlint/cmd/actionlint ;;
kind) version=0.33.0 go_package=sigs.k8s.io/kind ;;
prettier) version=3.10.3 npm_package=prettier ;;
rumdl) version=0.2.75 npm_package=rumdl ;;
oxlint) version=1.101.0 npm_package=oxlint ;;
tsc) version=7.1.2 npm_package=typescript ;;
ruff) version=0.17.9 python_package=ruff ;;
mypy) version=2.5.0 python_package=mypy ;;
shellcheck)
    command -v shellcheck >/dev/null || apt_install shellcheck
    command -v shellcheck
    exit
    ;;
*) die "there is no tool '${1:-}'" ;;
esac

directory=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/$1-$version
if [ ! -x "$directory/bin/$1" ]; then
    echo "tool: building $1 $version once; this takes a few minutes" >&2
    if [ -n "${npm_package:-}" ]; then
        command -v npm >/dev/null || apt_install npm
        npm install --silent --global --prefix "$directory" "$npm_package@$version" >&2
    elif [ -n "${python_package:-}" ]; then
        pip_install "$directory" "$python_package==$version"
    elif [ -n "${go_package:-}" ]; then
        go=$("$(dirname "${BASH_SOURCE[0]}")/../../tests/tools/go.sh")
        GOBIN=$directory/bin "$go" install "$go_package@v$version" >&2
    else
        # These tools run for seconds, so optimising them takes longer than it saves.
        # Use a separate target directory: using the workspace's would force a rebuild of all our
        # crates.
        CARGO_PROFILE_DEV_DEBUG=false CARGO_TARGET_DIR="$directory/target" cargo install --quiet --debug --locked --version "$version" --root "$directory" "$1" >&2
        rm -rf "$directory/target"
    fi
fi
echo "$directory/bin/$1"
