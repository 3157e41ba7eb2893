#!/usr/bin/env bash
# `make docs`: builds the documentation site into target/book. The site has the layout of the
# repository and includes its files, so the same relative links work in both.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
mdbook=$(.ci/scripts/tool.sh mdbook)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git ls-files -z --cached --others --exclude-standard | xargs -0 cp --parents --target-directory "$work"
cp docs/book.toml "$work"
# mdBook renders only the pages in the index, whose paths must be relative to the root.
sed -e 's|](|](docs/|' -e 's|docs/\.\./||' -e '$G' -e '$a [Index](docs/SUMMARY.md)' docs/SUMMARY.md >"$work/SUMMARY.md"
"$mdbook" build "$work" --dest-dir "$PWD/target/book"
