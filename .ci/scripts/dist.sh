#!/usr/bin/env bash
# `make dist`: builds the release artifacts into target/dist: a tarball, Debian packages, images,
# Helm charts, a manifest for `kubectl apply`, an SBOM and checksums. docs/contributing.md says when
# a build is reproducible.
#
#   .ci/scripts/dist.sh
#   BIN_DIR=DIR .ci/scripts/dist.sh        packages existing binaries, to test a packaging change
#   REGISTRY=ghcr.io/OWNER                  the image registry in the charts and the manifest [default: none]
#   MAINTAINER='Name <address>'             the maintainer of the Debian packages [default: the author of the last commit]
set -euo pipefail

SAY_AS=dist
source "$(dirname "${BASH_SOURCE[0]}")/../../tests/tools/common.sh"

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source .ci/scripts/environment.sh
ensure_packages help2man=help2man jq=jq dh=debhelper pip3=python3-pip qemu-x86_64=qemu-user

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
name=metastore-$version-linux-$(dpkg --print-architecture)
packages=(--package metastore-server --package metastorectl --package metastoreutl --package metastore-history --package metastore-operator)
export SOURCE_DATE_EPOCH METASTORE_GIT_SHA
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
METASTORE_GIT_SHA=$(git describe --always --exclude='*' --abbrev=12 --dirty)

if [ -z "${BIN_DIR:-}" ]; then
    # Remap local paths to make the build reproducible.
    for mapping in "$PWD=/metastore" "$target=/metastore/target" "${CARGO_HOME:-$HOME/.cargo}=/cargo"; do
        export RUSTFLAGS="${RUSTFLAGS:-} --remap-path-prefix=$mapping" CFLAGS="${CFLAGS:-} -ffile-prefix-map=$mapping"
    done
    .ci/scripts/portability.sh libraries "$target/static-libraries"
    RUSTFLAGS+=" -L native=$target/static-libraries"
    say "building $METASTORE_GIT_SHA"
    # The age crate embeds SOURCE_DATE_EPOCH, and cargo does not rebuild it when the variable
    # changes.
    cargo clean --release --package age
    cargo build --release --locked --bins "${packages[@]}"
    cargo rustc --release --locked --package metastorectl --bin metastorectl -- -C target-feature=+crt-static
    BIN_DIR=$target/release
    .ci/scripts/portability.sh check "$BIN_DIR"/{metastore{,ctl,utl,-history,-operator},kubectl-metastore}
fi

umask 022
rm -rf "$target/dist"
mkdir -p "$target/dist"
BIN_DIR=$BIN_DIR .ci/scripts/images.sh "$target/dist/$name-images.tar"

say "creating the tarball"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tree=$work/tree
mkdir -p "$tree"/{bin,lib/{systemd/system,sysusers.d},share/{doc/metastore,man/man1}} \
    "$tree"/share/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
# man_pages DESCRIPTION BINARY [SUBCOMMAND…]: a man page from --help, and one for each subcommand
# that it lists.
man_pages() {
    local description=$1 page subcommand
    shift
    page=$(IFS=- && echo "$*")
    help2man --no-info --no-discard-stderr --version-string "$version" --name "$description" --help-option "${*:2} --help" "$tree/bin/$1" |
        sed -e "s/^\.TH [^ ]*/.TH ${page^^}/" -e "/^\.SH NAME/{n;s/^[^ ]*/$page/}" | gzip -9 --no-name >"$tree/share/man/man1/$page.1.gz"
    "$tree/bin/$1" "${@:2}" --help 2>&1 | sed -nE '/[Cc]ommands:$/,/^$/ s/^  ([a-z][a-z-]*( [a-z-]+)*)  +([^.]*).*/\1|\3/p' |
        while IFS='|' read -r subcommand description; do
            # shellcheck disable=SC2086 # A subcommand may have several words.
            [ "$subcommand" = help ] || man_pages "$description" "$@" $subcommand </dev/null
        done
}
# add_binary BINARY DESCRIPTION
add_binary() {
    strip --strip-debug -o "$tree/bin/$1" "$BIN_DIR/$1"
    man_pages "$2" "$1"
}
add_binary metastore "distributed key-value store with etcd's API"
add_binary metastorectl "command line client for MetaStore and etcd"
add_binary metastoreutl "offline tool for snapshots and data directories"
add_binary metastore-history "undo and point-in-time recovery for MetaStore and etcd"
add_binary kubectl-metastore "kubectl plugin for MetaStore clusters"
for binary in metastorectl metastoreutl metastore-history; do
    "$tree/bin/$binary" completion bash >"$tree/share/bash-completion/completions/$binary"
    "$tree/bin/$binary" completion zsh >"$tree/share/zsh/site-functions/_$binary"
    "$tree/bin/$binary" completion fish >"$tree/share/fish/vendor_completions.d/$binary.fish"
