#!/usr/bin/env bash
# `make e2e SUITE=packages`: tests the artifacts of `make dist`.
#
# The packages and the tarball are installed on two Debian machines, which systemd-nspawn boots. The
# commands come from the guides. The image runs in a chroot, with the command lines
# that third-party tools pass to etcd's image.
#
#   KUBEADM=PATH   a kubeadm binary; its static Pod for etcd is tested, too
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../suite.sh"
source tests/e2e/pages.sh
dist=$(realpath "${CARGO_TARGET_DIR:-target}/dist")
debian=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/debian-$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)

timeout_seconds=90

[ "$(id -u)" = 0 ] || die "needs root"
ensure_packages debootstrap=debootstrap systemd-nspawn=systemd-container lintian=lintian ip=iproute2 jq=jq curl=curl
if [ ! -e "$debian" ]; then
    say "installing a minimal Debian into $debian"
    rm -rf "$debian.part"
    debootstrap --variant=minbase --include=systemd,dbus,sudo,adduser "${debian##*-}" "$debian.part" >/dev/null
    mv "$debian.part" "$debian"
fi

work=$(mktemp -d)
netns=packages-$$
declare -A pids
stop() { kill "${pids[$1]}" && wait "${pids[$1]}" || true; }
clean_up() {
    local status=$? machine
    for machine in "${!pids[@]}"; do
        [ $status = 0 ] || { on "$machine" journalctl --unit metastore --lines 20 || tail -n 20 "$work/$machine.log"; }
        stop "$machine" 2>/dev/null
    done
    for machine in a b; do ip netns delete "$netns-$machine" || true; done
    rm -rf "$work"
}
trap clean_up EXIT

# Machine a has the address 10.0.0.1, and b has 10.0.0.2.
ip netns add "$netns-a" && ip netns add "$netns-b"
ip -n "$netns-a" link add eth0 type veth peer eth0 netns "$netns-b"
for machine in a:1 b:2; do
    printf '%s\n' "link set lo up" "link set eth0 up" "address add 10.0.0.${machine#*:}/24 dev eth0" | ip -n "$netns-${machine%:*}" -batch -
done

nspawn=(systemd-nspawn --quiet --register=no --keep-unit --link-journal=no --resolv-conf=off --timezone=off --console=pipe)
# on MACHINE COMMAND…: runs COMMAND inside the container of machine a or b.
on() {
    nsenter --all --target "$(pgrep --newest --parent "${pids[$1]}")" env --chdir=/srv - HOME=/srv \
        PATH=/usr/local/bin:/usr/sbin:/usr/bin "${@:2}"
}
# run_guide_section MACHINE PAGE HEADING: runs the commands below this heading.
run_guide_section() {
    local commands
    say "$1: $3"
    commands=$(page_step "$2" sh "$3") || exit
    on "$1" timeout 120 bash -euo pipefail -c "$commands" </dev/null >"$work/output" 2>&1 || die "$(cat "$work/output")"
}
http_status() { ip netns exec "$netns-a" curl --silent --noproxy '*' --output /dev/null --write-out '%{http_code}' --data '{"key":"a2V5"}' "$@" localhost:2379/v3/kv/range; }

