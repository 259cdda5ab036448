#!/usr/bin/env bash
# Builds the release programs for scripts/bench.sh and scripts/paper.sh, unless PREBUILT is set.
#
#   --publish   the results will be published
set -euo pipefail
cd "$(dirname "$0")/.."
[ -z "${PREBUILT:-}" ] || exit 0
# The benchmark would refuse too, but only after a long build.
if [[ ${1:-} = --publish && $(scripts/commit.sh) = *-modified ]]; then
    echo "bench-build.sh: results are not published from a modified tree; commit, or pass --no-publish" >&2
    exit 1
fi
# The load generator is built separately, because its Cargo features would make the programs differ from dist.sh's.
scripts/cargo.sh build --release --locked -p scatter-node -p scatter-gateway -p scatter-admin -p scatter-client
scripts/cargo.sh build --release --locked -p scatter-bench
