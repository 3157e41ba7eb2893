# Sourced by run.sh. Each part can run alone. To save time, a part continues on the cluster of the
# previous one if that runs the store that it needs.
# shellcheck shell=bash disable=SC2154,SC2016 # run.sh sets the variables, and the nodes expand some.

# --- the parts

# `kubeadm init` on MetaStore, and `kubeadm join` twice.
part_new() { create_cluster metastore; }

# A compaction aborts an upgrade, which is then repeated. That upgrade also changes MetaStore's tag.
part_compaction() {
    local node before attempts=1
    use_cluster metastore
    prepare_upgrade
    for node in 1 2 3; do tag_image "$node" "$image" "$image.1"; done
    edit_configuration 's/imageTag: .*/&.1/'
    start_compacting

    step "cp1: an upgrade whose copy of the data directory is overtaken by a compaction"
    on 1 mkdir -p /opt/slow
    docker cp "$here/slow-cp.sh" "$cluster-cp1:/opt/slow/cp"
    before=$(configuration_files 1)
    ! upgrade_node 1 /opt/slow 2>&1 | tee "$work/upgrade.log" || die "the upgrade was not aborted"
    grep 'failed to back up etcd data.*No such file' "$work/upgrade.log"
    output_is "$before" configuration_files 1
    check_cluster metastore

    step "cp1: the same upgrade again, while the compactions go on"
    until upgrade_node 1 2>&1 | tee "$work/upgrade.log"; do
        if ! grep -q 'failed to back up etcd data' "$work/upgrade.log" || ((++attempts > 10)); then
            die "the upgrade cannot be repeated"
        fi
    done
    step "the upgrade succeeded at attempt $attempts"
    stop_compacting

    on 1 grep -Fx "    image: $image.1" /etc/kubernetes/manifests/etcd.yaml
    check_cluster metastore
    # The other nodes still have the old version, so this cluster is of no use to another part.
    remove_cluster
}

# From etcd by changing the image, and back.
part_image() {
    use_cluster etcd
    guide 1 "Change the image" 1
    guide_everywhere "Change the image" 2
    guide_everywhere "Change the image" 3
    guide_everywhere "Change the image" 4
    name_the_image
    check_cluster metastore

    upgrade
    reset_and_join
    go_back_to_etcd
}

# From etcd by live migration, with both mistakes in its last stage, and back by snapshot.
part_live() {
    use_cluster etcd
    start_mirror_and_move_api_servers
    cut_over
    name_the_image

    hand_over_without_step 1 2 'is stale: a live migration has cut over from this etcd'
    hand_over_without_step 2 4 '--initial-cluster lists no other member'
    guide 3 "Save kubeadm's configuration"
    guide 3 "$hand_over" 1 2 3 4 5 6
    delete_leftovers
    check_cluster metastore

    upgrade
    reset_and_join
    go_back_to_etcd
}

# Leaves a live migration before the cutover.
part_emergency_exit() {
    use_cluster etcd
    start_mirror_and_move_api_servers
    shell 1 'ctl $address:12379 mirror status | grep ^mirroring:'
    emergency_exit
}

# Leaves a live migration after the cutover.
part_rollback() {
    local rollback
    use_cluster etcd
    start_mirror_and_move_api_servers
    cut_over

    guide_everywhere "Roll back" 1
    guide 1 "Roll back" 2
    guide 1 "Roll back" 3 &>"$work/rollback.log" &
    rollback=$!
    eventually "the rollback waits for etcd" grep 'Start that cluster now' "$work/rollback.log"
    guide 1 "Roll back" 4
    wait "$rollback" || die "the rollback failed: $(cat "$work/rollback.log")"
    cat "$work/rollback.log"
    check_writes 1 2 3

    guide 2 "Roll back" 5
    guide 3 "Roll back" 5
    check_writes 1 2 3
    emergency_exit
    delete_leftovers
}

# --- the guide's procedures

hand_over="Hand the members over to kubeadm"

name_the_image() {
    grep '^    ' <<<"$image_settings" >"$work/settings"
    edit_configuration "/^  local:/r $work/settings"
}

delete_leftovers() {
    local node
    for node in 1 2 3; do shell "$node" 'rm -rf /var/lib/{metastore,etcd-old-*} ~/{etcd,metastore}.yaml ~/*.db'; done
}

start_mirror_and_move_api_servers() {
    local node variables manifest
    manifest=$(guide_block sh "Write the mirror's manifest")
    for node in 1 2 3; do
        step "cp$node: Start the mirror"
        variables=$(guide_block sh "Start the mirror" $((node == 1 ? 1 : 2)))
        shell "$node" "$variables"$'\n'"$manifest"
    done

    guide_everywhere "Move the API servers"
    check_writes 1 2 3
}

cut_over() {
    eventually "the cutover's checks pass" shell 1 'ctl $address:12379 cutover --dry-run'
    # On a busy machine, a cutover can exceed its --max-pause. It is then aborted, and can be repeated.
    eventually "the cutover succeeds" guide 1 "Cut over" 1

    # etcd is still running, with stale data.
    ! guide 2 "Emergency exit" 1 || die "the emergency exit works after the cutover"
    on 2 test -e /etc/kubernetes/manifests/metastore.yaml

    guide_everywhere "Cut over" 2
    check_writes 1 2 3
}

