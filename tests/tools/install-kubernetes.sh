#!/usr/bin/env bash
# Installs Kubernetes into the user's cache, once, and prints the directory of the binaries.
#
#   install-kubernetes.sh client          kubectl and helm
#   install-kubernetes.sh control-plane   also kube-apiserver, its controllers and its scheduler
#   install-kubernetes.sh nodes           also kubelet, kube-proxy, kubeadm, CoreDNS, containerd,
#                                         runc and the CNI plugins; needs Debian or Ubuntu
#
# KUBERNETES_FROM selects the origin:
#   conda-forge   prebuilt, with Debian's containerd. The default if micromamba or conda is present
#   source        the newest versions, from their Go modules: twenty minutes and 9 GB of disk
set -euo pipefail

readonly PREBUILT_KUBERNETES=1.34.3 PREBUILT_HELM=4.2.0 PREBUILT_COREDNS=1.8.4
readonly KUBERNETES=1.37.2 HELM=4.3.1 COREDNS=1.15.0 CONTAINERD=2.4.2
# The plugins that the tests use, in the order in which they see a request.
readonly COREDNS_PLUGINS=(bind errors cache kubernetes etcd)

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/common.sh"

conda=$(command -v micromamba || command -v conda || true)
origin=${KUBERNETES_FROM:-$([ -n "$conda" ] && echo conda-forge || echo source)}
cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore
case $origin in
conda-forge) cache+=/kubernetes-$PREBUILT_KUBERNETES-$PREBUILT_HELM-$PREBUILT_COREDNS ;;
source) cache+=/kubernetes-$KUBERNETES-$HELM-$COREDNS$(printf '+%s' "${COREDNS_PLUGINS[@]}")-$CONTAINERD ;;
*) die "KUBERNETES_FROM is '$origin': set it to conda-forge or source" ;;
esac
bin=$cache/bin

case ${1:-} in
client) groups=(client) ;;
control-plane) groups=(client control_plane) ;;
nodes) groups=(client control_plane nodes) ;;
*) die "usage: install-kubernetes.sh client|control-plane|nodes" ;;
esac

# --- prebuilt

# from_conda PACKAGE=VERSION…: copies the packages' programs, which need only the C library.
from_conda() {
  [ -n "$conda" ] || die "micromamba is missing: install it, or set KUBERNETES_FROM=source"
  say "installing $* from conda-forge"
  CONDA_PKGS_DIRS=$work/packages MAMBA_ROOT_PREFIX=$work/mamba CONDA_REGISTER_ENVS=false \
    "$conda" create --yes --quiet --override-channels --channel conda-forge \
    --prefix "$work/environment" "$@" >&2
  cp --dereference --remove-destination "$work"/environment/bin/* "$bin"
}

# from_debian PACKAGE DIRECTORY…: copies the package's programs. Installing it instead would start
# its service, and could remove Docker's containerd.
from_debian() {
  local directory
  say "unpacking the Debian package $1"
  (cd "$work" && apt_download "$1")
  dpkg-deb --extract "$work/$1"_*.deb "$work/$1"
  for directory in "${@:2}"; do
    find "$work/$1$directory" -maxdepth 1 -type f -exec cp --remove-destination -t "$bin" {} +
  done
}

# --- from source

# new_module: enters an empty Go module.
new_module() {
  local go
  go=$("$here/go.sh")
  export PATH=${go%/*}:$PATH GOTOOLCHAIN=local CGO_ENABLED=0 GOWORK=off
  export GOFLAGS='-mod=mod -buildvcs=false -trimpath'
  cd "$(mktemp -d -p "$work")"
  go mod init metastore-tools 2>/dev/null
}

# compile LDFLAGS PACKAGE…
compile() {
  say "building ${*:2}"
  nice go build -p "${METASTORE_TOOLS_JOBS:-$(nproc)}" -ldflags "-s -w $1" -o "$bin/" "${@:2}" >&2
}

# build_kubernetes COMMAND…: k8s.io/kubernetes finds its staging modules through replace directives,
# which other modules do not inherit. So this derives its own from Kubernetes' go.mod.
build_kubernetes() {
  local go_mod flags='' minor=${KUBERNETES#1.} package
  new_module
  go_mod=$(go list -m -f '{{.GoMod}}' "k8s.io/kubernetes@v$KUBERNETES")
  {
    sed -n "s|^\s*\(k8s.io/[a-z0-9-]*\) => ./staging/.*|replace \1 => \1 v0.$minor|p" "$go_mod"
    sed -n '/^godebug/p' "$go_mod"
    echo "require k8s.io/kubernetes v$KUBERNETES"
  } >>go.mod

  for package in k8s.io/component-base/version k8s.io/client-go/pkg/version; do
    flags+=" -X $package.gitVersion=v$KUBERNETES -X $package.gitMajor=1"
    flags+=" -X $package.gitMinor=${minor%.*} -X $package.gitTreeState=archive"
  done
  compile "$flags" "${@/#/k8s.io/kubernetes/cmd/}"
}

build_helm() {
  new_module
  go get "helm.sh/helm/v4/cmd/helm@v$HELM"
  compile "-X helm.sh/helm/v4/internal/version.version=v$HELM" helm.sh/helm/v4/cmd/helm
}

build_containerd() {
  local module=github.com/containerd/containerd/v2
  new_module
  go get "$module@v$CONTAINERD"
  compile "-X $module/version.Version=v$CONTAINERD" \
    "$module"/cmd/{containerd,containerd-shim-runc-v2,ctr}
}

# Only the plugins that the tests use, which avoids most of CoreDNS's dependencies.
build_coredns() {
  new_module
  mkdir coredns
  cat >coredns/main.go <<GO
package main

import (
	"github.com/coredns/coredns/core/dnsserver"
	"github.com/coredns/coredns/coremain"
$(printf '\t_ "github.com/coredns/coredns/plugin/%s"\n' "${COREDNS_PLUGINS[@]}")
)

func main() {
	dnsserver.Directives = []string{$(printf '"%s", ' "${COREDNS_PLUGINS[@]}")}
	coremain.Run()
}
GO
  go get "github.com/coredns/coredns@v$COREDNS"
  compile "" ./coredns
}

# --- the groups

client() {
  if [ "$origin" = source ]; then
    build_kubernetes kubectl
    build_helm
  else
    from_conda "kubernetes-client=$PREBUILT_KUBERNETES" "kubernetes-helm=$PREBUILT_HELM"
  fi
}

control_plane() {
  if [ "$origin" = source ]; then
    build_kubernetes kube-apiserver kube-controller-manager kube-scheduler
  else
    from_conda "kubernetes-server=$PREBUILT_KUBERNETES"
  fi
}

nodes() {
  from_debian runc /usr/sbin
  bin=$cache/cni
  mkdir -p "$bin"
  from_debian containernetworking-plugins /usr/lib/cni
  bin=$cache/bin

  if [ "$origin" = source ]; then
    build_kubernetes kubelet kube-proxy kubeadm
    build_containerd
    build_coredns
  else
    from_conda "kubernetes-node=$PREBUILT_KUBERNETES" "coredns=$PREBUILT_COREDNS"
    from_debian containerd /usr/bin
  fi
}

mkdir -p "$bin"
exec 9>"$cache/lock"
flock 9
work=$cache/work
for group in "${groups[@]}"; do
  [ ! -e "$cache/$group.installed" ] || continue

  rm -rf "$work"
  mkdir "$work"
  ("$group")
  rm -rf "$work"
  touch "$cache/$group.installed"
done
echo "$bin"
