#!/usr/bin/env bash
# Builds RocksDB as a static library in the user's cache, shared by all cargo profiles and
# checkouts.
#
#   server/crates/store-rocksdb/build-rocksdb.sh dev       builds it if needed, and prints the variables for cargo
#   server/crates/store-rocksdb/build-rocksdb.sh release   the same, optimised
#
# A second argument, such as `aarch64`, cross-compiles with Debian's toolchain for that
# architecture.
#
# `dev` builds four times as fast as `release`. `make run` and the tests use `dev`. Release binaries
# (`make build`, `make bench`) use `release`.
#
# Why: librocksdb-sys compiles 343 C++ files one by one, 37 CPU-minutes for each cargo profile. A
# library outside target/ serves every checkout and survives `cargo clean`. Without this script, a
# plain `cargo build` still works; it is only slow.
#
# What makes it faster:
#   - A unity build: with 343 files, most of the time went into parsing the same headers.
#   - clang is 25% faster than g++ here. bindgen needs libclang anyway.
#   - `rarely_run` matches code off the read and write paths. It gets its own translation unit.
#   - `never_called` matches code that is only reachable from C API functions that MetaStore does not use.
#     The linker drops those functions, so their callees are not needed. If an update of the rocksdb crate
#     causes an "undefined reference", remove the missing file from the list.
#
# The source files and compiler flags come from the librocksdb-sys version in Cargo.lock.
# No flag selects a CPU: the binaries must start on every machine of their architecture.
#
# ROCKSDB_BUILD_JOBS limits how many units are compiled at once (default: one per core, limited to
# one per 3 GiB of free memory).
set -euo pipefail

readonly units=2
# Regular expressions for paths in RocksDB's list of sources.
readonly never_called='^(tools|utilities/(transactions/(lock|optimistic|pessimistic|transaction|write)|blob_db|backup|persistent_cache|simulator_cache|secondary_index|option_change_migration|memory|leveldb_options|sorted_run_builder|cache_dump_load)|test_util/transaction|db/db_impl/db_impl_follower|db/(repair|experimental)|table/sst_file_dumper)'
readonly rarely_run='^(options|utilities|trace_replay|test_util|port/stack_trace|memtable/hash|table/(plain|cuckoo|adaptive|external|sst_file_writer)|env/(mock_env|env_encryption|fs_remap|file_system_tracer)|db/(blob|import_column|external_sst|db_impl/db_impl_secondary|compaction/compaction_service))'
readonly unit_memory_kib=$((3 * 1024 * 1024))

case ${1:-} in
dev) readonly opt_level=-O0 build_minutes=2 cache_version="" ;;
release) readonly opt_level=-O2 build_minutes=8 cache_version=2 ;;
*) echo "usage: build-rocksdb.sh dev|release [ARCHITECTURE]" >&2; exit 1 ;;
esac

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$(cd "$here/../../.." && pwd)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore

log() { echo "build-rocksdb: $*" >&2; }
die() { log "$*"; exit 1; }

# The version of a package in Cargo.lock.
locked_version() {
    awk -v name="name = \"$1\"" '$0 == name { getline; gsub(/version = |"/, ""); print; exit }' \
        "$root/Cargo.lock"
}

# The newest installed clang++. Debian appends the version to its name.
find_clang() {
    compgen -c clang++ | grep -xE 'clang\+\+(-[0-9]+)?' | sort -Vu | tail -1 || true
}

