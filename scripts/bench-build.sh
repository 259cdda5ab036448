#!/usr/bin/env bash
# Builds the programs of a release and scatter-bench, for scripts/bench.sh and scripts/paper.sh. Prints their directory.
#
#   --publish    the results will be published
#   PGO=0        makes a plain release build, without the profile-guided optimisation of scripts/pgo.sh
#   PREBUILT=1   only prints the directory
set -euo pipefail
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target}

fail() { echo "bench-build.sh: $*" >&2; exit 1; }

case ${PGO:=1} in
    0) programs=$target/release ;;
    1) programs=$target/pgo/programs ;;
    *) fail "PGO must be 0 or 1" ;;
esac
if [ -z "${PREBUILT:-}" ]; then
    # The benchmark would refuse too, but only after a long build.
    [[ ${1:-} != --publish || $(scripts/commit.sh) != *-modified ]] \
        || fail "results are not published from a modified tree; commit, or pass --no-publish"
    # The load generator is built separately, because its Cargo features would change the programs.
    scripts/cargo.sh build --release --locked -p scatter-bench >&2
    if [ "$PGO" = 0 ]; then
        scripts/cargo.sh build --release --locked --package={scatter-{node,gateway,admin},scatterctl} >&2
    else
        PGO_TRAINER=$target/release/scatter-bench scripts/pgo.sh >/dev/null
        # The benchmarks look for the programs beside scatter-bench.
        cp "$target/release/scatter-bench" "$programs"
    fi
fi
[ -x "$programs/scatter-bench" ] || fail "$programs/scatter-bench is missing; unset PREBUILT, or change PGO"
realpath "$programs"
