#!/usr/bin/env bash
# Tests `make run` as a new user would run it: HOME, CARGO_HOME and SCATTER_CACHE are empty, and nothing is built.
#
#   .ci/from-nothing.sh         uses stub compilers: cargo fetches all crates, RocksDB is only preprocessed, and the
#                               cluster runs the programs in SCATTER_PROGRAMS
#   .ci/from-nothing.sh full    builds everything, also runs `make test`, and prints the time of each step
#
# The cluster uses a temporary data directory, and the default ports plus FROM_NOTHING_OFFSET (default: 3000).
set -euo pipefail
cd "$(dirname "$0")/.."
mode=${1:-stand-in}
offset=${FROM_NOTHING_OFFSET:-3000}
gateway=http://127.0.0.1:$((8080 + offset))
# Seconds to wait for the cluster to be ready. In full mode this includes the build.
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

# Writes a stub compiler that emits an empty object file. The stub preprocesses its input, to detect missing files and
# leaked local paths.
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
if grep -m 1 -F "$CARGO_HOME" "$object"; then echo "a local path would leak into the programs"; exit 1; fi
cc -x c -c /dev/null -o "$object"
SH
}

# Writes a cargo wrapper that copies the prebuilt programs for `build` and forwards all other commands.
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

# as_new_user COMMAND...: runs the command with empty home, cache and target directories, but the installed toolchains.
as_new_user() {
    local compiler=()
    [ "$mode" = full ] || compiler=("CXX=$scratch/bin/stand-in-c++" ROCKSDB_PREBUILT=0)
    env -u XDG_CACHE_HOME -u ROCKSDB_LIB_DIR -u ROCKSDB_STATIC -u CARGO_TERM_COLOR -u MAKEFLAGS -u MAKELEVEL \
        -u PREBUILT RUSTUP_HOME="${RUSTUP_HOME:-$HOME/.rustup}" HOME="$scratch/home" CARGO_HOME="$scratch/cargo" \
        SCATTER_CACHE="$scratch/cache" CARGO_TARGET_DIR="$scratch/target" PATH="$scratch/bin:$PATH" \
        RUN_DATA="$scratch/data" RUN_PORT_OFFSET="$offset" "${compiler[@]}" "$@"
}

# Starts `make run` and waits for its ready message.
start() {
    local began=$SECONDS
    # Truncate the log before starting the background job, because it still has the previous run's ready message.
    : >"$scratch/run.log"
    as_new_user make run >>"$scratch/run.log" 2>&1 &
    running=$!
    until grep -q '^Scatter is ready' "$scratch/run.log"; do
        kill -0 "$running" 2>/dev/null || fail "make run exited"
        [ $((SECONDS - began)) -lt "$limit" ] || fail "not ready after $limit s"
        sleep 0.2
    done
    say "ready $((SECONDS - began)) s after make run"
}

# Waits for `make run` to exit and returns its exit code.
wait_for_exit() {
    local code=0
    wait "$running" || code=$?
    running=
    echo "make run exited with $code" >>"$scratch/run.log"
    return "$code"
}

mkdir -p "$scratch"/{home,cargo,bin,tree}
if [ "$mode" != full ]; then
    : "${SCATTER_PROGRAMS:?must name the directory of the built programs}"
    SCATTER_PROGRAMS=$(realpath "$SCATTER_PROGRAMS")
    write_compiler
    write_cargo
    chmod +x "$scratch"/bin/*
fi
# The build runs in a copy, because it saves the path of the temporary cache in .cargo/local.toml.
git ls-files -z --cached --others --exclude-standard \
    | tar --create --null --ignore-failed-read --files-from - | tar --extract --directory "$scratch/tree"
cd "$scratch/tree"

start
[ "$(curl -s -o /dev/null -w '%{http_code}' -X PUT --data hello "$gateway/v1/kv/greeting")" = 201 ] \
    || fail "the first PUT failed"
kill -TERM "$(cat "$scratch/data/run.pid")"
wait_for_exit || fail "make run did not exit cleanly on SIGTERM"

start
[ "$(curl -s "$gateway/v1/kv/greeting")" = hello ] || fail "the second run does not find the data of the first"
for file in "$scratch"/data/{node-1,node-2,node-3,gateway,admin}.pid; do kill -KILL "$(cat "$file")"; done
if wait_for_exit; then fail "make run exited with 0 although all programs were killed"; fi
grep -q 'nothing is left running' "$scratch/run.log" || fail "make run did not report that all programs exited"
if grep -i 'unbound variable' "$scratch/run.log"; then fail "a script used an unbound variable"; fi

if [ "$mode" = full ]; then
    began=$SECONDS
    as_new_user make test || fail "make test failed"
    say "tests done $((SECONDS - began)) s after make test"
fi
say "passed"
