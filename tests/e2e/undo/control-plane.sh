# Sourced by ../control-plane/scenario.sh. Makes the control plane highly available, as in
# production: a second API server, and a standby controller manager that talks to it.
# shellcheck shell=bash disable=SC2154 # Shares variables with ../control-plane/scenario.sh.

second_address=127.0.0.2

# second_api PATH…: as `api`, on the second API server.
second_api() {
    curl --silent --show-error --fail --noproxy '*' --max-time 10 --cacert "$PKI/ca.crt" \
        --cert "$PKI/super-admin.crt" --key "$PKI/super-admin.key" \
        --connect-to "::$second_address:" "${@/#/$API_URL}"
}

start_second_apiserver() {
    start_daemon kube-apiserver-2 "${apiserver_command[@]}" --bind-address="$second_address" \
        --advertise-address="${HOST_IP}0"
    wait_for kube-apiserver-2 "the second API server is ready" second_api /readyz
}

# stop_daemon NAME…
stop_daemon() {
    local name pid
    for name in "$@"; do
        pid=$(cat "$PIDS/$name")
        kill -KILL "$pid" 2>/dev/null || true
        timeout 60 tail --pid="$pid" --sleep-interval=0.1 --follow /dev/null
    done
}

restart_apiservers() {
    stop_daemon kube-apiserver
    start_daemon kube-apiserver "${apiserver_command[@]}"
    wait_for kube-apiserver "the API server is ready" api /readyz

    stop_daemon kube-apiserver-2
    start_second_apiserver
}

# start_controller_manager NAME FLAG…: restarts it whenever it exits, as a kubelet would.
start_controller_manager() {
    # The command is a restart loop, whose fifth word is the PID file.
    start_daemon "$1-loop" "${controller_command[@]:0:4}" "$PIDS/$1" "${controller_command[@]:5}" "${@:2}"
}
start_standby() { start_controller_manager standby --kubeconfig="$CLUSTER_DIR/standby.kubeconfig"; }

add_second_control_plane() {
    mapfile -d '' apiserver_command <"/proc/$(cat "$PIDS/kube-apiserver")/cmdline"
    mapfile -d '' controller_command <"/proc/$(cat "$PIDS/kube-controller-manager-loop")/cmdline"
    start_second_apiserver

    sed "s|server: \"https://127.0.0.1|tls-server-name: kubernetes, server: \"https://$second_address|" \
        "$CLUSTER_DIR/kube-controller-manager.kubeconfig" >"$CLUSTER_DIR/standby.kubeconfig"
    start_standby
}

# Prints the identity of the leading controller manager, which is new after each restart.
leader() { kubectl -n kube-system get lease kube-controller-manager -o jsonpath='{.spec.holderIdentity}'; }

# Waits until the garbage collector works, and has had time for the objects that it found at its
# start.
wait_for_controllers() {
    local owner='{apiVersion: v1, kind: ConfigMap, name: gone, uid: gone}'
    echo "{apiVersion: v1, kind: ConfigMap, metadata: {namespace: kube-system, name: orphan, ownerReferences: [$owner]}}" |
        sed '1i ---' >"$work/orphan.yaml"
    apply "$work/orphan.yaml"

    is_collected() { [[ $(kubectl -n kube-system get configmap orphan 2>&1) == *NotFound* ]]; }
    eventually "the garbage collector runs" is_collected
    sleep 5
}
