#!/usr/bin/env bash
# Runs a local cluster from the debug build: three nodes, a gateway and the admin page, as separate processes on
# 127.0.0.1. This is a wrapper around `scatterctl dev`; see its --help.
#
#   scripts/run.sh           runs the cluster until Ctrl-C or SIGTERM; `make run` builds first
#   scripts/run.sh add 3     adds three nodes to the running cluster; they stop with the cluster
#   scripts/run.sh node 2    runs only node 2, in the foreground, for example after it was killed
#
# Node i listens on 7000+i for peers and on 7100+i for HTTP, the gateway on 8080, the admin page on 8081. The page for
# keys is at the gateway's /ui/. Data, logs and pid files are under data/, where run.pid belongs to the supervisor. The
# next run reuses the data. A process that exits is reported but not restarted. Settings come from the environment:
# SCATTER_LOG__LEVEL=debug make run.
#   SECURE           1 enables TLS and authentication, with certificates and tokens under data/security; later runs
#                    on that data stay secure
#   CONSUL           1 also serves Consul's key-value API, on the gateway's port 8500
#   RUN_DATA         where data, logs and pids go (default: data)
#   RUN_PORT_OFFSET  added to every port (default: 0), for a second cluster beside the first
set -euo pipefail
cd "$(dirname "$0")/.."
scatterctl=${CARGO_TARGET_DIR:-target}/debug/scatterctl
[ -x "$scatterctl" ] || { echo "run: $scatterctl is missing; build it with: make run" >&2; exit 1; }

command=("$scatterctl" dev --data "${RUN_DATA:-data}" --ports "${RUN_PORT_OFFSET:-0}")
[ "${SECURE:-0}" = 0 ] || command+=(--secure)
[ "${CONSUL:-0}" = 0 ] || command+=(--consul)
case ${1:-all} in
    all) exec "${command[@]}" ;;
    add) exec "${command[@]}" --add "${2:-3}" ;;
    node) exec "${command[@]}" --only "${2:?usage: scripts/run.sh node NUMBER}" ;;
    *) echo "run: usage: scripts/run.sh [add COUNT | node NUMBER]" >&2; exit 2 ;;
esac
