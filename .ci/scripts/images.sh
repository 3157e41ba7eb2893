#!/usr/bin/env bash
# `make images`: writes one archive with the images of the server and of the operator, which kind, minikube, k3s and
# containerd load without a registry. Docker is not needed: an image is the programs and the libraries that they use.
#
#   .ci/scripts/images.sh                       builds the programs and writes target/images.tar, to try them
#   PROFILE=release .ci/scripts/images.sh       builds them as fast as they get, which takes longer
#   PROGRAMS=FOLDER .ci/scripts/images.sh FILE  takes programs that are there, and writes the archive there
set -euo pipefail

# User of the containers: `nonroot` of distroless images.
readonly user=65532

say() { echo "images: $*" >&2; }

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
target=${CARGO_TARGET_DIR:-target}
archive=${1:-$target/images.tar}
if [ -z "${PROGRAMS:-}" ]; then
    profile=${PROFILE:-dev}
    source .ci/scripts/environment.sh "$profile"
    say "building the programs; the first time takes longer than that of make run"
    cargo build --profile "$profile" --bins --package metastore-server --package metastorectl --package metastoreutl \
        --package metastore-history --package metastore-operator
    PROGRAMS=$target/${profile/dev/debug}
fi
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
case $(uname -m) in
    aarch64) architecture=arm64 ;;
    *) architecture=amd64 ;;
esac
# Another user runs the programs.
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# The same files give the same archive.
tar=(tar --create --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner)

# image NAME PROGRAM…: the first program is what the image starts.
image() {
    local name=$1 root=$work/$1 program library layer
    shift
    mkdir -p "$root"/{etc/ssl/certs,tmp,usr/local/bin,var/lib/metastore}
    chmod 1777 "$root/tmp"
    chmod 0777 "$root/var/lib/metastore"
    for program in "$@"; do
        # The names of functions stay, for profiles.
        strip --strip-debug -o "$root/usr/local/bin/$program" "$PROGRAMS/$program"
        # The loader and the libraries, and what an older libc opens by itself to look names up.
        for library in $(ldd "$PROGRAMS/$program" | grep -o '/[^ ]*') /lib/*-linux-gnu/libnss_{dns,files}.so.2; do
            [ -e "$library" ] || continue
            mkdir -p "$root$(dirname "$library")"
            [ -e "$root$library" ] || cp --dereference "$library" "$root$library"
        done
    done
    echo "nonroot:x:$user:$user::/:/sbin/nologin" >"$root/etc/passwd"
    echo "nonroot:x:$user:" >"$root/etc/group"
    echo "hosts: files dns" >"$root/etc/nsswitch.conf"
    # For stores of backups. A machine without them makes an image without them.
    cp /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/" 2>/dev/null || true
    "${tar[@]}" --file "$work/$name.tar" --directory "$root" .
    layer=$(sha256sum "$work/$name.tar" | cut -d' ' -f1)
    cat >"$work/$name.json" <<JSON
{"architecture": "$architecture", "os": "linux",
 "config": {"User": "$user:$user", "Entrypoint": ["/usr/local/bin/$1"], "Env": ["PATH=/usr/local/bin"], "WorkingDir": "/var/lib/metastore"},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$layer"]}}
JSON
    echo "{\"Config\": \"$name.json\", \"RepoTags\": [\"$name:$version\"], \"Layers\": [\"$name.tar\"]}" >>"$work/list"
    say "$name:$version: $(du --apparent-size --block-size=M "$work/$name.tar" | cut -f1)"
}

image metastore metastore metastorectl metastoreutl
image metastore-operator metastore-operator kubectl-metastore metastoreutl metastore-history
echo "[$(paste --serial --delimiters=, "$work/list")]" >"$work/manifest.json"
mkdir -p "$(dirname "$archive")"
"${tar[@]}" --file "$archive" --directory "$work" manifest.json metastore{,-operator}.{json,tar}

say "$archive is written. Load it with one of these:"
cat >&2 <<TEXT
  kind load image-archive $archive
  minikube image load $archive
  sudo k3s ctr images import $archive
  sudo ctr --namespace k8s.io images import $archive
TEXT
