#!/bin/bash
# Derives the settings of each node on a host with several nodes from /etc/scatter/node.toml and the environment.
# The settings are derived at every start, so they follow changes of that file and of the hardware.
#
#   share-host UNIT            replaces itself with the node of this systemd unit
#   share-host --plan COUNT    checks and prints the settings of COUNT nodes
set -euo pipefail
node=(/usr/bin/scatter-node --config /etc/scatter/node.toml)
# The default of cluster.seeds, which a node ignores if it has founders.
default_seed=127.0.0.1:7001
# The minimum in the sizing guide.
min_memory_bytes=$((512 << 20))
# The settings as configured, and the derived settings of one node.
declare -A base=() own=()

# Exit code 2 means invalid settings, so systemd does not retry.
fail() { echo "scatter-nodes: $*" >&2; exit 2; }

# Reads the configured settings. Lists become comma-separated.
read_settings() {
    local text line section value
    text=$("${node[@]}" --print-config)
    while read -r line; do
        value=${line#* = }
        case $line in
            \[*) section=${line//[][]/} ;;
            *' = ['*) value=${value//[\" ]/} && base[$section.${line%% *}]=${value:1:-1} ;;
            *' = '[\"\']*) base[$section.${line%% *}]=${value:1:-1} ;;
            *' = '*) base[$section.${line%% *}]=$value ;;
        esac
    done <<<"$text"
}

# Prints the smallest of the arguments that are positive numbers.
smallest() { printf '%s\n' "$@" | grep -x '[1-9][0-9]*' | sort -n | sed -n 1p; }

# Sets `memory` and `millicores` to what a single node would use: the lowest of its setting, its cgroups and the host.
read_capacity() {
    local group quota period
    local bytes=("${base[node.memory_bytes]}" $(($(getconf _PHYS_PAGES) * $(getconf PAGESIZE))))
    local cpu=("${base[node.cpu_millicores]}" $(($(nproc) * 1000)))
    group=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)
    while [[ $group == /sys/fs/cgroup* ]]; do
        [ ! -r "$group/memory.max" ] || bytes+=("$(<"$group/memory.max")" "$(<"$group/memory.high")")
        if [ -r "$group/cpu.max" ] && read -r quota period <"$group/cpu.max" && [ "$quota" != max ]; then
            cpu+=($((quota * 1000 / period)))
        fi
        group=${group%/*}
    done
    memory=$(smallest "${bytes[@]}")
    millicores=$(smallest "${cpu[@]}")
}

# Prints the seeds of an additional node: the configured seeds and founders, and the first node if its address is known.
seeds() {
    local seeds=${base[cluster.seeds]} first=${base[peer.advertise]:-${base[peer.listen]}}
    [ -z "${base[cluster.founders]}" ] || [ "$seeds" != $default_seed ] || seeds=
    [[ $first != 0.0.0.0:* && $first != '[::]:'* ]] || first=
    echo "$seeds,${base[cluster.founders]},$first" | tr , '\n' | sed '/^$/d' | sort -u | paste -s -d ,
}

# derive NUMBER COUNT: fills `own` with the node's settings, and `flags` with those that differ from `base`.
derive() {
    local number=$1 count=$2 key value
    own=([node.host]=${base[node.host]:-${SCATTER_HOST_NAME:-$(uname -n)}})
    own[node.memory_bytes]=$((memory / count))
    own[node.cpu_millicores]=$(((millicores + count - 1) / count))
    for key in storage.{cache,index}_bytes; do own[$key]=$((${base[$key]} / count)); done
    for key in {peer,http}.{listen,advertise} consul.listen; do
        value=${base[$key]}
        own[$key]=${value:+${value%:*}:$((10#${value##*:} + number - 1))}
    done
    own[node.data_dir]=$(cd /var/lib/scatter && realpath -m -s -- "${base[node.data_dir]}")
    if [ "$number" != 1 ]; then
        own[node.data_dir]+=-$number
        own[auth.audit_file]=${base[auth.audit_file]:+${base[auth.audit_file]}-$number}
        # Without founders, a node can only join a cluster.
        own[cluster.founders]=
        own[cluster.seeds]=$(seeds)
    fi
    flags=()
    for key in "${!own[@]}"; do
        [ "${own[$key]}" = "${base[$key]}" ] || flags+=(--set "$key=${own[$key]}")
    done
}

# Prints the advertised peer address, HTTP address, memory and data directory of each node, and then the host's name.
plan() {
    local count=$1 number key port
    local -A users=()
    for ((number = 1; number <= count; number++)); do
        derive "$number" "$count"
        for key in {peer,http,consul}.listen; do
            port=${own[$key]##*:}
            [ -n "$port" ] || continue
            [ -z "${users[$port]:-}" ] || fail "port $port would be both ${users[$port]} and $key of node $number;" \
                "choose ports that are at least $count apart"
            users[$port]="$key of node $number"
        done
        if [ "$count" != 1 ]; then
            [ "${own[node.memory_bytes]}" -ge $min_memory_bytes ] || fail "$count nodes need" \
                "$((min_memory_bytes >> 20)) MiB each, but the host or node.memory_bytes allows $((memory >> 20)) MiB"
            [ "${own[node.host]}" != localhost ] || fail "set node.host, because the host's name is localhost"
            "${node[@]}" "${flags[@]}" --print-config >/dev/null
        fi
        echo "${own[peer.advertise]:-${own[peer.listen]}} ${own[http.listen]} ${own[node.memory_bytes]}" \
            "${own[node.data_dir]}"
    done
    echo "${own[node.host]}"
}

start() {
    local number=${1//[^0-9]/} count=1
    [ ! -e /etc/scatter/node-count ] || count=$(</etc/scatter/node-count)
    [[ $count =~ ^[1-9][0-9]*$ ]] || fail "/etc/scatter/node-count must hold a number"
    [[ $1 =~ ^scatter-node(@([2-9]|[1-9][0-9]))?\.service$ && ${number:=1} -le $count ]] \
        || fail "$1 is not one of this host's $count nodes; add nodes with \`scatter-nodes COUNT\`"
    derive "$number" "$count"
    [ "$number" = 1 ] || [ -w "${own[node.data_dir]}" ] \
        || fail "${own[node.data_dir]} is missing or read-only; run \`scatter-nodes $count\`"
    # `scatter-nodes` reads this variable to find the nodes that still run with other shares.
    SCATTER_NODE_COUNT=$count exec "${node[@]}" "${flags[@]}"
}

read_settings
read_capacity
case $#:${1:-} in
    2:--plan) plan "$2" ;;
    1:*) start "$1" ;;
    *) fail "this is an internal program; see \`scatter-nodes --help\`" ;;
esac