# clang compiles RocksDB; bindgen reads RocksDB's C header with libclang. g++ provides the C++
# headers.
install_tools() {
    local packages=() newest
    command -v g++ >/dev/null || packages+=(g++)
    if [ -z "$(find_clang)" ]; then
        command -v apt-cache >/dev/null \
            || die "clang++ is missing, and this is not Debian: install clang and libclang"
        log "clang is missing: installing it with apt, to compile RocksDB"
        [ -n "$(apt-cache search --names-only '^clang-[0-9]+$')" ] || as_root apt-get update -qq >&2
        newest=$(apt-cache search --names-only '^clang-[0-9]+$' | sed 's/^clang-\([0-9]*\).*/\1/' | sort -n | tail -1)
        [ -n "$newest" ] || die "apt offers no clang-<version>: install clang and libclang manually"
        packages+=("clang-$newest")
    fi
    [ ${#packages[@]} -eq 0 ] && return
    command -v apt-get >/dev/null || die "missing packages: ${packages[*]}"
    log "installing ${packages[*]}"
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
        "${packages[@]}" >&2
}

as_root() {
    [ "$(id -u)" != 0 ] || { "$@"; return; }
    log "running: sudo $*"
    sudo "$@"
}

# A package's source directory, from cargo's registry cache or else from `cargo metadata` (which
# downloads the sources if needed; registries, vendoring and patches all work).
source_dir() {
    local path
    for path in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$1-$(locked_version "$1")"; do
        [ -d "$path" ] && { echo "$path"; return; }
    done
    log "asking cargo for the sources of $1"
    path=$(cargo metadata --locked --format-version 1 --manifest-path "$root/Cargo.toml" \
        | grep -o "\"manifest_path\":\"[^\"]*/$1[^/\"]*/Cargo.toml\"" | head -1 || true)
    path=${path#'"manifest_path":"'}
    [ -n "$path" ] || die "cargo metadata --locked did not list the sources of $1 (is Cargo.lock stale?)"
    dirname "${path%\"}"
}

default_jobs() {
    local cores free_kib jobs_max
    cores=$(nproc)
    free_kib=$(awk '/^MemAvailable:/ { print $2 }' /proc/meminfo)
    jobs_max=$((free_kib / unit_memory_kib))
    [ "$jobs_max" -ge 1 ] || jobs_max=1
    echo $((cores < jobs_max ? cores : jobs_max))
}

architecture=${2:-$(uname -m)}
version=$(locked_version librocksdb-sys)
[ -n "$version" ] || die "$root/Cargo.lock does not list librocksdb-sys"

install_tools
compiler=$(find_clang)

flags=(-std=c++20 -fPIC -ffunction-sections -fdata-sections -w -include cstdint -DNDEBUG=1
    -DLZ4=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX
    -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT
    -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT)
binutils_prefix=""
if [ "$architecture" != "$(uname -m)" ]; then
    flags+=("--target=$architecture-linux-gnu")
    binutils_prefix=$architecture-linux-gnu-
fi

# The cache key covers the sources, flags and compiler. Increment `cache_version` after any other
# change that affects the library.
key=$(printf '%s\n' "$opt_level$cache_version" "$version" "$(locked_version lz4-sys)" \
    "$architecture" "$compiler" "$units" "$never_called" "$rarely_run" "${flags[@]}" | sha256sum | cut -c1-12)
target=$cache/rocksdb-${version%%+*}-$key

# Splits the files on standard input, relative to directory $1, into $3 units of about equal size,
# named $2-N.cc. Keeps RocksDB's file order, because adjacent files tend to share headers.
write_units() {
    (cd "$1" && xargs wc -c) | awk -v units="$3" -v unit="$2" '
        $2 == "total" { next }
        { size[NR] = $1; name[NR] = $2; total += $1; count = NR }
        END {
            for (i = 1; i <= count; i++) {
                number = int(done * units / total); done += size[i]
                printf "#include \"rocksdb/%s\"\n", name[i] > sprintf("%s-%d.cc", unit, number)
            }
        }'
}

build() {
    [ "$(uname -s)" = Linux ] || die "only Linux is supported: let cargo build RocksDB itself"
    local rocksdb lz4 work jobs
    rocksdb=$(source_dir "librocksdb-sys")
    lz4=$(source_dir lz4-sys)/liblz4/lib
    work=$target/build
    mkdir -p "$work" "$target/lib"

    # The crate ships a pre-generated build_version.cc.
    sed -e 's/[[:space:]]*$//' -e '/^$/d' -e '/^util\/build_version\.cc$/d' "$rocksdb/rocksdb_lib_sources.txt" \
        | grep -Ev "$never_called" >"$work/sources"
    rm -f "$work"/*.cc
    grep -Ev "$rarely_run" "$work/sources" | write_units "$rocksdb/rocksdb" "$work/often" "$units"
    grep -E "$rarely_run" "$work/sources" | write_units "$rocksdb/rocksdb" "$work/rare" 1
    echo '#include "build_version.cc"' >>"$work/rare-0.cc"

    jobs=${ROCKSDB_BUILD_JOBS:-$(default_jobs)}
    log "compiling $(wc -l <"$work/sources") files in $target, $jobs at once: about $((build_minutes / jobs + 1)) minutes"
    # Objects are renamed into place when complete, so an interrupted build can resume.
    export CXX_COMMAND
    # Strip this machine's path from the source file names in log lines.
    CXX_COMMAND=$(printf '%q ' "$compiler" "${flags[@]}" "-ffile-prefix-map=$rocksdb=" "-I$rocksdb/rocksdb/include" \
        "-I$rocksdb/rocksdb" "-I$rocksdb/rocksdb/third-party/gtest-1.8.1/fused-src" "-I$rocksdb" "-I$lz4")
    printf '%s\n' "$work"/*.cc | xargs -P "$jobs" -I{} bash -c '
        set -e
        object=${1%.cc}.o
        [ -f "$object" ] && exit 0
        eval "nice $CXX_COMMAND $2 -c \"\$1\" -o \"\$object.part\""
        mv "$object.part" "$object"
        echo "build-rocksdb: $(basename "$object") done" >&2
    ' _ {} "$opt_level" || die "a unit did not compile; its messages are above"

    # Link into one object. If several units define a function, the first one wins.
    "${binutils_prefix}ld" -r "$work"/often-*.o "$work"/rare-*.o -o "$work/rocksdb.o"
    rm -f "$work/librocksdb.a"
    "${binutils_prefix}ar" crs "$work/librocksdb.a" "$work/rocksdb.o"
    mv "$work/librocksdb.a" "$target/lib/librocksdb.a"
    rm -r "$work"
    log "built $(du -h "$target/lib/librocksdb.a" | cut -f1) in $target/lib"
}

mkdir -p "$cache"
if [ ! -f "$target/lib/librocksdb.a" ]; then
    exec 9>"$cache/rocksdb.lock"
    flock 9
    # Another build may have built the library while this one waited for the lock.
    [ -f "$target/lib/librocksdb.a" ] || build
fi

# A different library has a different path, which makes cargo relink.
echo "export ROCKSDB_LIB_DIR=$target/lib"
echo "export ROCKSDB_STATIC=1"
