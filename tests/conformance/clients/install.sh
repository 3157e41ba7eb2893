#!/usr/bin/env bash
# Fetches a client library and its tests from its package registry into the cache directory, and
# prints that directory. Usage: install.sh SUITE
set -euo pipefail

# For the Rust crate, which needs protoc.
PROTOC_PACKAGE=grpcio-tools==1.86.1

suite=$1
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$here/../../..
checksum=$(cd "$here" && cat install.sh node-etcd3/* python/*.* "$root/examples/rust/Cargo.lock" | cksum)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/client-suites
directory=$cache/$suite-${checksum// /-}

source "$root/tests/tools/common.sh"

# The first requirement is the library. Its tests are only in the source distribution.
install_python() {
    local library
    library=$(head -n 1 "$here/python/$suite.txt")
    pip_install venv -r "$here/python/$suite.txt"
    venv/bin/pip download --quiet --disable-pip-version-check --no-deps --no-binary "${library%==*}" "$library"
    mkdir source
    tar -xzf ./*.tar.gz -C source --strip-components=1
    cp "$here/python/same_examples.py" source
    # These tests call etcdctl by the path that it has in the project's own CI. They also parse its
    # stderr, where it now warns about ETCDCTL_API.
    [[ $suite != pyetcd ]] || sed -i 's|/tmp/etcd-download-test/||; /ETCDCTL_API/d' source/tests/*.py
}

# Only older releases include the tests. Run them against the current library.
install_node() {
    command -v npm >/dev/null || die "npm is missing: install Node.js 26, and try again"
    command -v openssl >/dev/null || apt_install openssl
    cp "$here"/node-etcd3/* .
    npm ci --silent --no-audit --no-fund
    cp -r node_modules/etcd3-with-tests/lib/src/test node_modules/etcd3/lib/

    # No release includes the tests' certificates. One self-signed certificate is also the CA.
    mkdir -p node_modules/etcd3/src/test/certs/{certs,private}
    cd node_modules/etcd3/src/test/certs
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 3650 \
        -subj /CN=etcd0.localhost -addext subjectAltName=DNS:localhost,IP:127.0.0.1 \
        -keyout private/etcd0.localhost.key -out certs/etcd0.localhost.crt
    cp certs/etcd0.localhost.crt certs/ca.crt
}

# The version is the one that the Rust example uses. The crate includes its own lock file.
install_rust() {
    local cargo_dir manifest
    command -v jq >/dev/null || apt_install jq
    cargo_dir=$("$root/.ci/scripts/rust.sh")
    PATH=${cargo_dir:+$cargo_dir:}$PATH
    manifest=$(cargo metadata --quiet --locked --format-version=1 --manifest-path "$root/examples/rust/Cargo.toml" |
        jq --raw-output '.packages[] | select(.name == "etcd-client").manifest_path')
    cp -r "$(dirname "$manifest")" source

    pip_install venv "$PROTOC_PACKAGE"
    printf '#!/bin/sh\nexec "%s/venv/bin/python" -m grpc_tools.protoc "$@"\n' "$PWD" >protoc
    chmod +x protoc
    mkdir tests
    PROTOC=$PWD/protoc RUSTFLAGS='' CARGO_PROFILE_DEV_DEBUG=false cargo test --quiet --locked --no-run \
        --manifest-path source/Cargo.toml --target-dir target --test client --test namespace --message-format=json-render-diagnostics |
        jq --raw-output '.executable // empty' | xargs -d '\n' cp -t tests
    rm -rf source target venv protoc
}

mkdir -p "$cache"
exec 9>"$cache/$suite.lock"
flock 9
if [[ ! -f $directory/.installed ]]; then
    say "installing $suite"
    rm -rf "$directory"
    mkdir "$directory"
    cd "$directory"
    case $suite in
        node-etcd3) install_node ;;
        rust-etcd-client) install_rust ;;
        *) install_python ;;
    esac >&2
    touch "$directory/.installed"
    find "$cache" -maxdepth 1 -type d -name "$suite-*" ! -path "$directory" -mtime +14 -exec rm -rf {} +
fi
echo "$directory"
