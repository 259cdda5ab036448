#!/usr/bin/env bash
# Runs cargo with the cached RocksDB build and the commit, for example `scripts/cargo.sh test -p scatter-node`.
#
# Without the variables below, cargo spends minutes compiling RocksDB for each profile and target directory. This script
# also saves them in .cargo/local.toml, so that plain `cargo` and editors share its debug builds.
set -euo pipefail
scripts=$(cd "$(dirname "$0")" && pwd)

# Remaps source paths, so that panic and log messages do not reveal the build host's directories.
remap_paths() {
    local top=${scripts%/*} flags index target
    target=${CARGO_TARGET_DIR:-$top/target}
    read -ra flags <<<"${RUSTFLAGS:-}"
    # As in cargo, the encoded form takes precedence.
    [ -z "${CARGO_ENCODED_RUSTFLAGS:-}" ] || IFS=$'\x1f' read -ra flags <<<"$CARGO_ENCODED_RUSTFLAGS"
    cargo fetch --locked --manifest-path "$top/Cargo.toml"
    for index in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/; do
        flags+=("--remap-path-prefix=${index%/}=crates")
    done
    mkdir -p "$target"
    flags+=("--remap-path-prefix=$(cd "$target" && pwd)=target" "--remap-path-prefix=$top=.")
    # Unlike RUSTFLAGS, the encoded form allows spaces in paths.
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f'; echo "${flags[*]}")
    export CARGO_ENCODED_RUSTFLAGS
}

# save_variables NAME...: writes those that are set to .cargo/local.toml. Cargo rebuilds when a variable differs, so
# every variable that this script sets for debug builds must be saved.
save_variables() {
    local file=${scripts%/*}/.cargo/local.toml text=$'# Written by scripts/cargo.sh.\n[env]' name value
    for name; do
        [ -n "${!name+set}" ] || continue
        value=${!name//\\/\\\\}
        text+=$'\n'"$name = \"${value//\"/\\\"}\""
    done
    # Editors may reload the workspace after each write. The rename hides a partial file from concurrent builds.
    if [ -w "${file%/*}" ] && [ "$text" != "$(cat "$file" 2>/dev/null)" ]; then
        echo "$text" >"$file.$$"
        mv -f "$file.$$" "$file"
    fi
}

kind=quick
for argument; do
    case $argument in
        --) break ;;
        --release | -r) kind=tuned; remap_paths ;;
        --profile* | install | bench) kind=tuned ;;
    esac
done
ROCKSDB_LIB_DIR=$("$scripts/rocksdb.sh" $kind)
SCATTER_COMMIT=$("$scripts/commit.sh")
export SCATTER_COMMIT ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
# A prebuilt library is linked dynamically, because it needs other libraries from its directory.
[ ! -e "$ROCKSDB_LIB_DIR/librocksdb.so" ] || unset ROCKSDB_STATIC
save_variables ROCKSDB_LIB_DIR ROCKSDB_STATIC SCATTER_COMMIT
# The saved commit becomes stale with the next edit, so release programs read a variable that is not saved.
[ $kind = quick ] || export SCATTER_RELEASE_COMMIT=$SCATTER_COMMIT
# Rust ships a fast linker on x86-64. On other architectures, use mold if it is installed. `mold -run` needs no compiler
# flag, so it does not invalidate cargo's cache.
if [ "$(uname -m)" != x86_64 ] && command -v mold >/dev/null; then
    exec mold -run cargo "$@"
fi
exec cargo "$@"
