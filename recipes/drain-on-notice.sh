#!/usr/bin/env bash
# Drains a node when its provider announces the end of the instance.
#
#   drain-on-notice.sh PEER SECONDS COMMAND...
#
# Runs COMMAND every second until it succeeds, and then drains the node with the peer address PEER. Exits with 0 once
# the node is empty, or with 1 after SECONDS. $SCATTERCTL names scatterctl if it is not on the path.
set -u
scatterctl=${SCATTERCTL:-scatterctl}

fail() { echo "drain-on-notice: $2" >&2; exit "$1"; }

[[ $# -ge 3 && $2 =~ ^[1-9][0-9]{0,5}$ ]] || fail 2 "usage: drain-on-notice.sh PEER SECONDS COMMAND..."
peer=$1 limit=$2
shift 2
for program in "$scatterctl" "$1"; do
    command -v "$program" >/dev/null || fail 2 "cannot run $program"
done

# Runs scatterctl for the rest of the time limit.
ctl() { "$scatterctl" "$@" --timeout "$((limit > SECONDS ? limit - SECONDS : 1))s"; }

# Prints the node's ID. A dead predecessor may have the same address.
node_id() {
    ctl nodes | awk -v peer=" $peer " '$2 ~ /^(alive|draining|drained)$/ && index($0, peer) { print $1 }' | grep . &&
        return
    echo "drain-on-notice: found no running node at $peer" >&2
    return 1
}

# This shows a wrong address or token early. It is no reason to exit, because the node may still be starting.
node_id >/dev/null
until "$@"; do sleep 1; done

# The drain is refused until a spare node has joined.
SECONDS=0
until node=$(node_id) && ctl drain "$node" --until-restart --wait --yes; do
    ((SECONDS < limit)) || fail 1 "the node is not empty after $limit s"
    sleep 1
done
