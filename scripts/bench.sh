#!/usr/bin/env bash
# Measures Scatter against etcd and a bare HTTP server on this host, and updates docs/reference/benchmarks.md.
#
# Builds the release binaries, gets etcd through scripts/etcd.sh, and runs `scatter-bench compare`.
# Arguments are passed on and override the defaults below: `scripts/bench.sh --rounds 1 --connections 64,256`.
# A subcommand may come first: scans, transactions, coordination, backup, security, neighbours, field, full or scale.
#   ETCD   path of the etcd binary (default: Debian 13's)
set -euo pipefail
top=$(cd "$(dirname "$0")/.." && pwd)
cd "$top"
if [ "${1:-}" = scale ] && [ "$(id -u)" != 0 ] && [[ " $* " != *" --render-only "* ]]; then
    echo "bench.sh: this benchmark sets CPU quotas with cgroups, which needs root" >&2
    exit 1
fi
[[ ${1:-} =~ ^(security|neighbours|field)$ ]] || etcd=$(scripts/etcd.sh)
ROCKSDB_LIB_DIR=$(scripts/rocksdb.sh)
export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
echo "bench.sh: building the release binaries" >&2
packages=(-p scatter-node -p scatter-gateway -p scatter-bench)
[[ ! ${1:-} =~ ^(transactions|field)$ ]] || packages+=(-p scatter-admin)
[ "${1:-}" != backup ] || packages+=(-p scatter-admin -p scatter-client)
cargo build --release "${packages[@]}"
binaries=${CARGO_TARGET_DIR:-target}/release
echo "bench.sh: measuring; run nothing else on this host" >&2
# A container engine's packet filters cost as much CPU as a bare HTTP server. A new network namespace has no filters.
isolate=()
if [ "$(id -u)" = 0 ] && command -v ip unshare >/dev/null; then
    # shellcheck disable=SC2016  # the inner shell expands "$@"
    isolate=(unshare --net sh -c 'ip link set lo up && exec "$@"' sh)
fi
if [ -z "${etcd:-}" ]; then
    exec "${isolate[@]}" "$binaries/scatter-bench" "$@" --made-by "scripts/bench.sh $*" \
        --write docs/reference/benchmarks.md
fi
if [ "${1:-}" = scale ]; then
    exec "${isolate[@]}" "$binaries/scatter-bench" scale --etcd "$etcd" --made-by "scripts/bench.sh $*" \
        --json "$binaries/growth.json" --write docs/reference/benchmarks.md "${@:2}"
fi
if [[ ${1:-} =~ ^(scans|full|transactions|coordination|backup)$ ]]; then
    exec "${isolate[@]}" "$binaries/scatter-bench" "$@" --etcd "$etcd" --made-by "scripts/bench.sh $*" \
        --write docs/reference/benchmarks.md
fi
exec "${isolate[@]}" "$binaries/scatter-bench" compare --etcd "$etcd" --gap-trials 5 \
    --made-by "scripts/bench.sh${*:+ $*}" --json "$binaries/benchmarks.json" \
    --write docs/reference/benchmarks.md "$@"
