#!/usr/bin/env bash
# README's first command as a new user gives it: HOME, CARGO_HOME and SCATTER_CACHE are empty, and nothing was ever built.
#
#   .ci/from-nothing.sh         the compilers are stand-ins: cargo fetches all crates, RocksDB's parts are written and read by the
#                               preprocessor, and the cluster runs with the programs in SCATTER_PROGRAMS
#   .ci/from-nothing.sh full    everything is built and `make test` runs too; prints how long each took
#
# The cluster listens on the default ports and 3,000 (FROM_NOTHING_OFFSET) more, and its data goes to a folder of its own.
set -euo pipefail
cd "$(dirname "$0")/.."
mode=${1:-stand-in}
offset=${FROM_NOTHING_OFFSET:-3000}
gateway=http://127.0.0.1:$((8080 + offset))
# From the programs' start, or with real compilers from the very beginning.
limit=300
[ "$mode" != full ] || limit=3600
scratch=$(mktemp -d)
running=

say() { echo "from nothing: $*"; }
fail() { say "$*"; [ ! -f "$scratch/run.log" ] || tail -n 40 "$scratch/run.log"; exit 1; }

clean() {
    [ -z "$running" ] || kill -TERM "$running" 2>/dev/null || true
    [ -z "$running" ] || wait "$running" 2>/dev/null || true
    rm -rf "$scratch"
}
trap clean EXIT

# Reads what it is to compile, so that a missing file or a path of this machine shows, and makes an empty object.
write_compiler() {
    cat >"$scratch/bin/stand-in-c++" <<'SH'
#!/usr/bin/env bash
set -euo pipefail
arguments=() object=
while [ $# -gt 0 ]; do
    case $1 in
        -o) object=$2; shift ;;
        -c) ;;
        *) arguments+=("$1") ;;
    esac
    shift
done
[ -n "$object" ] || exec c++ "${arguments[@]}"
c++ -E -P "${arguments[@]}" >"$object"
if grep -m 1 -F "$CARGO_HOME" "$object"; then echo "a path of this machine would be in the programs"; exit 1; fi
cc -x c -c /dev/null -o "$object"
SH
}

# Passes everything on to cargo but a build, for which the programs are there already.
write_cargo() {
    cat >"$scratch/bin/cargo" <<SH
#!/usr/bin/env bash
set -euo pipefail
[ "\${1:-}" = build ] || exec "$(command -v cargo)" "\$@"
[ -f "\${ROCKSDB_LIB_DIR:-}/librocksdb.a" ] || { echo "the build has no RocksDB to link"; exit 1; }
mkdir -p "\$CARGO_TARGET_DIR/debug"
cp "$SCATTER_PROGRAMS"/{scatter-{node,gateway,admin},scatterctl} "\$CARGO_TARGET_DIR/debug/"
SH
}

# as_new COMMAND...: with nothing in the places where a build keeps things. Toolchains of rustup stay where they are.
as_new() {
    local compiler=()
    [ "$mode" = full ] || compiler=("CXX=$scratch/bin/stand-in-c++")
    env -u XDG_CACHE_HOME -u ROCKSDB_LIB_DIR -u ROCKSDB_STATIC -u CARGO_TERM_COLOR -u MAKEFLAGS -u MAKELEVEL \
        -u PREBUILT RUSTUP_HOME="${RUSTUP_HOME:-$HOME/.rustup}" HOME="$scratch/home" CARGO_HOME="$scratch/cargo" \
        SCATTER_CACHE="$scratch/cache" CARGO_TARGET_DIR="$scratch/target" PATH="$scratch/bin:$PATH" \
        RUN_DATA="$scratch/data" RUN_PORT_OFFSET="$offset" "${compiler[@]}" "$@"
}

# Starts `make run` and waits until it says that all is ready.
start() {
    local began=$SECONDS
    # Emptied here, not in the background: the run before has said that it is ready.
    : >"$scratch/run.log"
    as_new make run >>"$scratch/run.log" 2>&1 &
    running=$!
    until grep -q '^Scatter is ready' "$scratch/run.log"; do
        kill -0 "$running" 2>/dev/null || fail "make run ended"
        [ $((SECONDS - began)) -lt "$limit" ] || fail "not ready after $limit s"
        sleep 0.2
    done
    say "ready $((SECONDS - began)) s after make run"
}

# Waits for the end of `make run`, which must come by itself; prints its exit code.
code_at_end() {
    local code=0
    wait "$running" || code=$?
    running=
    echo "make run ended with $code" >>"$scratch/run.log"
    return "$code"
}

mkdir -p "$scratch"/{home,cargo,bin}
if [ "$mode" != full ]; then
    : "${SCATTER_PROGRAMS:?names the folder with the programs}"
    write_compiler
    write_cargo
    chmod +x "$scratch"/bin/*
fi

start
[ "$(curl -s -o /dev/null -w '%{http_code}' -X PUT --data hello "$gateway/v1/kv/greeting")" = 201 ] || fail "the first PUT failed"
kill -TERM "$(cat "$scratch/data/run.pid")"
code_at_end || fail "SIGTERM is a good end"

start
[ "$(curl -s "$gateway/v1/kv/greeting")" = hello ] || fail "the second run does not find the data of the first"
for file in "$scratch"/data/{node-1,node-2,node-3,gateway,admin}.pid; do kill -KILL "$(cat "$file")"; done
if code_at_end; then fail "all programs were killed, and make run calls it a good end"; fi
grep -q 'nothing is left running' "$scratch/run.log" || fail "make run does not say that all programs have ended"
if grep -i 'unbound variable' "$scratch/run.log"; then fail "a script stumbled"; fi

if [ "$mode" = full ]; then
    began=$SECONDS
    as_new make test || fail "make test failed"
    say "tests done $((SECONDS - began)) s after make test"
fi
say "passed"
