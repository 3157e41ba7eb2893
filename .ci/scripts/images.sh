#!/usr/bin/env bash
# `make images`: builds the server and operator images. Writes one archive that Docker, kind,
# minikube, k3s and containerd can load. No container engine is needed: an image has only the
# binaries and their shared libraries.
#
#   .ci/scripts/images.sh                    builds unoptimised binaries, and writes target/images.tar
#   PROFILE=release .ci/scripts/images.sh    builds optimised ones
#   BIN_DIR=DIR .ci/scripts/images.sh FILE   takes the binaries from DIR, and writes FILE
#   QUIET=1                                  does not explain how to load the archive
set -euo pipefail

# The UID that the operator and its Pods run as.
readonly nonroot=65532

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
SAY_AS=images
source tests/tools/common.sh

target=${CARGO_TARGET_DIR:-target}
archive=${1:-$target/images.tar}
.ci/scripts/prerequisites.sh images
[ -n "${BIN_DIR:-}" ] || BIN_DIR=$(.ci/scripts/binaries.sh)
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Fixed order, timestamps and ownership make the archives reproducible.
tar=(tar --create --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner)

# copy ROOT FILE…: copies host files to the same paths under ROOT.
copy() { cp --dereference --parents --target-directory "$@"; }

# add_package ROOT PACKAGE: records a Debian package where vulnerability scanners look for it in
# distroless images.
add_package() {
    dpkg-query --status "$2" >"$1/var/lib/dpkg/status.d/${2%:*}"
    [ ! -e "/usr/share/doc/${2%:*}/copyright" ] || copy "$1" "/usr/share/doc/${2%:*}/copyright"
}

# add_library ROOT FILE
add_library() {
    local owner
    copy_library "$1" "$2"

    # dpkg may list a library under /lib or under /usr/lib.
    if owner=$(dpkg-query --search "*$(realpath "$2" | sed 's|^/usr||')" 2>/dev/null); then
        add_package "$1" "${owner%%: *}"
    else
        say "$2 is not from a Debian package, so vulnerability scanners will overlook it"
    fi
}

# build_root_filesystem NAME BINARY…
build_root_filesystem() {
    local root=$work/$1 binary library
    shift
    mkdir -p "$root"/{etc,tmp,usr/local/bin,var/lib/{dpkg/status.d,etcd,metastore}}
    chmod 1777 "$root/tmp"
    chmod 0777 "$root"/var/lib/{etcd,metastore}
    for binary in "$@"; do
        # Keep function names, for profiles and backtraces.
        strip --strip-debug -o "$root/usr/local/bin/$binary" "$BIN_DIR/$binary"
    done
    # Also copy the NSS modules: an older glibc loads them at run time, so ldd does not list them.
    for library in $(ldd "$root"/usr/local/bin/* | grep -oP '^\s.*?\K/\S+' | sort -u) /lib/*-linux-gnu/libnss_{dns,files}.so.2; do
        [ ! -e "$library" ] || add_library "$root" "$library"
    done
    # Backups need the root CAs to connect to object stores.
    copy "$root" /etc/ssl/certs/ca-certificates.crt /etc/os-release /etc/debian_version
    add_package "$root" ca-certificates
    printf '%s\n' root:x:0:0::/:/sbin/nologin "nonroot:x:$nonroot:$nonroot::/:/sbin/nologin" >"$root/etc/passwd"
    printf '%s\n' root:x:0: "nonroot:x:$nonroot:" >"$root/etc/group"
    echo "hosts: files dns" >"$root/etc/nsswitch.conf"
}

# write_image NAME DESCRIPTION CONFIG: writes an image's layer and configuration. CONFIG holds extra
# JSON fields for the configuration.
write_image() {
    local name=$1 label=org.opencontainers.image layer origin=
    [ -z "${METASTORE_GIT_SHA:-}" ] || origin+=", \"$label.revision\": \"$METASTORE_GIT_SHA\""
    [ -z "${GITHUB_REPOSITORY:-}" ] || origin+=", \"$label.source\": \"${GITHUB_SERVER_URL:-https://github.com}/$GITHUB_REPOSITORY\""

    "${tar[@]}" --file "$work/$name.tar" --directory "$work/$name" .
    layer=$(sha256sum "$work/$name.tar" | cut -d' ' -f1)
    cat >"$work/$name.json" <<JSON
{"architecture": "$(dpkg --print-architecture)", "os": "linux",
 "config": {"Env": ["PATH=/usr/local/bin"], $3,
  "Labels": {"$label.title": "$name", "$label.description": "$2",
   "$label.version": "$version", "$label.licenses": "Apache-2.0"$origin}},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$layer"]}}
JSON
    echo "{\"Config\": \"$name.json\", \"RepoTags\": [\"$name:$version\"], \"Layers\": [\"$name.tar\"]}" >>"$work/list"
    say "$name:$version: $(du --apparent-size --block-size=M "$work/$name.tar" | cut -f1)"
}

# A drop-in replacement for etcd's image, with the same commands, working directory and user. It
# runs as root, because only root can read kubeadm's TLS keys and data directory.
build_root_filesystem metastore metastore metastorectl metastoreutl
# The etcd names are the real files, because installers copy them out of the image without following
# symlinks.
for suffix in "" ctl utl; do
    mv "$work/metastore/usr/local/bin/"{metastore,etcd}"$suffix"
    ln -s "etcd$suffix" "$work/metastore/usr/local/bin/metastore$suffix"
done
write_image metastore "Distributed key-value store with etcd's API" \
    '"User": "0", "Cmd": ["/usr/local/bin/etcd"], "WorkingDir": "/var/lib/etcd", "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}}'

build_root_filesystem metastore-operator metastore-operator kubectl-metastore metastoreutl metastore-history
write_image metastore-operator "Kubernetes operator for MetaStore" \
    "\"User\": \"$nonroot:$nonroot\", \"Entrypoint\": [\"/usr/local/bin/metastore-operator\"], \"WorkingDir\": \"/var/lib/metastore\""

echo "[$(paste --serial --delimiters=, "$work/list")]" >"$work/manifest.json"
mkdir -p "$(dirname "$archive")"
"${tar[@]}" --file "$archive" --directory "$work" manifest.json metastore{,-operator}.{json,tar}

[ -z "${QUIET:-}" ] || exit 0
say "wrote $archive. Load it with one of these:"
cat >&2 <<TEXT
  docker load --input $archive
  kind load image-archive $archive
  minikube image load $archive
  sudo k3s ctr images import $archive
  sudo ctr --namespace k8s.io images import $archive
TEXT
