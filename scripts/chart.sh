#!/usr/bin/env bash
# Tests the Helm chart, manifests, dashboards and alerts, or regenerates the files derived from the chart.
#
#   scripts/chart.sh test [pytest's arguments]          tests the chart and manifests with Helm 3 and 4
#   scripts/chart.sh dashboards [pytest's arguments]    tests dashboards and alerts against a cluster under load
#   scripts/chart.sh write                              generates the values table, the defaults and k8s/manifests
#
#   SCATTER_CACHE      where tools and the Python environment are cached (default ~/.cache/scatter)
#   SCATTER_PROGRAMS   the directory of the built programs, which validate the chart's settings and run the cluster
set -euo pipefail
cd "$(dirname "$0")/.."
tests=k8s/tests
export SCATTER_CACHE=${SCATTER_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/scatter}
# Keep __pycache__ out of the source tree.
export PYTHONDONTWRITEBYTECODE=1

fail() { echo "chart: $*" >&2; exit 1; }

python=$(scripts/python.sh $tests/requirements.txt)
case ${1:-} in
    test)
        shift
        # shellcheck disable=SC2046 # One path per line, without spaces.
        set -- $(scripts/tools.sh helm helm3 kubectl) "$@"
        HELM=$1 HELM3=$2 KUBECTL=$3
        export HELM HELM3 KUBECTL
        shift 3
        # On failure, tools.sh prints which tool is missing.
        if servers=$(scripts/tools.sh kube-etcd kube-apiserver kube-controller-manager); then
            { read -r ETCD; read -r KUBE_APISERVER; read -r KUBE_CONTROLLER_MANAGER; } <<<"$servers"
            export ETCD KUBE_APISERVER KUBE_CONTROLLER_MANAGER
        elif [ -n "${SCATTER_RUN_ALL:-}" ] && command -v micromamba >/dev/null; then
            fail "there is no Kubernetes API server to test with"
        fi
        exec "$python/pytest" -q -n 2 --dist loadgroup -p no:cacheprovider --ignore=$tests/monitoring $tests "$@"
        ;;
    dashboards)
        shift
        PROMTOOL=$(scripts/tools.sh promtool)
        export PROMTOOL
        exec "$python/pytest" -q -p no:cacheprovider $tests/monitoring "$@"
        ;;
    write)
        HELM=$(scripts/tools.sh helm)
        export HELM
        exec "$python/python" $tests/write.py
        ;;
    *) fail "usage: scripts/chart.sh test|dashboards|write" ;;
esac
