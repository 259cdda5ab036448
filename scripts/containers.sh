#!/usr/bin/env bash
# Runs docker/compose.yaml, injects faults under load, and checks the clients' histories for linearizability.
#
#   scripts/containers.sh [--release | --debug]    selects the build for the images; `make containers` uses --debug
#
# The script kills one leader, pauses a second and disconnects a third. It then recreates all containers on their
# existing volumes. A proxy adds TLS and tokens for the clients. The last step simulates an upgrade from a release
# without security. Images are built locally and never pulled. Containers, networks and volumes are removed on exit.
set -euo pipefail
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target}
clients=$target/debug/scatter-churn
SCATTER_VERSION=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
export SCATTER_VERSION COMPOSE_PROJECT_NAME=scatter-containers
export BACKUP_VOLUME=backups
unset SECURITY BACKUP_TARGET FOLLOW_OPTIONS
files=(--file docker/compose.yaml --file docker/consul.yaml)
proxies=()
services=(node-{1..5} gateway-1 gateway-2 admin)
# Seconds to wait for a container or the ring to become healthy.
limit=180
# Number of successful reads, and of successful writes, that shows that the cluster is serving.
min_successes=200

say() { echo "containers: $*"; }
fail() { say "$*" >&2; exit 1; }

if docker compose version >/dev/null 2>&1; then
    compose() { docker compose "${files[@]}" "$@"; }
else
    compose() { docker-compose "${files[@]}" "$@"; }
fi