(cd "$dist" && sha256sum --check --quiet ./*.sha256)
lintian --fail-on error "$dist"/*.deb
dpkg --contents "$dist"/metastore_*.deb | grep 'usr/share/doc/metastore/docs/operations/runbooks.md$'
dpkg --contents "$dist"/metastore_*.deb | grep 'usr/share/doc/metastore/charts/metastore-operator/files/rules.yaml$'

for machine in a b; do
    cp -a "$debian" "$work/$machine"
    cp "$dist"/*.deb "$dist"/*.tar.gz "$work/$machine/srv"
    echo "127.0.0.1 localhost $machine" >"$work/$machine/etc/hosts"
    "${nspawn[@]}" --boot --directory "$work/$machine" --network-namespace-path "/run/netns/$netns-$machine" >"$work/$machine.log" 2>&1 &
    pids[$machine]=$!
    eventually "machine $machine has booted" on $machine systemctl is-active multi-user.target
done

run_guide_section a guides/user-guide.md "Install the packages"
output_is inactive on a sh -c '! systemctl is-active metastore'
output_is disabled on a sh -c '! systemctl is-enabled metastore'
run_guide_section a guides/user-guide.md "Start the service"
on a metastorectl put key backed-up
output_is 200 http_status
output_is 403 http_status --header 'Origin: http://evil.example'
output_is 421 http_status --header 'Host: evil.example' --header 'Origin: http://evil.example'
run_guide_section a operations/recovery.md "Back up"
on a metastorectl put key newer

say "a: an upgrade restarts the member"
before=$(on a systemctl show --property MainPID metastore)
on a sh -c 'dpkg --install metastore_*.deb' >/dev/null
[ "$(on a systemctl show --property MainPID metastore)" != "$before" ] || die "the upgrade did not restart the member"
output_is newer on a metastorectl get key --print-value-only

run_guide_section b guides/user-guide.md "Install the tarball"
run_guide_section b guides/user-guide.md "Join a cluster"
eventually "b is promoted" on a metastorectl member promote "$(on a metastorectl member list | sed -n 's/,.*10.0.0.2.*//p')"
eventually "b serves" on b metastorectl get key
output_is newer on b metastorectl get key --print-value-only

on b systemctl disable --now metastore
run_guide_section a operations/recovery.md "Force a new cluster"
! on a systemctl show-environment | grep ETCD_ || die "the next restart would force a new cluster again"
on a metastorectl put forced yes
output_is newer on a metastorectl get key --print-value-only

say "a: a restore that fails changes nothing"
on a mv backup.db moved.db
! (run_guide_section a operations/recovery.md "Restore the service") 2>/dev/null || die "the restore succeeded without a backup file"
output_is newer on a metastorectl get key --print-value-only
on a mv moved.db backup.db
run_guide_section a operations/recovery.md "Restore the service"
output_is backed-up on a metastorectl get key --print-value-only

on a apt-get purge --yes metastore | grep "was kept"
on a test -d /var/lib/metastore/member

# Migrate from Debian's etcd package.
on b rm -r /var/lib/metastore /etc/default/metastore
(cd "$work/b/srv" && apt_download etcd-server)
on b sh -c 'dpkg --force-depends --install etcd-server_*.deb' >/dev/null 2>&1
eventually "etcd serves" on b metastorectl put key from-etcd
run_guide_section b guides/migration.md "Replace etcd on this machine"
output_is from-etcd on b metastorectl get key --print-value-only
for machine in a b; do stop $machine && unset "pids[$machine]"; done

mkdir "$work/image" "$work/images"
tar --extract --file "$dist"/*-images.tar --directory "$work/images"
tar --extract --file "$work/images/metastore.tar" --directory "$work/image"
grep -q ^Version: "$work/image/var/lib/dpkg/status.d/libc6"
image_config() { jq --raw-output ".config.$1" "$work/images/metastore.json"; }
output_is null image_config Entrypoint
output_is metastore image_config 'Labels["org.opencontainers.image.title"]'
# in_image COMMAND…: runs COMMAND in the image like a container engine, in the network namespace of
# machine a.
in_image() {
    exec ip netns exec "$netns-a" env -i "$(image_config 'Env[]')" "$(command -v unshare)" --mount --pid --kill-child --mount-proc \
        --root "$work/image" --wd "$(image_config WorkingDir)" --setuid "$(image_config User)" "$@"
}
# check_server_starts COMMAND…: starts a server from the image, waits until a typical Docker Compose
# health check passes, and kills the server.
check_server_starts() {
    say "image: $*"
    in_image "$@" >"$work/image.log" 2>&1 &
    pids[image]=$!
    eventually "the server is healthy" eval "(in_image etcdctl ${tls:-} endpoint health)"
    kill -KILL "${pids[image]}" && wait "${pids[image]}" 2>/dev/null || true
    unset 'pids[image]'
    eventually "the server is gone" eval "! (in_image etcdctl ${tls:-} --command-timeout=1s endpoint health)"
}
mkdir "$work/image/proc"
check_server_starts "$(image_config 'Cmd[]')"
test -d "$work/image/var/lib/etcd/default.etcd"
# The command line that Testcontainers uses.
check_server_starts etcd --name=default --data-dir=/data.etcd --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://default:2379
(in_image etcdutl version)

if [ -n "${KUBEADM:-}" ]; then
    rm -r "$work/image/var/lib/etcd/default.etcd"
    cp "$KUBEADM" "$work/a/usr/bin/kubeadm"
    # The default route tells kubeadm which address to advertise.
    ip -n "$netns-a" route add default via 10.0.0.2
    for phase in "certs etcd-ca" "certs etcd-server" "certs etcd-peer" "certs etcd-healthcheck-client" "etcd local"; do
        # shellcheck disable=SC2086 # Word splitting is intended.
        "${nspawn[@]}" --directory "$work/a" --network-namespace-path "/run/netns/$netns-a" kubeadm init phase $phase >"$work/output" 2>&1 ||
            die "$(cat "$work/output")"
    done
    cp -a "$work/a/etc/kubernetes" "$work/image/etc/"
    mapfile -t command < <(sed -n '/- command:/,/image:/s/^ *- //p' "$work/a/etc/kubernetes/manifests/etcd.yaml" | tail -n +2)
    pki=/etc/kubernetes/pki/etcd
    tls="--endpoints=https://127.0.0.1:2379 --cacert=$pki/ca.crt --cert=$pki/healthcheck-client.crt --key=$pki/healthcheck-client.key"
    check_server_starts "${command[@]}"
fi
say "passed"
