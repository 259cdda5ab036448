#!/usr/bin/env bash
# Builds a release from git history, once per machine, and prints the directory that holds the result.
#
#   scripts/release.sh COMMIT             its four programs, not optimised: for tests
#   scripts/release.sh COMMIT optimised   the same as they were shipped: for benchmarks
#
#   SCATTER_CACHE      where the result is kept (default: $XDG_CACHE_HOME/scatter or ~/.cache/scatter)
#   CARGO_TARGET_DIR   the target directory whose third-party crates are reused (default: target)
set -euo pipefail
cd "$(dirname "$0")/.."
cache=$(realpath -m "${SCATTER_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/scatter}")/releases
work=$cache/work

fail() { echo "release: $*" >&2; exit 1; }

# Runs cargo on the release's sources. Intermediate files go to this checkout's target directory, where third-party
# crates are already compiled; final ones go to $work. Cargo names intermediate files by a hash that covers the profile
# but not the checkout's path, so the release's crates get a profile that no other build uses. Otherwise they would
# replace this checkout's crates. Third-party crates get this checkout's profile.
release_cargo() {
    local package setting profile=(--config "$work/profile.toml")
    sed -n '/^\[profile\./,$p' Cargo.toml >"$work/profile.toml"
    while read -r package; do
        for setting in opt-level=0 debug=false incremental=false codegen-units=7; do
            profile+=(--config "profile.dev.package.$package.$setting")
        done
    done < <(sed -n 's/^name = "\(scatter.*\)"$/\1/p' "$work/Cargo.lock")
    CARGO_BUILD_BUILD_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}") "$work/scripts/cargo.sh" "$@" --locked \
        --manifest-path "$work/Cargo.toml" --target-dir "$work/target" "${profile[@]}"
}

build_programs() {
    local program
    # The programs go into images, so they need the tuned static RocksDB.
    "$work/scripts/rocksdb.sh"
    # Selecting the whole workspace gives third-party crates the features that they have in `make test`.
    release_cargo build --workspace --bin={scatter-{node,gateway,admin},scatterctl}
    mkdir "$work/result"
    for program in scatter-{node,gateway,admin} scatterctl; do
        strip -o "$work/result/$program" "$work/target/debug/$program"
    done
}

# Builds with the release's own profile and target directory, so that nothing of this checkout affects the result.
build_optimised() {
    unset "${!CARGO_PROFILE_RELEASE_@}" "${!PGO_@}"
    CARGO_TARGET_DIR=$work/target "$work/scripts/pgo.sh"
    mv "$work/target/pgo/programs" "$work/result"
}

kind=${2:-programs}
[[ $# -ge 1 && $# -le 2 && $kind =~ ^(programs|optimised)$ ]] ||
    fail "usage: scripts/release.sh COMMIT [optimised]"
if ! commit=$(git rev-parse --quiet --verify --end-of-options "$1^{commit}" 2>/dev/null); then
    case $(git rev-parse --is-shallow-repository 2>/dev/null) in
        true) fail "this shallow clone does not have commit $1; run \`git fetch --unshallow\`" ;;
        false) fail "this repository has no commit $1" ;;
        *) fail "releases are built from git history, and $PWD is not a git clone" ;;
    esac
fi

result=$cache/${commit:0:12}-$(uname -m)-$kind
if [ ! -d "$result" ]; then
    mkdir -p "$cache"
    exec 9>"$cache/lock"
    flock -n 9 || { echo "release: waiting for another build" >&2; flock 9; }
fi
if [ ! -d "$result" ]; then
    echo "release: building $result" >&2
    trap 'rm -rf "$work"' EXIT
    rm -rf "$work"
    mkdir "$work"
    # With the commit's old timestamps, cargo would take the output of another release as up to date.
    git archive "$commit" | tar --extract --touch --directory "$work"
    SCATTER_COMMIT=${commit:0:8} "build_$kind" >&2 9>&-
    mv "$work/result" "$result"
fi
echo "$result"