done
cp server/metastore/package/metastore.service "$tree/lib/systemd/system/"
cp server/metastore/package/metastore.sysusers "$tree/lib/sysusers.d/metastore.conf"
.ci/scripts/package-docs.sh "$tree/share/doc/metastore"
cp LICENSE CHANGELOG.md server/metastore/package/metastore.default "$tree/share/doc/metastore/"

# The linked crates: name, version and licence.
crates=$(cargo tree --locked --edges normal,no-proc-macro --prefix none --format '{p}|{l}' "${packages[@]}" |
    sed -e '/^$/d' -e '/(\//d' -e 's/ (\*)$//' | sort --unique)
# Most licences require their text to be distributed with the binaries.
while IFS='|' read -r crate _; do
    echo "==== ${crate/ v/ }"
    find "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"${crate/ v/-}" -maxdepth 3 -type f -regextype egrep \
        -iregex '.*/(unlicense|licen[cs]e|copying|copyright|notice)[^/]*' -print0 | sort --zero-terminated | xargs -0 --no-run-if-empty cat
done <<<"$crates" | gzip -9 --no-name >"$tree/share/doc/metastore/LICENSE.libraries.gz"
# Generate the SBOM. cargo-cyclonedx is unsuitable: it writes one file per workspace crate, and
# embeds local paths.
jq --raw-input --slurp --arg version "$version" '{
    bomFormat: "CycloneDX", specVersion: "1.6", version: 1,
    metadata: {component: {type: "application", name: "metastore", version: $version}},
    components: [scan("(\\S+) v(\\S+)\\|(.*)") | {
        type: "library", name: .[0], version: .[1], purl: "pkg:cargo/\(.[0])@\(.[1] | @uri)",
        licenses: [{expression: (.[2] | gsub("/"; " OR "))}]}]
}' <<<"$crates" >"$target/dist/$name.cdx.json"

tar --create --directory "$tree" --transform "s,^\.,$name," --sort=name --mtime="@$SOURCE_DATE_EPOCH" \
    --owner=0 --group=0 --numeric-owner . | gzip -9 --no-name >"$target/dist/$name.tar.gz"

say "creating the Debian packages"
cp -r server/metastore/package/debian "$tree/"
cp server/metastore/package/metastore.* "$tree/debian/"
cp CHANGELOG.md "$tree/"
maintainer=${MAINTAINER:-$(git log -1 --format='%an <%ae>')}
sed -i "s|@MAINTAINER@|$maintainer|" "$tree/debian/control"
printf 'metastore (%s-1) stable; urgency=medium\n\n  * Upstream release.\n\n -- %s  %s\n' \
    "$version" "$maintainer" "$(date --utc --rfc-email --date="@$SOURCE_DATE_EPOCH")" >"$tree/debian/changelog"
make --directory "$tree" --file debian/rules binary DEB_RULES_REQUIRES_ROOT=no >/dev/null
mv "$work"/*.deb "$target/dist/"

# The charts are the same for all architectures, so only one architecture builds them.
if [ "$(dpkg --print-architecture)" = amd64 ]; then
    say "packaging the charts"
    helm=$(tests/tools/install-kubernetes.sh client)/helm
    cp -r charts "$work/"
    sed -i "s|^  imageRegistry: \"\"|  imageRegistry: \"${REGISTRY:-}\"|" "$work"/charts/*/values.yaml
    sed -i "s|^  image: \"\"|  image: ${REGISTRY:+$REGISTRY/}metastore:$version|" "$work/charts/metastore-cluster/values.yaml"
    find "$work/charts" -exec touch --date="@$SOURCE_DATE_EPOCH" {} +
    for chart in "$work"/charts/*/; do
        "$helm" package "$chart" --destination "$target/dist" >/dev/null
    done
    {
        printf -- '---\napiVersion: v1\nkind: Namespace\nmetadata:\n  name: metastore-system\n'
        "$helm" template metastore-operator "$work/charts/metastore-operator" --namespace metastore-system --skip-tests
    } >"$target/dist/metastore-operator-$version.yaml"
fi

cd "$target/dist"
sha256sum -- * >"$name.sha256"
say "$target/dist has these files:"
ls -sh >&2
