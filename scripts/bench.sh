#!/usr/bin/env bash
# Measures Scatter against etcd on this host, and updates docs/reference/benchmarks.md.
#
# Builds the release binaries, gets etcd through scripts/etcd.sh, and runs `scatter-bench compare`.
# Arguments are passed on and override the defaults below: `scripts/bench.sh --rounds 1 --connections 64,256`.
# Another subcommand may come first; `make help` lists them.
#   ETCD   path of the etcd binary (default: Debian 13's)
set -euo pipefail
top=$(cd "$(dirname "$0")/.." && pwd)
cd "$top"
made_by="scripts/bench.sh${*:+ $*}"
benchmark=compare
if [[ ${1:--} != -* ]]; then
    benchmark=$1
    shift
fi
binaries=${CARGO_TARGET_DIR:-target}/release
options=(--made-by "$made_by" --write docs/reference/benchmarks.md)
case $benchmark in
    compare) options+=(--gap-trials 5 --json "$binaries/benchmarks.json") ;;
    groups) options+=(--json "$binaries/groups.json") ;;
    scale) options+=(--json "$binaries/growth.json") ;;
    consul) options+=(--consul "$(scripts/tools.sh consul)") ;;
    scans | full | transactions | coordination | backup | security | neighbours | field) ;;
    *) echo "bench.sh: there is no benchmark $benchmark; see \`make help\`" >&2 && exit 2 ;;
esac
if [ "$benchmark" = scale ] && [ "$(id -u)" != 0 ] && [[ " $* " != *" --render-only "* ]]; then
    echo "bench.sh: this benchmark sets CPU quotas with cgroups, which needs root" >&2
    exit 1
fi
[[ $benchmark =~ ^(security|neighbours|field|groups|consul)$ ]] || options+=(--etcd "$(scripts/etcd.sh)")
echo "bench.sh: building the release binaries" >&2
packages=(-p scatter-node -p scatter-gateway -p scatter-bench)
[[ ! $benchmark =~ ^(transactions|field|groups)$ ]] || packages+=(-p scatter-admin)
[ "$benchmark" != backup ] || packages+=(-p scatter-admin -p scatter-client)
scripts/cargo.sh build --release "${packages[@]}"
echo "bench.sh: measuring; run nothing else on this host" >&2
# A container engine's packet filters cost as much CPU as a bare HTTP server. A new network namespace has no filters.
isolate=()
if unshare --net ip link set lo up 2>/dev/null; then
    # shellcheck disable=SC2016  # the inner shell expands "$@"
    isolate=(unshare --net sh -c 'ip link set lo up && exec "$@"' sh)
fi
exec "${isolate[@]}" "$binaries/scatter-bench" "$benchmark" "${options[@]}" "$@"
