#!/usr/bin/env bash
# package-docs.sh DIRECTORY: copies the documentation that the packages install. Log messages and
# alerts refer to its pages by their paths.
set -euo pipefail

destination=$(realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
git ls-files -z SECURITY.md docs ':!docs/book.toml' | xargs -0 cp --parents --target-directory "$destination"
cp --parents charts/metastore-operator/files/{dashboard.json,*rules.yaml} "$destination"

# A link to a file that is not packaged, such as an example, becomes its path in the repository.
cd "$destination"
find SECURITY.md docs -name '*.md' -print0 | xargs -0 perl -0777 -i -MFile::Basename -pe '
    s{\[([^\]]*)\]\(([^):#]+)(#[^)]*)?\)}{
        my ($link, $text, $path) = ($&, $1, dirname($ARGV) . "/$2");
        1 while $path =~ s{^\./|[^/.]+/\.\./}{};
        -e $path ? $link : "$text (`$path` in the repository)"
    }ge'
