# Sourced by run.sh. Each part can run alone. To save time, a part continues on the cluster of the
# previous one if that runs the store that it needs.
# shellcheck shell=bash disable=SC2154,SC2016 # run.sh and the nodes set the variables.

# --- the parts

# `kubeadm init` on MetaStore, `kubeadm join` twice, and a renewal of the certificates by hand.
part_new() {
    create_cluster metastore
    renew_certificates 1

    # What Prometheus would scrape from another machine.
    on 2 curl --silent --show-error --fail "http://${addresses[1]}:2381/metrics" |
        grep '^metastore_certificate_expiration_timestamp_seconds.*/server.crt'
}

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

# From etcd by changing the image, and back. The first attempt is abandoned after the members have
# imported etcd's data, as if they had not become healthy.
part_image() {
    local node
    # A new cluster, so that the members import directories that kubeadm has created.
    create_cluster etcd

    start_metastore_in_place
    for node in 1 2 3; do eventually "cp$node runs MetaStore" runs_store "$node" metastore; done
    copy_snapshot before-metastore.db
    restore_etcd

    start_metastore_in_place
    guide_everywhere "Change the image" 5
    name_the_image
    check_cluster metastore

    upgrade
    reset_and_join
    go_back_to_etcd
}

# From etcd by live migration, with both mistakes in its last stage, and back by snapshot.
part_live() {
    use_cluster etcd
    forbid_downtime
    start_mirror_and_move_api_servers
    cut_over
    name_the_image

    last_stage_without_step 1 2 'is stale: a live migration has cut over from this etcd'
    last_stage_without_step 2 4 '--initial-cluster lists no other member'
    guide 3 "Save kubeadm's configuration"
    guide 3 "$last_stage" 1 2
    # Without step 3, the member is still running, and its data must stay.
    must_refuse 3 "$last_stage" 4
    must_refuse 3 "$last_stage" 5
    must_refuse 3 "$last_stage"
    guide 3 "$last_stage" 3 4 5 6
    guide_everywhere "$last_stage"
    check_cluster metastore

    upgrade
    reset_and_join
    go_back_to_etcd
}

# Leaves a live migration before the cutover.
part_emergency_exit() {
    use_cluster etcd
    forbid_downtime
    start_mirror_and_move_api_servers
    shell 1 'ctl $address:12379 mirror status | grep ^mirroring:'
    emergency_exit
}

# Leaves a live migration after the cutover.
part_rollback() {
    local rollback
    use_cluster etcd
    forbid_downtime
    start_mirror_and_move_api_servers
    cut_over

    guide_everywhere "Roll back" 1

    # A rollback that fails leaves a healthy etcd with stale data. No API server may be sent there.
    guide 1 "Roll back" 2 4
    eventually "the stale etcd is healthy" shell 1 'ctl $address:2379 endpoint health'
    must_refuse 2 "Roll back" 5
    must_refuse 1 "Emergency exit" 1
    shell 1 'stop_pod etcd'
    guide 1 "Roll back" 1

    guide 1 "Roll back" 2
    guide 1 "Roll back" 3 &>"$work/rollback.log" &
    rollback=$!
    eventually "the rollback waits for etcd" grep 'Start that cluster now' "$work/rollback.log"
    guide 1 "Roll back" 4
    wait "$rollback" || die "the rollback failed: $(cat "$work/rollback.log")"
    cat "$work/rollback.log"
    check_writes 1 2 3

    # The step is interrupted on cp2, after it has added the learner.
    shell 2 'retry add_member $first:2379 --learner --peer-urls https://$address:2380'
    shell 2 'ctl $first:2379 member remove $(member_id $first:2379)'
    guide 2 "Roll back" 5
    guide 3 "Roll back" 5
    check_writes 1 2 3
    emergency_exit
    delete_leftovers
}

# --- the guide's procedures

last_stage="Let kubeadm manage the members"

# must_refuse NODE HEADING [STEP]: the step is run at the wrong time, so it must fail, and must
# leave the manifests and the data directories where they are.
must_refuse() {
    local before
    guide_block sh "${@:2}" >/dev/null
    before=$(layout "$1")
    ! guide "$@" || die "'$2' ${3:-} has run at the wrong time"
    output_is "$before" layout "$1"
}
layout() { on "$1" sh -c 'ls -di /etc/kubernetes/manifests/* /var/lib/etcd*/member /var/lib/metastore/member 2>/dev/null || true'; }

# Steps 1 to 4 of "Change the image".
start_metastore_in_place() {
    allow_downtime
    guide_everywhere "Save kubeadm's configuration"
    must_refuse 1 "Change the image" 3
    guide_everywhere "Change the image" 1
    guide 1 "Change the image" 2
    must_refuse 1 "Change the image" 4
    guide_everywhere "Change the image" 3
    guide_everywhere "Change the image" 4
}

