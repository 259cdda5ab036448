#!/usr/bin/env bash
# Runs a subcommand of `scatter-bench`, by default `compare`, and updates docs/reference/benchmarks.md.
#
#   scripts/bench.sh [BENCHMARK] [--no-publish] [OPTION...]
#
# That page lists the benchmarks, which get the options.
#   --no-publish   only prints the results, and so accepts a modified tree and any build
#   PREBUILT=1     uses the release programs in the target directory without building them
#   PGO=0          measures a plain release build instead of the profile-guided programs of a release
#   ETCD           path of the etcd binary (default: that of scripts/etcd.sh)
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
options=() arguments=() publish=--publish
for argument; do
    if [ "$argument" = --no-publish ]; then publish=; else arguments+=("$argument"); fi
done
case $benchmark in
    compare) options+=(--json "$binaries/benchmarks.json") ;;
    groups) options+=(--json "$binaries/groups.json") ;;
    consul) options+=(--consul "$(scripts/tools.sh consul)") ;;
    deployed | scans | full | transactions | coordination | backup | follow | snapshots | security | neighbours) ;;
    scale | threads | field | sites | quotas) ;;
    # The docs compare no releases.
    release) publish= ;;
    *) echo "bench.sh: there is no benchmark $benchmark; see docs/reference/benchmarks.md" >&2 && exit 2 ;;
esac
if [[ $benchmark =~ ^(scale|threads)$ || $benchmark = release && " $*" != *" --parts"* ]] && [ "$(id -u)" != 0 ]; then
    echo "bench.sh: this benchmark sets CPU quotas with cgroups, which needs root" >&2
    exit 1
fi
[ -z "$publish" ] || options+=(--made-by "$made_by" --write docs/reference/benchmarks.md)
[[ $benchmark =~ ^(security|neighbours|field|groups|follow|snapshots|sites|quotas|consul|release|threads)$ ]] ||
    options+=(--etcd "$(scripts/etcd.sh)")
programs=$(scripts/bench-build.sh "$publish")
mkdir -p "$binaries"
if [[ $benchmark = release && " ${arguments[*]}" != *" --against"* ]]; then
    released=$(scripts/release.sh "$(sed -n 's/^RELEASE := //p' Makefile)" optimised)
    options+=(--against "$released")
fi
echo "bench.sh: measuring; run nothing else on this host" >&2
# A container engine's packet filters cost as much CPU as a bare HTTP server. A new network namespace has no filters.
isolate=()
if unshare --net ip link set lo up 2>/dev/null; then
    # shellcheck disable=SC2016  # the inner shell expands "$@"
    isolate=(unshare --net sh -c 'ip link set lo up && exec "$@"' sh)
else
    echo "bench.sh: a network namespace needs root and iproute2, so the host's packet filters apply" >&2
fi
exec "${isolate[@]}" "$programs/scatter-bench" "$benchmark" "${options[@]}" "${arguments[@]}"
