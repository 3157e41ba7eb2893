#!/usr/bin/env bash
# Runs real etcd 3.4, 3.5 and 3.6 to create the data directories that
# tests/integration/snapshot/older_etcd.rs imports, and packs them into
# tests/integration/snapshot/older-etcd/.
#
# The archives are checked in, because building the binaries takes minutes. Run this script by hand
# when a fixture is missing: `tests/tools/make-etcd-directories.sh [FIXTURE]...`
#
# A fixture holds the data directories of a killed cluster. Its expected/ directory records what the
# same etcd version returns when it is restarted on a copy of that data.
set -euo pipefail

# 3.5.1 to 3.5.19 do not record membership changes in their database.
declare -A VERSIONS=([3.4]=3.4.13 [3.5]=3.5.15 [3.6]=3.6.5)
# 3.4 has no tags that Go modules accept. This is 3.4.13.
MODULE_3_4=v0.5.0-alpha.5.0.20200910180754-dd1b699fc489

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
output_dir=$here/../integration/snapshot/older-etcd
cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/older-etcd
etcdctl=$("$here/install.sh" | tail -1)/etcdctl
work=$(mktemp -d)
declare -A member_pids=()
trap '[ $? = 0 ] || tail -n 5 "$work"/m*.log >&2 || true; kill_all; rm -rf "$work"' EXIT

source "$here/common.sh"
timeout_seconds=120 poll_seconds=0.1

# Binaries

# create_go_module DIR LINE...: makes a Go module with these lines in its go.mod.
create_go_module() {
  mkdir -p "$1"
  { printf 'module older-etcd\n\ngo 1.26.0\n\n'; printf '%s\n' "${@:2}"; } >"$1/go.mod"
}

build_binaries() {
  export GOTOOLCHAIN=local GOFLAGS='-mod=mod -buildvcs=false -trimpath' CGO_ENABLED=0 GOWORK=off
  local minor version dir go
  go=$("$here/go.sh" etcd)
  for minor in "${!VERSIONS[@]}"; do
    version=${VERSIONS[$minor]} dir=$cache/$version
    [[ -x $dir/etcd && -x $dir/restore ]] && continue
    say "building etcd $version"
    if [[ $minor == 3.4 ]]; then
      # The dependency versions that etcd 3.4 pins do not build with current Go.
      create_go_module "$dir" "require go.etcd.io/etcd $MODULE_3_4" 'require go.etcd.io/bbolt v1.3.10' \
        'require golang.org/x/sys v0.18.0' 'require golang.org/x/net v0.23.0' \
        'replace google.golang.org/grpc => google.golang.org/grpc v1.26.0'
      (cd "$dir" && "$go" build -o etcd go.etcd.io/etcd && "$go" build -o restore go.etcd.io/etcd/etcdctl)
    else
      create_go_module "$dir" "require go.etcd.io/etcd/server/v3 v$version" "require go.etcd.io/etcd/etcdutl/v3 v$version"
      (cd "$dir" && "$go" build -o etcd go.etcd.io/etcd/server/v3 && "$go" build -o restore go.etcd.io/etcd/etcdutl/v3)
    fi
  done
}

# Members. Member N has the client port base_port+2N and the peer port base_port+2N+1.
# `ctl` talks to the member whose number is in $target.

client_url() { echo "http://127.0.0.1:$((base_port + 2 * $1))"; }
default_peer_url() { echo "http://127.0.0.1:$((base_port + 2 * $1 + 1))"; }
ctl() { "$etcdctl" --endpoints="$(client_url "${target:-0}")" "$@"; }

# start MINOR NUMBER CLUSTER STATE FLAG...: starts a member.
start() {
  local number=$2 peer=${peer_url:-$(default_peer_url "$2")}
  "$cache/${VERSIONS[$1]}/etcd" --name="m$number" --data-dir="$data/m$number" \
    --listen-client-urls="$(client_url "$number")" --advertise-client-urls="$(client_url "$number")" \
    --listen-peer-urls="$peer" --initial-advertise-peer-urls="$peer" \
    --initial-cluster="$3" --initial-cluster-state="$4" "${@:5}" >>"$work/m$number.log" 2>&1 &
  member_pids[$number]=$!
}

# stop SIGNAL NUMBER...: stops members.
stop() {
  local number
  for number in "${@:2}"; do
    kill "-$1" "${member_pids[$number]}" 2>/dev/null || true
  done
  for number in "${@:2}"; do
    wait "${member_pids[$number]}" 2>/dev/null || true
    unset "member_pids[$number]"
  done
}