name_the_image() {
    grep '^    ' <<<"$image_settings" >"$work/settings"
    edit_configuration "/^  local:/r $work/settings"
}

delete_leftovers() {
    local node
    for node in 1 2 3; do shell "$node" 'rm -rf /var/lib/{metastore,etcd}-old-* ~/{etcd,metastore}.yaml ~/*.db'; done
}

start_mirror_and_move_api_servers() {
    local node variables manifest
    manifest=$(guide_block sh "Write the mirror's manifest")
    for node in 1 2 3; do
        step "cp$node: Start the mirror"
        variables=$(guide_block sh "Start the mirror" 2)
        [ "$node" != 1 ] || variables=$(guide_block sh "Start the mirror" 1)
        shell "$node" "$variables"$'\n'"$manifest"
    done

    guide_everywhere "Move the API servers"
    check_writes 1 2 3
}

cut_over() {
    must_refuse 2 "Cut over" 2
    must_refuse 2 "Roll back" 1
    must_refuse 2 "$last_stage" 2

    eventually "the cutover's checks pass" shell 1 'ctl $address:12379 cutover --dry-run'
    # On a busy machine, a cutover can exceed its --max-pause. It is then aborted, so repeat it.
    eventually "the cutover succeeds" guide 1 "Cut over" 1

    # etcd is still running, with stale data.
    must_refuse 2 "Emergency exit" 1

    guide_everywhere "Cut over" 2
    check_writes 1 2 3
}

# last_stage_without_step NODE STEP MESSAGE: skips that step, and goes on even if later ones fail.
# The member must exit with MESSAGE. Then corrects the mistake as the guide says.
last_stage_without_step() {
    local node=$1 number
    grep -qF -e "\`$3\`" "$root/docs/guides/kubeadm.md" || die "the guide does not explain '$3'"

    guide "$node" "Save kubeadm's configuration"
    for number in 1 2 3 4 5; do
        [ "$number" = "$2" ] || guide "$node" "$last_stage" "$number" || step "step $number failed"
    done

    eventually "the member has refused to start twice" has_refused_twice "$node" "$3"
    check_writes $((node % 3 + 1)) $(((node + 1) % 3 + 1))

    shell "$node" 'stop_pod etcd'
    guide "$node" "$last_stage" 2 4 5 6
    check_writes 1 2 3
}
# The kubelet names a container's log after the number of its restarts.
has_refused_twice() { on "$1" grep -rlF -e "$2" /var/log/pods --include '[1-9]*.log' | grep /etcd/; }

emergency_exit() {
    # The step is interrupted on cp1, after it has stopped MetaStore.
    shell 1 'stop_pod metastore'
    guide_everywhere "Emergency exit" 1
    guide_everywhere "Emergency exit" 2
    check_cluster etcd
}

go_back_to_etcd() {
    allow_downtime
    edit_configuration -E '/^    image(Repository|Tag):/d'
    guide_everywhere "Save kubeadm's configuration"
    guide_everywhere "Go back to etcd" 1
    must_refuse 1 "Go back to etcd" 3
    guide_everywhere "Go back to etcd" 2

    guide 1 "Go back to etcd" 3
    copy_snapshot back.db
    restore_etcd
}

# copy_snapshot FILE: copies the file from the home directory on cp1 to ~/back.db on every node.
copy_snapshot() {
    local node
    on 1 sh -c "cat ~/$1" >"$work/back.db"
    for node in 1 2 3; do
        docker exec --interactive "$cluster-cp$node" sh -c 'cat >~/back.db' <"$work/back.db"
    done
}

# Steps 4 to 6 of "Go back to etcd".
restore_etcd() {
    guide_everywhere "Go back to etcd" 4
    guide_everywhere "Go back to etcd" 5
    guide_everywhere "Go back to etcd" 6
    # The snapshot is out of date now.
    must_refuse 1 "Go back to etcd" 4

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
        check_served_certificates "$node"
    done
    check_cluster metastore
}

# renew_certificates NODE: follows the runbook "A certificate is expiring". The member must serve
# its new certificates without a restart.
renew_certificates() {
    local before component
    step "cp$1: kubeadm certs renew all"
    before=$(expiry "$1" server)
    on "$1" kubeadm certs renew all
    output_is_not "$before" expiry "$1" server

    # The kubelet restarts them.
    for component in kube-{apiserver,controller-manager,scheduler}; do
        on "$1" pkill --full "^$component"
    done

    check_served_certificates "$1"
    check_cluster metastore
}

# check_served_certificates NODE: the member presents the certificates that are in kubeadm's files.
check_served_certificates() {
    eventually "cp$1 serves its new certificate" output_is "$(expiry "$1" server)" served_expiry "$1" 2379
    eventually "cp$1 serves its new peer certificate" output_is "$(expiry "$1" peer)" served_expiry "$1" 2380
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
