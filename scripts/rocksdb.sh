#!/usr/bin/env bash
# Provides RocksDB once per machine and prints the directory that holds the library.
#
#   scripts/rocksdb.sh        the tuned static library, for packages, images and benchmarks
#   scripts/rocksdb.sh quick  the tuned library if it is cached; otherwise an installed library of the same version,
#                             conda-forge's if micromamba is installed, or an unoptimised build from source
#
# Cargo would compile RocksDB file by file for each profile and target directory, mostly re-parsing the same headers.
# This script uses a unity build of a few equal parts, which takes a fifth of the time. The workspace links the cached
# library through ROCKSDB_LIB_DIR. The cache key includes the crate version and the CPU architecture. Concurrent runs
# wait for the first one. An interrupted build resumes from the finished parts.
#   ROCKSDB_PREBUILT  0 uses neither an installed library nor conda-forge's
#   SCATTER_CACHE     the cache directory (default: $XDG_CACHE_HOME/scatter or ~/.cache/scatter)
#   CXX               the C++ compiler (default: c++)
set -euo pipefail
top=$(cd "$(dirname "$0")/.." && pwd)
cache=${SCATTER_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/scatter}
version=$(awk '/^name = "librocksdb-sys"$/ {getline; gsub(/[",]/, ""); print $3}' "$top/Cargo.lock")
[ -n "$version" ] || { echo "rocksdb: librocksdb-sys is not in Cargo.lock" >&2; exit 1; }
lib_dir="$cache/rocksdb-$version-lz4-$(uname -m)"
optimisation=-O2
parts=8
# `part_mib` is the memory needed to compile one part. GCC collects no garbage until its heap reaches `heap_kib`, which
# saves a tenth of the time.
part_mib=2000
heap_kib=1000000
# The sources on an iterator's per-row path. They form one part with aggressive inlining, which cuts the time per row by
# a quarter.
iterator_sources="db/arena_wrapped_db_iter.cc db/db_iter.cc db/dbformat.cc db/wide/read_path_blob_resolver.cc
    table/merging_iterator.cc table/block_based/block.cc table/block_based/block_based_table_iterator.cc
    util/cleanable.cc util/coding.cc util/comparator.cc util/status.cc"

say() { echo "rocksdb: $*" >&2; }
fail() { say "$*"; exit 1; }

# Fetches the crates, and sets `rocksdb` and `lz4` to the source directories of librocksdb-sys and lz4-sys.
find_sources() {
    local host packages
    host=$(rustc -vV | sed -n 's/^host: //p')
    packages=$(cargo metadata --format-version 1 --locked --filter-platform "$host" --manifest-path "$top/Cargo.toml" \
        | grep -o '"manifest_path":"[^"]*"' | cut -d '"' -f 4) || fail "cargo could not fetch the sources"
    rocksdb=$(sed -n 's|\(/librocksdb-sys[^/]*\)/Cargo.toml$|\1|p' <<<"$packages")
    lz4=$(sed -n 's|\(/lz4-sys[^/]*\)/Cargo.toml$|\1/liblz4/lib|p' <<<"$packages")
    [ -f "$rocksdb/rocksdb_lib_sources.txt" ] || fail "the sources of librocksdb-sys are not where cargo says"
    [ -f "$lz4/lz4.h" ] || fail "the sources of lz4-sys are not where cargo says"
}

# Prints the compiler flags. They match those of librocksdb-sys, with these differences:
# - Warnings are off, and local paths are stripped from messages.
# - -fPIE allows more inlining. It is safe because the library is only linked into executables.
# - PERF_CONTEXT is off, because nothing reads its per-call counters.
flags() {
    cat <<FLAGS
-std=c++20 $optimisation -fPIE -ffunction-sections -fdata-sections -w -include cstdint
--param ggc-min-heapsize=$heap_kib
-DNDEBUG=1 -DNPERF_CONTEXT -DLZ4=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX
-DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT
-DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT
"-I$rocksdb/rocksdb/include" "-I$rocksdb/rocksdb" "-I$rocksdb" "-I$lz4" "-ffile-prefix-map=$rocksdb/="
FLAGS
    [ "$(uname -m)" != aarch64 ] || echo "-march=armv8-a+crc+aes+crypto"
}

# Groups the sources into parts of about equal size, and writes a Makefile that builds the library from them.
write_parts() {
    local build=$1
    mkdir -p "$build"
    flags >"$build/flags.new"
    # Recompile all parts if the flags changed.
    if ! cmp -s "$build/flags.new" "$build/flags"; then
        rm -f "$build"/part-*
        mv "$build/flags.new" "$build/flags"
    fi
    (cd "$rocksdb/rocksdb" && xargs -n 1 <<<"util/build_version.cc $iterator_sources" \
        | grep -v -x -F -f - ../rocksdb_lib_sources.txt | xargs wc -c) \
        | awk -v parts="$parts" -v build="$build" '
            $2 == "total" { next }
            { file[NR] = $2; bytes[NR] = $1; all += $1 }
            END {
                for (i = 1; i <= NR; i++) {
                    if (!(i in file)) continue
                    name = sprintf("%s/part-%02d.cc", build, int(before * parts / all) + 1)
                    before += bytes[i]
                    text[name] = text[name] "#include \"" file[i] "\"\n"
                }
                for (name in text) printf "%s", text[name] >name
            }'
    echo '#include "build_version.cc"' >"$build/part-00.cc"
    xargs printf '#include "%s"\n' <<<"$iterator_sources" >"$build/part-iterator.cc"
    cat >"$build/Makefile" <<'MAKE'
librocksdb.a: $(patsubst %.cc,%.o,$(wildcard part-*.cc))
	rm -f $@
	ar crs $@ $^
part-iterator.o: INLINING = -fno-plt -fno-tree-slp-vectorize --param inline-unit-growth=300 \
	--param large-function-growth=400 \
	--param max-inline-insns-single=400 --param max-inline-insns-auto=200
%.o: %.cc
	$(CXX) @flags $(INLINING) -c $< -o $@.new
	mv $@.new $@
MAKE
}

