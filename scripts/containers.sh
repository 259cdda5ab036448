#!/usr/bin/env bash
# Runs docker/compose.yaml for real and does harm to it, while clients write and read and a checker judges what they were told.
#
#   scripts/containers.sh [--release | --debug]    which build the images carry, as in scripts/images.sh; `make containers` takes --debug
#
# A node is killed, another paused, another cut off from the network, each the leader of a group; then all containers are removed and
# made anew on their volumes. All that is with TLS and tokens, which a proxy adds for the clients. Last, the volumes are made those of a
# release that knew neither. Nothing is ever pulled: the images are built here and loaded. What it makes in the engine goes at the end.
set -euo pipefail
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target}
clients=$target/debug/scatter-churn
SCATTER_VERSION=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
export SCATTER_VERSION COMPOSE_PROJECT_NAME=scatter-containers
unset SECURITY
proxies=()
services=(node-{1..5} gateway-1 gateway-2 admin)
# How long anything may take to become ready, or the ring to be well again.
limit=180
# So many reads and as many writes must be answered to show that clients are served.
enough=200

say() { echo "containers: $*"; }
fail() { say "$*" >&2; exit 1; }

if docker compose version >/dev/null 2>&1; then
    compose() { docker compose --file docker/compose.yaml "$@"; }
else
    compose() { docker-compose --file docker/compose.yaml "$@"; }
fi

# Sets the variable named to a free port. As in crates/dev/e2e: below those for outgoing connections, and locked through a file.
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

# await WHAT COMMAND...: until it succeeds.
await() {
    local what=$1 began=$SECONDS
    shift
    until "$@"; do
        [ $((SECONDS - began)) -lt $limit ] || fail "not within $limit s: $what"
        sleep 0.2
    done
}

is_healthy() { [ "$(docker inspect --format '{{.State.Health.Status}}' "$(container "$1")")" = healthy ]; }

start_all() {
    local service began=$SECONDS
    compose up --detach --no-build >"$scratch/compose.log" 2>&1 || { cat "$scratch/compose.log"; fail "compose could not start it"; }
    for service in "${services[@]}"; do await "$service is healthy" is_healthy "$service"; done
    say "all containers are healthy after $((SECONDS - began)) s"
}

setup() { compose run --rm -T setup "$@"; }

ask_admin() { curl --silent --fail --max-time 10 --cacert "$scratch/authority.pem" -H "@$scratch/operator.header" "https://127.0.0.1:$ADMIN_PORT$1"; }

