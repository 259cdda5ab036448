#!/usr/bin/env bash
# Installs, upgrades, scales and breaks the Helm chart on a real Kubernetes, under a load whose histories are checked.
#
#   scripts/pods.sh [SCENARIO...]    scenarios from k8s/tests/cluster/scenarios.py (default: all)
#
#   SCATTER_PROGRAMS    the directory with the four programs and scatter-churn (default: the debug build)
#
# The script builds its own images, and has the requirements of scripts/kubernetes.sh. It removes the cluster when it
# exits. A failed run leaves its logs in target/pods/logs.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
programs=$(realpath -m "${SCATTER_PROGRAMS:-$target/debug}")
version=$(sed -n 's/^appVersion: //p' k8s/chart/Chart.yaml)
released=$(sed -n 's/^RELEASE := //p' Makefile)
work=$target/pods/work logs=$target/pods/logs
export KUBERNETES_STATE=$target/pods/kubernetes
scenarios=(env PYTHONPATH=k8s/tests "$(python3 -c 'import sys; print(sys.executable)')" -B -m cluster)

fail() { echo "pods: $*" >&2; exit 1; }

clean() {
    scripts/kubernetes.sh down
    rm -rf "$work"
}

finish() {
    local code=$?
    [ "$code" = 0 ] || cp "$KUBERNETES_STATE"/log/*.log "$logs" 2>/dev/null || true
    clean
    if [ "$code" = 0 ]; then echo "pods: PASSED in $SECONDS s"; else echo "pods: FAILED after $SECONDS s; see $logs"; fi
}

selected=$("${scenarios[@]}" --list -- "$@")
scripts/kubernetes.sh check
for program in scatter-{node,gateway,admin,churn} scatterctl; do
    [ -x "$programs/$program" ] || fail "$programs/$program is missing; \`make pods\` builds it"
done
mkdir -p "$target/pods"
exec 9>"$target/pods/lock"
flock --nonblock 9 || fail "another run is using $target/pods"
# An earlier run may have been killed.
clean
rm -rf "$logs"
mkdir -p "$work/released" "$logs"
trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP

scripts/images.sh --archives . "$programs" "$version" "$work/images/current"
if grep -q -x released <<<"$selected"; then
    released_programs=$(scripts/release.sh "$released")
    git archive "$released" k8s/chart docker LICENSE | tar --extract --directory "$work/released"
    scripts/images.sh --archives "$work/released" "$released_programs" released "$work/images/released"
fi
# The cluster must not hold the lock, or no later run could remove it.
scripts/kubernetes.sh up "$work"/images/*/*.tar 9>&-
# Bash handles signals at once only while it waits for a background job.
scripts/kubernetes.sh run "${scenarios[@]}" --programs "$programs" --work "$work" --logs "$logs" "$@" 9>&- &
wait $!
