#!/usr/bin/env bash
# Builds the tools for the black-box tests into the cache directory: etcd, etcdctl and etcdutl from
# their public Go modules, our clientv3-check and x509-cases (tests/integration/go), and the Go
# example (examples/go). Prints their directory on the last line. Checkouts with different Go
# sources get separate directories, but share the etcd binaries.
#
# Safe to run concurrently: it holds a lock while building, and a warm run only compares a checksum.
#
#   METASTORE_TOOLS_JOBS   parallel compilations (default: number of cores)
set -euo pipefail

ETCD_VERSION=3.7.5

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/etcd-$ETCD_VERSION
bin=$cache/bin
checker_sources=$here/../integration/go
example_sources=$here/../../examples/go

# The installation depends only on these scripts and on our Go sources.
checksum=$(cat "$here"/{install,go}.sh "$checker_sources"/{,x509/}*.go "$checker_sources"/{,x509/}go.mod "$example_sources"/* | cksum)
install_dir=$cache/tests-${checksum// /-}
if [[ -f $install_dir/.installed ]]; then
  echo "$install_dir"
  exit 0
fi

source "$here/common.sh"

mkdir -p "$bin" "$install_dir"
exec 9>"$cache/lock"
if ! flock --nonblock 9; then
  say "another process is installing; waiting for it"
  flock 9
fi
if [[ -f $install_dir/.installed ]]; then
  echo "$install_dir"
  exit 0
fi

export GOTOOLCHAIN=local GOFLAGS='-mod=mod -buildvcs=false -trimpath' CGO_ENABLED=0 GOWORK=off
our_go=$("$here/go.sh")
etcd_go=$("$here/go.sh" etcd)
jobs=${METASTORE_TOOLS_JOBS:-$(nproc)}

# build GO DIR BINARY PACKAGE: builds PACKAGE in DIR into the file BINARY, with the toolchain GO.
build() {
  local go=$1 dir=$2 binary=$3 package=$4
  say "building ${binary##*/} from $package"
  (cd "$dir" && nice "$go" build -p "$jobs" -ldflags=-s -o "$binary.new" "$package")
  mv "$binary.new" "$binary"
}

etcd_module=$cache/etcd-module
mkdir -p "$etcd_module"
cat >"$etcd_module/go.mod" <<MODULE
module metastore-oracle

go 1.26.0

require (
	go.etcd.io/etcd/etcdctl/v3 v$ETCD_VERSION
	go.etcd.io/etcd/etcdutl/v3 v$ETCD_VERSION
	go.etcd.io/etcd/server/v3 v$ETCD_VERSION
)

tool (
	go.etcd.io/etcd/etcdctl/v3
	go.etcd.io/etcd/etcdutl/v3
	go.etcd.io/etcd/server/v3
)
MODULE

[[ -x $bin/etcd ]] || build "$etcd_go" "$etcd_module" "$bin/etcd" go.etcd.io/etcd/server/v3
[[ -x $bin/etcdctl ]] || build "$etcd_go" "$etcd_module" "$bin/etcdctl" go.etcd.io/etcd/etcdctl/v3
[[ -x $bin/etcdutl ]] || build "$etcd_go" "$etcd_module" "$bin/etcdutl" go.etcd.io/etcd/etcdutl/v3
# The dependencies of our Go programs are pinned in the source tree, which a test run must not
# modify.
GOFLAGS=${GOFLAGS/-mod=mod/-mod=readonly} build "$our_go" "$checker_sources" "$install_dir/clientv3-check" .
GOFLAGS=${GOFLAGS/-mod=mod/-mod=readonly} build "$etcd_go" "$checker_sources/x509" "$install_dir/x509-cases" .
GOFLAGS=${GOFLAGS/-mod=mod/-mod=readonly} build "$our_go" "$example_sources" "$install_dir/go-example" .

# Avoid a pipe: grep exits after the first line, and etcd would then fail to write the rest.
grep -q "etcd Version: $ETCD_VERSION" <<<"$("$bin/etcd" --version)" || {
  say "the etcd that was built is not $ETCD_VERSION"
  exit 1
}
for binary in etcd etcdctl etcdutl; do
  ln -sfn "../bin/$binary" "$install_dir/$binary"
done
touch "$install_dir/.installed"
# Remove installations that were built from other Go sources and are older than two weeks.
find "$cache" -maxdepth 1 -name 'tests-*' ! -path "$install_dir" -mtime +14 -exec rm -rf {} +
say "installed etcd, etcdctl, etcdutl $ETCD_VERSION and clientv3-check into $install_dir"
echo "$install_dir"
