#!/usr/bin/env bash
# Runs Chirp from the debug build on port 8082, until Ctrl-C or SIGTERM; `make chirp` builds first. Chirp uses the
# cluster of `make run`. If that is not running, this script starts it, and stops it at the end. Arguments go to Chirp.
#
# RUN_DATA and RUN_PORT_OFFSET select the cluster, as for scripts/run.sh. The offset also applies to Chirp's port.
set -euo pipefail
cd "$(dirname "$0")/.."
fail() { echo "chirp: $*" >&2; exit 1; }

chirp=${CARGO_TARGET_DIR:-target}/debug/chirp
lock=${RUN_DATA:-data}/run.lock
offset=${RUN_PORT_OFFSET:-0}
[ -x "$chirp" ] || fail "$chirp is missing; build it with: make chirp"
[ "${SECURE:-0}" = 0 ] || fail "Chirp does not support SECURE=1"
[ ! -e "${RUN_DATA:-data}/security" ] || fail "Chirp does not support a secured cluster; choose another RUN_DATA"

stop() {
    trap '' INT TERM HUP
    for child in $(jobs -p); do kill "$child" 2>/dev/null || true; done
    wait
}
trap stop EXIT
trap 'exit 0' INT TERM HUP

if [ -e "$lock" ] && ! flock --nonblock "$lock" true; then
    echo "using the running cluster"
else
    # In a session of its own, the cluster gets only the signal from `stop`. A second one would cut its shutdown short.
    coproc cluster { exec setsid scripts/run.sh; }
    line=
    until [[ $line == "Scatter is ready"* ]]; do
        read -r -u "${cluster[0]:-}" line || fail "the cluster did not start"
    done
fi
echo "Scatter's admin page is at http://127.0.0.1:$((8081 + offset))/"
"$chirp" --listen "127.0.0.1:$((8082 + offset))" \
    --seeds "127.0.0.1:$((7001 + offset)),127.0.0.1:$((7002 + offset)),127.0.0.1:$((7003 + offset))" "$@" &
wait $!
