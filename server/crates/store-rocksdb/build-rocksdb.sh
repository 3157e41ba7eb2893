#!/usr/bin/env bash
# Builds RocksDB as a static library in the user's cache, unless it is there, and prints its
# directory. build.rs runs this:
#
#   build-rocksdb.sh debug|release ARCHITECTURE LIBROCKSDB_SYS_SOURCES LZ4_HEADERS
#
# `debug` is not optimised, and builds four times as fast. A foreign architecture needs Debian's
# cross toolchain. CXX selects the compiler, and may include a wrapper or flags.
#
# Why: librocksdb-sys compiles 343 C++ files one by one, 37 CPU-minutes for each cargo profile. A
# library outside target/ serves every checkout and survives `cargo clean`.
#
# What makes it faster:
#   - A unity build: with 343 files, most of the time went into parsing the same headers.
#   - clang is 25% faster than g++ here. bindgen needs libclang anyway.
#   - `rarely_run` matches code off the read and write paths. It gets its own translation unit.
#   - `never_called` matches code that is only reachable from C API functions that MetaStore does not use.
#     The linker drops those functions, so their callees are not needed. If an update of the rocksdb crate
#     causes an "undefined reference", remove the missing file from the list.
#
# No flag selects a CPU: the binaries must start on every machine of their architecture.
#
# It compiles as many units at once as cargo's --jobs allows, but only one per 3 GiB of free memory.
set -euo pipefail

readonly units=2
# Regular expressions for paths in RocksDB's list of sources.
readonly never_called='^(tools|utilities/(transactions/(lock|optimistic|pessimistic|transaction|write)|blob_db|backup|persistent_cache|simulator_cache|secondary_index|option_change_migration|memory|leveldb_options|sorted_run_builder|cache_dump_load)|test_util/transaction|db/db_impl/db_impl_follower|db/(repair|experimental)|table/sst_file_dumper)'
readonly rarely_run='^(options|utilities|trace_replay|test_util|port/stack_trace|memtable/hash|table/(plain|cuckoo|adaptive|external|sst_file_writer)|env/(mock_env|env_encryption|fs_remap|file_system_tracer)|db/(blob|import_column|external_sst|db_impl/db_impl_secondary|compaction/compaction_service))'
readonly unit_memory_kib=$((3 * 1024 * 1024))

case $1 in
debug) readonly opt_level=-O0 ;;
*) readonly opt_level=-O2 ;;
esac
readonly architecture=$2 rocksdb=$3 lz4=$4
cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore

source "$(dirname "${BASH_SOURCE[0]}")/../../../tests/tools/common.sh"

# The default is the newest installed clang++. Debian appends the version to its name.
if [ -z "${CXX:-}" ]; then
    CXX=$(compgen -c clang++ | grep -xE 'clang\+\+(-[0-9]+)?' | sort -Vu | tail -1) ||
        die "clang++ is missing: install clang, set CXX, or let 'make run' install it"
fi
read -ra compiler <<<"$CXX"
compiler_version=$("${compiler[@]}" --version) || die "cannot run the C++ compiler '$CXX'"

parallel_units() {
    local free_kib jobs_max
    free_kib=$(awk '/^MemAvailable:/ { print $2 }' /proc/meminfo)
    jobs_max=$((free_kib / unit_memory_kib))
    [ "$jobs_max" -ge 1 ] || jobs_max=1
    echo $((NUM_JOBS < jobs_max ? NUM_JOBS : jobs_max))
}

flags=(-std=c++20 -fPIC -ffunction-sections -fdata-sections -w -include cstdint -DNDEBUG=1
    -DLZ4=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX
    -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT
    -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT)
binutils_prefix=""
if [ "$architecture" != "$(uname -m)" ]; then
    # A cross g++ has only one target, and no flag to select it.
    [[ $compiler_version != *clang* ]] || flags+=("--target=$architecture-linux-gnu")
    binutils_prefix=$architecture-linux-gnu-
fi

# The cache key covers the versions of the sources, the compiler, and this script with its flags.
key=$({
    echo "${rocksdb##*/} $architecture $CXX $compiler_version"
    cat "$rocksdb/build_version.cc" "$lz4/lz4.h" "${BASH_SOURCE[0]}"
} | sha256sum | cut -c1-12)
target=$cache/rocksdb$opt_level-$key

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
    [ "$(uname -s)" = Linux ] || die "MetaStore's server needs Linux"
    local work=$target/build
    mkdir -p "$work" "$target/lib"

    # The crate ships a pre-generated build_version.cc.
    sed -e 's/[[:space:]]*$//' -e '/^$/d' -e '/^util\/build_version\.cc$/d' "$rocksdb/rocksdb_lib_sources.txt" \
        | grep -Ev "$never_called" >"$work/sources"
    rm -f "$work"/*.cc
    grep -Ev "$rarely_run" "$work/sources" | write_units "$rocksdb/rocksdb" "$work/often" "$units"
    grep -E "$rarely_run" "$work/sources" | write_units "$rocksdb/rocksdb" "$work/rare" 1
    echo '#include "build_version.cc"' >>"$work/rare-0.cc"

    # Objects are renamed into place when complete, so an interrupted build can resume.
    export CXX_COMMAND
    # Strip this machine's path from the source file names in log lines.
    CXX_COMMAND=$(printf '%q ' "${compiler[@]}" "${flags[@]}" "-ffile-prefix-map=$rocksdb=" "-I$rocksdb/rocksdb/include" \
        "-I$rocksdb/rocksdb" "-I$rocksdb/rocksdb/third-party/gtest-1.8.1/fused-src" "-I$rocksdb" "-I$lz4")
    printf '%s\n' "$work"/*.cc | xargs -P "$(parallel_units)" -I{} bash -c '
        set -e
        object=${1%.cc}.o
        [ -f "$object" ] && exit 0
        eval "$CXX_COMMAND $2 -c \"\$1\" -o \"\$object.part\""
        mv "$object.part" "$object"
    ' _ {} "$opt_level" || die "a unit did not compile; its messages are above"

    # Link into one object. If several units define a function, the first one wins.
    "${binutils_prefix}ld" -r "$work"/often-*.o "$work"/rare-*.o -o "$work/rocksdb.o"
    rm -f "$work/librocksdb.a"
    "${binutils_prefix}ar" crs "$work/librocksdb.a" "$work/rocksdb.o"
    # Cargo runs a build script again if a file that it watches is newer than the last run.
    touch --date 2000-01-01 "$work/librocksdb.a"
    mv "$work/librocksdb.a" "$target/lib/librocksdb.a"
    rm -r "$work"
}

mkdir -p "$cache"
if [ ! -f "$target/lib/librocksdb.a" ]; then
    exec 9>"$target.lock"
    flock 9
    # Another build may have built the library while this one waited for the lock.
    [ -f "$target/lib/librocksdb.a" ] || build
fi

echo "$target/lib"