kill_all() { [[ ${#member_pids[@]} == 0 ]] || stop KILL "${!member_pids[@]}"; }

wait_for_health() {
  local number
  for number in "$@"; do target=$number eventually "member $number serves" ctl get health; done
}

initial_cluster() {
  local number all=
  for number in "$@"; do all+=",m$number=$(default_peer_url "$number")"; done
  echo "${all#,}"
}

member_id() { ctl member list | awk -F', ' -v url="$(default_peer_url "$1")" '$4 == url { print $1 }'; }

# Client requests

write_test_data() {
  local number
  for number in {1..8}; do ctl put "key/$number" "first $number" >/dev/null; done
  ctl del key/3 >/dev/null
  ctl lease grant 360000 | awk '{ print $2 }' >"$work/lease"
  ctl put leased value --lease="$(cat "$work/lease")" >/dev/null
  ctl role add reader >/dev/null
  ctl role grant-permission reader read key/ --prefix=true >/dev/null
  ctl user add alice:secret >/dev/null
  ctl user grant-role alice reader >/dev/null
  for number in {1..4}; do ctl put "key/$number" "second $number" >/dev/null; done
  ctl compact 9 --physical >/dev/null
  ctl defrag >/dev/null
}

# Writes up to 60 keys, and stops at the first failure.
generate_load() {
  local number
  for ((number = 0; number < 60; number++)); do
    ctl put "load/$((number % 7))" "value $number" >/dev/null 2>&1 || return 0
  done
}

# join MINOR NUMBER CLUSTER FLAG...: a member joins as a learner, as with kubeadm, and is promoted.
join() {
  eventually "member $2 is added" ctl member add "m$2" --learner --peer-urls="$(default_peer_url "$2")"
  start "$1" "$2" "$3" existing "${@:4}"
  eventually "member $2 is promoted" ctl member promote "$(member_id "$2")"
  wait_for_health "$2"
}

# Fixtures. Each function leaves the killed members' directories in $data, and their numbers in
# `member_numbers`.

# Three members that were killed as soon as they were ready. Their databases are still empty.
first_start() {
  local number
  for number in 0 1 2; do start "$1" "$number" "$(initial_cluster 0 1 2)" new --backend-batch-interval=1h; done
  wait_for_health 0 1 2
  ctl put early bird >/dev/null
  stop KILL 0 1 2
  member_numbers=(0 1 2)
}

# A cluster that grew by promoting learners, lost its first member, changed a URL, and was killed
# under load.
lifecycle() {
  local flags=(--snapshot-count=25)
  if [[ $1 == 3.4 ]]; then
    flags+=(--enable-v2)
  else
    # A member that joins late gets a snapshot, so its log does not start at the beginning.
    flags+=(--experimental-snapshot-catchup-entries=5)
  fi
  start "$1" 0 "$(initial_cluster 0)" new "${flags[@]}"
  wait_for_health 0
  [[ $1 != 3.4 ]] || curl --silent --fail -X PUT "$(client_url 0)/v2/keys/old" -d value=key >/dev/null
  write_test_data
  join "$1" 1 "$(initial_cluster 0 1)" "${flags[@]}"
  join "$1" 2 "$(initial_cluster 0 1 2)" "${flags[@]}"
  join "$1" 3 "$(initial_cluster 0 1 2 3)" "${flags[@]}"
  target=1 eventually "member 0 is removed" ctl member remove "$(member_id 0)"
  stop KILL 0
  rm -r "$data/m0"
  target=1
  wait_for_health 1 2 3
  # Member 3 moves to the peer port of the removed member.
  eventually "member 3 is updated" ctl member update "$(member_id 3)" --peer-urls="$(default_peer_url 0)"
  stop TERM 3
  peer_url=$(default_peer_url 0) start "$1" 3 "$(initial_cluster 1 2 3)" existing "${flags[@]}" --backend-batch-interval=1h
  wait_for_health 1 2 3
  ctl snapshot save "$work/snapshot.db" >/dev/null 2>&1
  ctl user add bob:password >/dev/null
  generate_load &
  local load_pid=$!
  sleep 0.5
  stop KILL 1 2 3
  wait "$load_pid"
  member_numbers=(1 2 3)
}

# A member that was restored from a snapshot of another cluster, and has served a write since.
restored() {
  start "$1" 0 "$(initial_cluster 0)" new
  wait_for_health 0
  write_test_data
  join "$1" 1 "$(initial_cluster 0 1)"
  ctl snapshot save "$work/snapshot.db" >/dev/null 2>&1
  stop KILL 0 1
  rm -r "$data/m0" "$data/m1"
  ETCDCTL_API=3 "$cache/${VERSIONS[$1]}/restore" snapshot restore "$work/snapshot.db" --name=m2 \
    --initial-cluster="$(initial_cluster 2)" --initial-advertise-peer-urls="$(default_peer_url 2)" --data-dir="$data/m2" >/dev/null 2>&1
  rm "$work/snapshot.db"
  start "$1" 2 "$(initial_cluster 2)" new
  target=2
  wait_for_health 2
  ctl put after restore >/dev/null
  stop KILL 2
  member_numbers=(2)
}

# A 3.4 cluster that was upgraded to 3.5 and then 3.6, with a new member joining each time.
upgraded() {
  local minor number newest=0
  start 3.4 0 "$(initial_cluster 0)" new --snapshot-count=15
  wait_for_health 0
  write_test_data
  for minor in 3.5 3.6; do
    stop TERM "${!member_pids[@]}"
    for ((number = 0; number <= newest; number++)); do
      start "$minor" "$number" "$(initial_cluster 0)" existing --snapshot-count=15
    done
    for ((number = 0; number <= newest; number++)); do wait_for_health "$number"; done
    eventually "the cluster has version $minor" has_version "$minor"
    ctl put upgraded "$minor" >/dev/null
    newest=$((newest + 1))
    join "$minor" "$newest" "$(initial_cluster $(seq 0 "$newest"))" --snapshot-count=15
  done
  stop KILL 0 1 2
  member_numbers=(0 1 2)
}

has_version() { curl --silent "$(client_url 0)/version" | grep -q "\"etcdcluster\":\"$1"; }


# record_responses MINOR: restarts the members on a copy of their directories, and records their
# responses.
record_responses() {
  local number original=$data
  data=$work/copy
  rm -rf "$data"
  cp -r "$original" "$data"
  for number in "${member_numbers[@]}"; do
    if [[ $fixture == lifecycle-* && $number == 3 ]]; then
      peer_url=$(default_peer_url 0) start "$1" 3 "$(initial_cluster 3)" existing
    else
      start "$1" "$number" "$(initial_cluster "$number")" existing
    fi
  done
  wait_for_health "${member_numbers[@]}"
  target=${member_numbers[0]}
  mkdir "$original/expected"
  ctl member list -w json >"$original/expected/members.json"
  ctl endpoint hashkv -w json >"$original/expected/hash.json"
  ctl get '' --prefix -w json >"$original/expected/keys.json"
  ctl lease list -w json >"$original/expected/leases.json"
  ctl user list >"$original/expected/users.txt"
  ctl role list >"$original/expected/roles.txt"
  kill_all
  data=$original
}

# create_fixture FIXTURE FUNCTION MINOR BASE-PORT [FINAL-MINOR]
create_fixture() {
  [[ ${#requested_fixtures[@]} == 0 || " ${requested_fixtures[*]} " == *" $1 "* ]] || return 0
  say "creating $1"
  fixture=$1 base_port=$4 data=$work/$1 target=0 member_numbers=()
  mkdir "$data"
  "$2" "$3"
  record_responses "${5:-$3}"
  [[ ! -f $work/snapshot.db ]] || mv "$work/snapshot.db" "$data/snapshot.db"
  # etcd preallocates 64 MB per WAL file. The trailing zeros are packed as a sparse hole.
  rm -rf "$work/sparse"
  cp -r --sparse=always "$data" "$work/sparse"
  tar --create --sparse --sort=name --owner=0 --group=0 --numeric-owner --directory="$work/sparse" . |
    gzip -9 >"$output_dir/$1.tar.gz"
}

requested_fixtures=("$@")
build_binaries
mkdir -p "$output_dir"
port=32100
for minor in 3.4 3.5 3.6; do
  create_fixture "first-start-$minor" first_start "$minor" "$port"
  create_fixture "lifecycle-$minor" lifecycle "$minor" "$((port + 10))"
  create_fixture "restored-$minor" restored "$minor" "$((port + 20))"
  port=$((port + 30))
done
create_fixture upgraded upgraded 3.4 "$port" 3.6
ls -l "$output_dir" >&2