# answers STATUS SCHEME [CURL'S ARGUMENT...]: whether a gateway does so, when it is asked for the greeting.
answers() {
    [ "$(curl --silent --max-time 10 --output /dev/null --write-out '%{http_code}' --cacert "$scratch/authority.pem" "${@:3}" \
        "$2://127.0.0.1:$GATEWAY_1_PORT/v1/kv/greeting")" = "$1" ]
}

is_well() { [[ $(ask_admin /v1/ring) == *'"problems":[]'* ]]; }

# quietly COMMAND...: its words are shown only if it fails.
quietly() { "$@" >"$scratch/said" 2>&1 || { cat "$scratch/said" >&2; fail "failed: $*"; }; }

# Waits until clients are served, and tells what became of their requests since the last time.
go_on() {
    local counts
    echo "$enough" >&"$ask"
    read -r counts <&"$hear" || fail "$1, and clients are not served any more"
    say "$1, and clients are served: $counts"
}

# Sets `victim` to a node that leads a group.
find_leader() {
    victim=$(compose run --rm --no-deps -T ctl nodes 2>/dev/null | sed -n '/:leader/s/.* \(node-[0-9]\):7000 .*/\1/p' | head -n 1)
    [ -n "$victim" ]
}

kill_leader() {
    quietly compose kill -s KILL "$victim"
    go_on "$victim is killed"
    quietly compose up --detach --no-build "$victim"
}

pause_leader() {
    quietly compose pause "$victim"
    go_on "$victim is paused"
    quietly compose unpause "$victim"
}

cut_off_leader() {
    local network=${COMPOSE_PROJECT_NAME}_default
    quietly docker network disconnect "$network" "$(container "$victim")"
    go_on "$victim is cut off"
    # Its name does not come back by itself.
    quietly docker network connect --alias "$victim" "$network" "$(container "$victim")"
}

do_harm() {
    local harm victim
    for harm in kill_leader pause_leader cut_off_leader; do
        await "a group has a leader" find_leader
        "$harm"
        await "$victim is healthy again" is_healthy "$victim"
        await "nothing is wrong with the ring" is_well
    done
    go_on "all is well again"
}

# Clients go on asking all the while.
remove_and_start() {
    quietly compose down --timeout 20
    say "all containers are removed, their volumes stay"
    start_all
    go_on "all is there again"
}

fetch_files() {
    local file
    for file in authority.pem operator.header app.header app.token; do setup show "$file" >"$scratch/$file" 2>/dev/null; done
}

is_closed() {
    answers 400 http || fail "plain HTTP is taken"
    answers 401 https || fail "a caller without a token is not refused"
    await "a caller with a token reads" answers 200 https -H "@$scratch/app.header"
}

# A caller is added without a restart, and a faulty file reaches nobody.
change_callers() {
    setup show auth.toml >"$scratch/auth.toml" 2>/dev/null
    if echo '[rol.data]' | setup callers >/dev/null 2>&1; then fail "a faulty auth file is taken"; fi
    printf '[who.anyone]\nroles = ["data"]\n' | cat "$scratch/auth.toml" - | quietly setup callers
    await "anyone may read" answers 200 https
    quietly setup callers <"$scratch/auth.toml"
    await "anyone may read no more" answers 401 https
}

# Puts a proxy before each gateway, and their addresses into `addresses`.
start_proxies() {
    local port
    for port in "$GATEWAY_1_PORT" "$GATEWAY_2_PORT"; do
        python3 -B k8s/tests/cluster/bearer.py "$scratch/authority.pem" "$scratch/app.token" "127.0.0.1:$port" >"$scratch/proxy-$port" &
        proxies+=($!)
        await "the proxy listens" test -s "$scratch/proxy-$port"
        addresses+=("$(cat "$scratch/proxy-$port")")
    done
}

upgrade_from_open() {
    quietly compose down --timeout 20
    quietly docker volume rm "$COMPOSE_PROJECT_NAME"_{authority,{node,gateway,admin,ctl,prometheus}-files}
    start_all
    await "a client without TLS and token reads" answers 200 http
    quietly compose run --rm -T ctl get greeting
    say "data without certificates beside it stays open"
    SECURITY=require start_all
    fetch_files
    is_closed
    quietly setup
    grep -q "security is 'require'" "$scratch/said" || fail "the mode is forgotten"
    say "SECURITY=require closes it, and is remembered"
}

clean() {
    local code=$?
    trap - EXIT
    [ "$code" = 0 ] || compose logs --tail 15 >&2 || true
    [ -z "${judge:-}" ] || kill "$judge" 2>/dev/null || true
    [ ${#proxies[@]} = 0 ] || kill "${proxies[@]}" 2>/dev/null || true
    compose down --volumes --remove-orphans --timeout 20 >/dev/null 2>&1 || true
    rm -rf "$scratch"
    exit "$code"
}

docker info >/dev/null 2>&1 || fail "no engine answers (docker info)"
[ -x "$clients" ] || fail "$clients is not there; \`make containers\` builds it"
scripts/images.sh "$@"
scratch=$(mktemp -d)
trap clean EXIT
for image in "$target"/images/*.tar; do quietly docker load --input "$image"; done
for name in GATEWAY_1_PORT GATEWAY_2_PORT ADMIN_PORT; do take_port "$name"; done
start_all
fetch_files
quietly compose run --rm -T ctl put greeting hello
is_closed
change_callers
addresses=()
start_proxies
mkfifo "$scratch/ask" "$scratch/hear"
"$clients" judge "${addresses[@]}" <"$scratch/ask" >"$scratch/hear" &
judge=$!
exec {ask}>"$scratch/ask" {hear}<"$scratch/hear"
go_on "nothing was done"
do_harm
remove_and_start
# The end of the input has the clients end, and every key read once more.
exec {ask}>&-
cat <&"$hear"
wait "$judge" || fail "what clients were told is not what a sound store tells"
judge=
upgrade_from_open
say "PASSED in $SECONDS s"