# Exports a free port in the named variable. As in crates/dev/testbed, the port is below the ephemeral range and
# reserved with a lock file.
take_port() {
    local port lock folder=${TMPDIR:-/tmp}/scatter-e2e-ports
    mkdir -p "$folder"
    for port in $(shuf --input-range=12000-29999 --head-count=100); do
        exec {lock}>>"$folder/$port"
        if flock --nonblock "$lock" && ! (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; then
            export "$1=$port"
            return
        fi
        exec {lock}>&-
    done
    fail "no port is free"
}

container() { compose ps --quiet "$1"; }

# await DESCRIPTION COMMAND...: retries the command until it succeeds.
await() {
    local what=$1 began=$SECONDS
    shift
    until "$@"; do
        [ $((SECONDS - began)) -lt $limit ] || fail "timed out after $limit s waiting until $what"
        sleep 0.2
    done
}

is_healthy() { [ "$(docker inspect --format '{{.State.Health.Status}}' "$(container "$1")")" = healthy ]; }

start_all() {
    local service began=$SECONDS
    compose up --detach --no-build >"$scratch/compose.log" 2>&1 \
        || { cat "$scratch/compose.log"; fail "compose could not start the cluster"; }
    for service in "${services[@]}"; do await "$service is healthy" is_healthy "$service"; done
    say "all containers are healthy after $((SECONDS - began)) s"
}

setup() { compose run --rm -T setup "$@"; }

admin_get() {
    curl --silent --fail --max-time 10 --cacert "$scratch/authority.pem" -H "@$scratch/operator.header" \
        "https://127.0.0.1:$ADMIN_PORT$1"
}

# returns_status STATUS SCHEME [CURL_ARGUMENT...]: succeeds if a GET of the key `greeting` returns STATUS.
returns_status() {
    [ "$(curl --silent --max-time 10 --output /dev/null --write-out '%{http_code}' --cacert "$scratch/authority.pem" \
        "${@:3}" "$2://127.0.0.1:$GATEWAY_1_PORT/v1/kv/greeting")" = "$1" ]
}

ring_is_healthy() { [[ $(admin_get /v1/ring) == *'"problems":[]'* ]]; }

# quietly COMMAND...: shows the command's output only if it fails.
quietly() { "$@" >"$scratch/output" 2>&1 || { cat "$scratch/output" >&2; fail "failed: $*"; }; }

# Waits until requests succeed, then prints the request counts since the previous call.
check_serving() {
    local counts
    echo "$min_successes" >&"$to_checker"
    read -r counts <&"$from_checker" || fail "$1, and clients are not served any more"
    say "$1, and clients are served: $counts"
}

# Sets `victim` to a node that leads a group.
find_leader() {
    victim=$(compose run --rm --no-deps -T ctl nodes 2>/dev/null \
        | sed -n '/:leader/s/.* \(node-[0-9]\):7000 .*/\1/p' | head -n 1)
    [ -n "$victim" ]
}

kill_leader() {
    quietly compose kill -s KILL "$victim"
    check_serving "$victim is killed"
    quietly compose up --detach --no-build "$victim"
}

pause_leader() {
    quietly compose pause "$victim"
    check_serving "$victim is paused"
    quietly compose unpause "$victim"
}

disconnect_leader() {
    local network=${COMPOSE_PROJECT_NAME}_default
    quietly docker network disconnect "$network" "$(container "$victim")"
    check_serving "$victim is disconnected"
    # Docker does not restore the DNS alias on reconnect.
    quietly docker network connect --alias "$victim" "$network" "$(container "$victim")"
}

inject_faults() {
    local fault victim
    for fault in kill_leader pause_leader disconnect_leader; do
        await "a group has a leader" find_leader
        "$fault"
        await "$victim is healthy again" is_healthy "$victim"
        await "the ring is healthy" ring_is_healthy
    done
    check_serving "the cluster has recovered"
}

# Recreates all containers while the clients keep sending requests.
remove_and_start() {
    quietly compose down --timeout 20
    say "all containers are removed, their volumes stay"
    start_all
    check_serving "all containers are recreated"
}

fetch_files() {
    local file
    for file in authority.pem operator.header app.header app.token; do
        setup show "$file" >"$scratch/$file" 2>/dev/null
    done
}

check_secured() {
    returns_status 400 http || fail "plain HTTP was accepted"
    returns_status 401 https || fail "a request without a token was not rejected"
    await "a read with a token succeeds" returns_status 200 https -H "@$scratch/app.header"
    await "the audit files have the rejected request" has_audited_refusal
}

has_audited_refusal() { [[ $(setup audit 2>/dev/null) == *'"event":"refused"'* ]]; }

# consul_returns BODY PORT PATH [CURL_ARGUMENT...]: succeeds if a request to a Consul port returns BODY.
consul_returns() {
    [ "$(curl --silent --max-time 10 --cacert "$scratch/authority.pem" -H "@$scratch/app.header" "${@:4}" \
        "https://127.0.0.1:$2$3")" = "$1" ]
}

check_consul() {
    await "a Consul port accepts a write" consul_returns true "$CONSUL_1_PORT" /v1/kv/colour -X PUT --data blue
    await "the other Consul port returns the value" consul_returns blue "$CONSUL_2_PORT" '/v1/kv/colour?raw'
}

# Checks that an invalid auth file is rejected, and that a user can be added and removed without a restart.
change_users() {
    setup show auth.toml >"$scratch/auth.toml" 2>/dev/null
    if echo '[rol.data]' | setup callers >/dev/null 2>&1; then fail "an invalid auth file was accepted"; fi
    printf '[who.anyone]\nroles = ["data"]\n' | cat "$scratch/auth.toml" - | quietly setup callers
    await "anonymous reads succeed" returns_status 200 https
    quietly setup callers <"$scratch/auth.toml"
    await "anonymous reads are rejected" returns_status 401 https
}

# Starts a proxy in front of each gateway and appends its address to `addresses`.
start_proxies() {
    local port
    for port in "$GATEWAY_1_PORT" "$GATEWAY_2_PORT"; do
        python3 -B k8s/tests/cluster/bearer.py "$scratch/authority.pem" "$scratch/app.token" "127.0.0.1:$port" \
            >"$scratch/proxy-$port" &
        proxies+=($!)
        await "the proxy listens" test -s "$scratch/proxy-$port"
        addresses+=("$(cat "$scratch/proxy-$port")")
    done
}

has_restore_point() { [[ $(admin_get /v1/health) == *'"last_restore_point":{'* ]]; }

check_follower() {
    files+=(--profile follow)
    start_all
    await "the follower has stored a restore point" has_restore_point
    quietly compose run --rm --no-deps -T follow backup verify /backups
    say "one profile started the continuous backup"
}

start_with_only_the_data() {
    quietly compose down --timeout 20
    quietly docker volume rm "$COMPOSE_PROJECT_NAME"_{authority,{node,gateway,admin,ctl,prometheus}-files}
    quietly docker volume rm "$COMPOSE_PROJECT_NAME"_{node,gateway,admin}-audit
    files=(--file docker/compose.yaml)
    start_all
}

lose_credentials() {
    start_with_only_the_data
    fetch_files
    check_secured
    say "secured data stays secured without its settings and certificates"
}

upgrade_unprotected() {
    SECURITY=off start_all
    start_with_only_the_data
    [[ $(docker port "$(container gateway-1)") != *8500/tcp* ]] || fail "the Consul port is published by default"
    await "a client without TLS and token reads" returns_status 200 http
    quietly compose run --rm -T ctl get greeting
    say "security stays off for existing data without certificates"
    SECURITY=require start_all
    fetch_files
    check_secured
    quietly setup
    grep -q "security is 'require'" "$scratch/output" || fail "the security mode was not saved"
    say "SECURITY=require secures the cluster, and the mode is saved"
}

clean() {
    local code=$?
    trap - EXIT
    [ "$code" = 0 ] || compose logs --tail 15 >&2 || true
    [ -z "${checker_pid:-}" ] || kill "$checker_pid" 2>/dev/null || true
    [ ${#proxies[@]} = 0 ] || kill "${proxies[@]}" 2>/dev/null || true
    compose down --volumes --remove-orphans --timeout 20 >/dev/null 2>&1 || true
    rm -rf "$scratch"
    exit "$code"
}

docker info >/dev/null 2>&1 || fail "the container engine is not reachable (docker info)"
[ -x "$clients" ] || fail "$clients is missing; \`make containers\` builds it"
scripts/images.sh "$@"
scratch=$(mktemp -d)
trap clean EXIT
for image in "$target"/images/*.tar; do quietly docker load --input "$image"; done
for name in GATEWAY_1_PORT GATEWAY_2_PORT ADMIN_PORT CONSUL_1_PORT CONSUL_2_PORT; do take_port "$name"; done
start_all
fetch_files
quietly compose run --rm -T ctl put greeting hello
check_secured
check_consul
change_users
addresses=()
start_proxies
mkfifo "$scratch/to_checker" "$scratch/from_checker"
"$clients" judge "${addresses[@]}" <"$scratch/to_checker" >"$scratch/from_checker" &
checker_pid=$!
exec {to_checker}>"$scratch/to_checker" {from_checker}<"$scratch/from_checker"
check_serving "no fault is injected yet"
inject_faults
remove_and_start
# Closing the checker's input stops the clients and triggers a final read of every key.
exec {to_checker}>&-
cat <&"$from_checker"
wait "$checker_pid" || fail "the clients' histories failed the check"
checker_pid=
check_follower
lose_credentials
upgrade_unprotected
say "PASSED in $SECONDS s"
