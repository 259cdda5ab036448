#!/usr/bin/env bash
# Runs a local cluster with the programs that were built here: three nodes, a gateway and the admin page, each a process of its own
# on 127.0.0.1. It is `scatterctl dev`, which says more.
#
#   scripts/run.sh           all of them, until Ctrl-C or SIGTERM; `make run` builds first
#   scripts/run.sh add 3     three more nodes for the running cluster; they stop with it
#   scripts/run.sh node 2    node 2 alone, in the foreground: to start again one that was killed
#
# Node i listens on 7000+i for peers and on 7100+i for HTTP, the gateway on 8080, the admin page on 8081. Data, logs and
# pids are under data/ (run.pid is that of the command itself); the next run finds the data again. A process that ends is reported,
# not restarted. Settings come from the environment as always: SCATTER_LOG__LEVEL=debug make run.
#   SECURE           1 turns TLS and callers on, with certificates and tokens under data/security
#   RUN_DATA         where data, logs and pids go (default: data)
#   RUN_PORT_OFFSET  added to every port (default: 0), for a second cluster beside the first
set -euo pipefail
cd "$(dirname "$0")/.."
scatterctl=${CARGO_TARGET_DIR:-target}/debug/scatterctl
[ -x "$scatterctl" ] || { echo "run: $scatterctl is not there; build it with: make run" >&2; exit 1; }

command=("$scatterctl" dev --data "${RUN_DATA:-data}" --ports "${RUN_PORT_OFFSET:-0}")
[ "${SECURE:-0}" = 0 ] || command+=(--secure)
case ${1:-all} in
    all) exec "${command[@]}" ;;
    add) exec "${command[@]}" --add "${2:-3}" ;;
    node) exec "${command[@]}" --only "${2:?usage: scripts/run.sh node NUMBER}" ;;
    *) echo "run: usage: scripts/run.sh [add COUNT | node NUMBER]" >&2; exit 2 ;;
esac
