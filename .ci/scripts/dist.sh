#!/usr/bin/env bash
# `make dist`: writes the files of a release into target/dist: an archive, a Debian package, images, the list of the crates
# in them, and checksums. docs/contributing.md says when two builds are equal.
#
#   .ci/scripts/dist.sh
#   PROGRAMS=FOLDER .ci/scripts/dist.sh     packs programs that are there, to try a change of the packages
set -euo pipefail

say() { echo "dist: $*" >&2; }

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo -n "$@"; fi
}

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source .ci/scripts/environment.sh "$([ -n "${PROGRAMS:-}" ] && echo dev || echo release)"
if ! { command -v help2man && command -v jq && command -v dpkg-shlibdeps; } >/dev/null; then
    say "installing help2man, jq and dpkg-dev"
    as_root apt-get update -qq >&2
    as_root apt-get install -y -qq --no-install-recommends help2man jq dpkg-dev >&2
fi
cargo_deb=$(.ci/scripts/tool.sh cargo-deb)

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
name=metastore-$version-linux-$(dpkg --print-architecture)
packages=(--package metastore-server --package metastorectl --package metastoreutl --package metastore-history --package metastore-operator)
export SOURCE_DATE_EPOCH METASTORE_GIT_SHA
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
METASTORE_GIT_SHA=$(git describe --always --exclude='*' --abbrev=12 --dirty)

if [ -z "${PROGRAMS:-}" ]; then
    # Without the folders of this machine, the same sources give the same programs everywhere.
    for folder in "$PWD=/metastore" "$target=/metastore/target" "${CARGO_HOME:-$HOME/.cargo}=/cargo"; do
        export RUSTFLAGS="${RUSTFLAGS:-} --remap-path-prefix=$folder" CFLAGS="${CFLAGS:-} -ffile-prefix-map=$folder"
    done
    say "building the programs of $METASTORE_GIT_SHA"
    # It embeds SOURCE_DATE_EPOCH, and cargo does not notice that this has changed.
    cargo clean --release --package age
    # The packages have no debug information.
    CARGO_PROFILE_RELEASE_DEBUG=false cargo build --release --locked --bins "${packages[@]}"
    PROGRAMS=$target/release
fi

umask 022
rm -rf "$target/dist"
mkdir -p "$target/dist"
PROGRAMS=$PROGRAMS .ci/scripts/images.sh "$target/dist/$name-images.tar"

# Below `release`, because cargo-deb finds files there, whatever the target folder is called.
say "making the archive"
tree=$target/release/package
rm -rf "$tree"
mkdir -p "$tree"/{bin,lib/{systemd/system,sysusers.d},share/{doc/metastore,man/man1}} \
    "$tree"/share/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
# add PROGRAM DESCRIPTION: with its manual page, made from its --help.
add() {
    strip --strip-debug -o "$tree/bin/$1" "$PROGRAMS/$1"
    help2man --no-info --no-discard-stderr --version-string "$version" --name "$2" "$tree/bin/$1" |
        gzip -9 --no-name >"$tree/share/man/man1/$1.1.gz"
}
add metastore "a replicated key-value store with the API of etcd"
add metastorectl "command line client of MetaStore and etcd"
add metastoreutl "works on snapshots and data directories of MetaStore"
add metastore-history "brings deleted keys back into MetaStore or etcd, and keeps their history"
add kubectl-metastore "plugin of kubectl for clusters of MetaStore"
for program in metastorectl metastoreutl metastore-history; do
    "$tree/bin/$program" completion bash >"$tree/share/bash-completion/completions/$program"
    "$tree/bin/$program" completion zsh >"$tree/share/zsh/site-functions/_$program"
    "$tree/bin/$program" completion fish >"$tree/share/fish/vendor_completions.d/$program.fish"
done
cp server/metastore/package/metastore.service "$tree/lib/systemd/system/"
cp server/metastore/package/metastore.sysusers "$tree/lib/sysusers.d/metastore.conf"
cp LICENSE CHANGELOG.md examples/metastore.yml "$tree/share/doc/metastore/"

# The crates in the programs: name, version and licence.
crates=$(cargo tree --locked --edges normal,no-proc-macro --prefix none --format '{p}|{l}' "${packages[@]}" |
    sed -e '/^$/d' -e '/(\//d' -e 's/ (\*)$//' | sort --unique)
# Most licences ask that their text comes with the programs.
while IFS='|' read -r crate _; do
    echo "==== ${crate/ v/ }"
    find "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"${crate/ v/-}" -maxdepth 3 -type f -regextype egrep \
        -iregex '.*/(unlicense|licen[cs]e|copying|copyright|notice)[^/]*' -print0 | sort --zero-terminated | xargs -0 --no-run-if-empty cat
done <<<"$crates" | gzip -9 --no-name >"$tree/share/doc/metastore/LICENSE.libraries.gz"
# cargo-cyclonedx would write a file for each crate of the workspace, with the folders of this machine.
jq --raw-input --slurp --arg version "$version" '{
    bomFormat: "CycloneDX", specVersion: "1.6", version: 1,
    metadata: {component: {type: "application", name: "metastore", version: $version}},
    components: [scan("(\\S+) v(\\S+)\\|(.*)") | {
        type: "library", name: .[0], version: .[1], purl: "pkg:cargo/\(.[0])@\(.[1] | @uri)",
        licenses: [{expression: (.[2] | gsub("/"; " OR "))}]}]
}' <<<"$crates" >"$target/dist/$name.cdx.json"

tar --create --directory "$tree" --transform "s,^\.,$name," --sort=name --mtime="@$SOURCE_DATE_EPOCH" \
    --owner=0 --group=0 --numeric-owner . | gzip -9 --no-name >"$target/dist/$name.tar.gz"
"$cargo_deb" deb --no-build --no-strip --locked --package metastore-server --output "$target/dist/"

cd "$target/dist"
sha256sum -- * >"$name.sha256"
say "$target/dist has these files:"
ls -sh >&2
