#!/usr/bin/env bash
# Runs cargo with the cached RocksDB build, for example `scripts/cargo.sh test -p scatter-node`.
#
# Plain `cargo` would spend minutes compiling RocksDB for each profile and target directory. The variables below are
# build inputs, so alternating between this script and plain `cargo` causes rebuilds. Crates that do not depend on the
# node (scatter-core, scatter-sim) need only plain `cargo`.
set -euo pipefail
scripts=$(cd "$(dirname "$0")" && pwd)
kind=quick
for argument; do
    case $argument in
        --) break ;;
        --release | -r | --profile* | install | bench) kind=tuned ;;
    esac
done
ROCKSDB_LIB_DIR=$("$scripts/rocksdb.sh" $kind)
export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
# A prebuilt library is linked dynamically, because it needs other libraries from its directory.
[ ! -e "$ROCKSDB_LIB_DIR/librocksdb.so" ] || unset ROCKSDB_STATIC
# Rust ships a fast linker on x86-64. On other architectures, use mold if it is installed. `mold -run` needs no compiler
# flag, so it does not invalidate cargo's cache.
if [ "$(uname -m)" != x86_64 ] && command -v mold >/dev/null; then
    exec mold -run cargo "$@"
fi
exec cargo "$@"