# hand_over_without_step NODE STEP MESSAGE: forgets that step, and goes on although later ones fail.
# The member must exit with MESSAGE. Then corrects the mistake as the guide says.
hand_over_without_step() {
    local node=$1 number
    grep -qF -e "\`$3\`" "$guide_file" || die "the guide does not explain '$3'"

    guide "$node" "Save kubeadm's configuration"
    for number in 1 2 3 4 5; do
        [ "$number" = "$2" ] || guide "$node" "$hand_over" "$number" || step "step $number failed"
    done

    eventually "the member has refused to start twice" has_refused_twice "$node" "$3"
    check_writes $((node % 3 + 1)) $(((node + 1) % 3 + 1))

    shell "$node" 'stop_pod etcd'
    guide "$node" "$hand_over" 2 4 5 6
    check_writes 1 2 3
}
# The kubelet names a container's log after the number of its restarts.
has_refused_twice() { on "$1" grep -rlF -e "$2" /var/log/pods --include '[1-9]*.log' | grep /etcd/; }

emergency_exit() {
    guide_everywhere "Emergency exit" 1
    guide_everywhere "Emergency exit" 2
    check_cluster etcd
}

go_back_to_etcd() {
    local node
    edit_configuration -E '/^    image(Repository|Tag):/d'
    guide_everywhere "Save kubeadm's configuration"
    guide_everywhere "Go back to etcd" 1
    guide_everywhere "Go back to etcd" 2

    guide 1 "Go back to etcd" 3
    for node in 2 3; do
        on 1 sh -c 'cat ~/back.db' | docker exec --interactive "$cluster-cp$node" sh -c 'cat >~/back.db'
    done

    guide_everywhere "Go back to etcd" 4
    guide_everywhere "Go back to etcd" 5
    guide_everywhere "Go back to etcd" 6
    delete_leftovers
    check_cluster etcd
}

# --- kubeadm's own procedures

# A node image has only one version of Kubernetes, so its images also stand in for the next patch
# release. Sets $next_version.
prepare_upgrade() {
    local node version component
    version=$(configuration | sed -n 's/^kubernetesVersion: //p')
    next_version=${version%.*}.$((${version##*.} + 1))
    for node in 1 2 3; do
        for component in registry.k8s.io/kube-{apiserver,controller-manager,scheduler,proxy}; do
            tag_image "$node" "$component:$version" "$component:$next_version"
        done
    done

    # kubeadm then skips its test Job, for which the nodes have no network.
    kubectl_on 1 cordon cp1 cp2 cp3
    eventually "the nodes are ready" kubectl_on 1 wait --for=condition=Ready nodes --all --timeout=10s
}

# upgrade_node NODE [DIRECTORY]: kubeadm looks for its tools in DIRECTORY first. `--force` accepts a
# version that is newer than kubeadm.
upgrade_node() {
    local command=node
    [ "$1" != 1 ] || command="apply $next_version --force"
    on "$1" sh -c "PATH=${2:+$2:}\$PATH kubeadm upgrade $command --skip-phases=addon $ignored_checks"
}

# Upgrades all nodes. Each must keep MetaStore, which must then serve renewed certificates.
upgrade() {
    local node name
    local -A before
    prepare_upgrade
    for node in 1 2 3; do
        step "cp$node: kubeadm upgrade to $next_version"
        for name in server peer healthcheck-client; do before[$name]=$(expiry "$node" "$name"); done
        upgrade_node "$node"

        for name in server peer healthcheck-client; do
            output_is_not "${before[$name]}" expiry "$node" "$name"
        done
        eventually "cp$node serves its new certificate" output_is "$(expiry "$node" server)" served_expiry "$node" 2379
        eventually "cp$node serves its new peer certificate" output_is "$(expiry "$node" peer)" served_expiry "$node" 2380
    done
    check_cluster metastore
}
expiry() { on "$1" openssl x509 -noout -enddate -in "/etc/kubernetes/pki/etcd/$2.crt"; }
served_expiry() { on "$1" sh -c "openssl s_client -connect ${addresses[$1]}:$2 2>/dev/null | openssl x509 -noout -enddate"; }
configuration_files() { on "$1" find /etc/kubernetes/{manifests,pki} -type f -exec sha256sum {} + | sort; }

reset_and_join() {
    step "cp3: kubeadm reset"
    on 3 kubeadm reset --force
    # kubeadm only warns if it cannot remove the member.
    eventually "the member is removed" output_is "$(expected_members 1 2)" members
    output_is "" on 3 ls -A /var/lib/etcd
    kubectl_on 1 delete node cp3
    check_writes 1 2

    join_node 3
    check_cluster metastore
}

# Keeps overwriting a key, compacting the history, and having RocksDB rewrite the files of cp1.
start_compacting() {
    on 1 touch /opt/compacting
    # The member restarts during the upgrade, so errors are expected.
    command_timeout=0 shell 1 'while [ -e /opt/compacting ]; do
        revision=$(head -c 500000 /dev/urandom | ctl 127.0.0.1:2379 put /filler -w json | jq .header.revision) &&
            ctl 127.0.0.1:2379 compact --physical "$revision" && ctl 127.0.0.1:2379 defrag || true
        sleep 1
    done' &>"$work/compactions.log" &
    compactor=$!
    eventually "the store has been compacted" grep -i 'finished defragmenting' "$work/compactions.log"
}
stop_compacting() {
    on 1 rm /opt/compacting
    wait "$compactor"
}