# Prints the number of parallel compiler jobs, limited by CPUs and available memory.
jobs() {
    local processors mib
    processors=$(nproc)
    mib=$(awk '/^MemAvailable:/ {print int($2 / 1024)}' /proc/meminfo)
    local max_jobs=$((mib / part_mib))
    [ "$max_jobs" -ge 1 ] || max_jobs=1
    echo $((processors < max_jobs ? processors : max_jobs))
}

# Reports each finished part, with the remaining time at the pace so far. The two small parts are not counted.
show_progress() {
    local make_pid=$1 folder=$2 started=$SECONDS ready resumed='' reported='' width estimate
    width=$(jobs)
    while kill -0 "$make_pid" 2>/dev/null; do
        ready=$(find "$folder" -name 'part-0[1-9].o' | wc -l)
        : "${resumed:=$ready}"
        if [ "$ready" != "$reported" ]; then
            # Parts finish in rounds of `width`.
            local finished=$(((ready - resumed) / width)) all=$(((parts - resumed + width - 1) / width))
            estimate=
            if ((0 < finished && finished < all && (ready - resumed) % width == 0)); then
                estimate=", about $(((SECONDS - started) * (all - finished) / finished)) s left"
            fi
            say "$ready of $parts parts compiled in $((SECONDS - started)) s$estimate"
            reported=$ready
        fi
        sleep 1
    done
}

compile() {
    local build="$lib_dir/build" make_pid
    find_sources
    write_parts "$build"
    say "compiling RocksDB ${version#*+} once for this machine into $lib_dir"
    # Close the lock's descriptor, so that a compiler that outlives this script does not hold the lock.
    env -u MAKEFLAGS -u MAKELEVEL make -C "$build" -j "$(jobs)" CXX="${CXX:-c++}" >"$lib_dir/build.log" 2>&1 9>&- &
    make_pid=$!
    # make stops its compilers before it exits.
    trap 'kill "$make_pid" 2>/dev/null; wait "$make_pid"; exit 130' INT TERM HUP
    trap 'kill "$make_pid" 2>/dev/null || true' EXIT
    show_progress "$make_pid" "$build"
    wait "$make_pid" || { tail -n 30 "$lib_dir/build.log" >&2; fail "failed; the whole log: $lib_dir/build.log"; }
    trap - INT TERM HUP EXIT
    mv "$build/librocksdb.a" "$lib_dir/librocksdb.a"
    rm -rf "$build"
    say "done"
}

# Prints the directory of an installed library that matches the bindings and can read stores, which use LZ4.
installed() {
    local folder
    pkg-config --exact-version="${version#*+}" rocksdb 2>/dev/null \
        && folder=$(pkg-config --variable=libdir rocksdb) \
        && grep -qs LZ4_decompress "$folder/librocksdb.so" && echo "$folder"
}

# Prints the directory of conda-forge's library. The "default" variant leaves the allocator to the program.
from_conda() {
    local prefix=$lib_dir/conda
    if [ ! -e "$prefix/complete" ]; then
        command -v micromamba >/dev/null || return 1
        say "fetching RocksDB ${version#*+} from conda-forge; ROCKSDB_PREBUILT=0 compiles it instead"
        rm -rf "$prefix"
        if micromamba create -q -y -r "$lib_dir/downloads" -p "$prefix" --override-channels -c conda-forge \
            "rocksdb=${version#*+}=*default" >&2 9>&-; then
            touch "$prefix/complete"
        fi
        rm -rf "$lib_dir/downloads"
    fi
    [ -e "$prefix/complete" ] && echo "$prefix/lib"
}

kind=${1:-tuned}
[[ $kind =~ ^(tuned|quick)$ ]] || fail "usage: scripts/rocksdb.sh [quick]"
if [ "$kind" = quick ] && [ ! -f "$lib_dir/librocksdb.a" ]; then
    lib_dir+=-quick optimisation=-O0
fi
if [ ! -f "$lib_dir/librocksdb.a" ]; then
    mkdir -p "$lib_dir"
    exec 9>"$lib_dir/lock"
    flock -n 9 || { say "waiting for another build"; flock 9; }
    if [ "$kind" = quick ] && [ "${ROCKSDB_PREBUILT:-1}" != 0 ] && { installed || from_conda; }; then exit 0; fi
    [ -f "$lib_dir/librocksdb.a" ] || compile
fi
echo "$lib_dir"
