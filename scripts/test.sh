#!/usr/bin/env bash
# Runs the tests that `make build-tests` has built, with cargo-nextest if it is installed.
#
#   scripts/test.sh all [ARGUMENT...]         every test except the doc tests; the arguments go to the test runner
#   scripts/test.sh processes [ARGUMENT...]   the tests that start real processes
#   scripts/test.sh quick [ARGUMENT...]       the libraries' unit tests and the golden traces, always with `cargo test`
#
#   NEXTEST   0 uses `cargo test` although cargo-nextest is installed
#
# The commands select the workspace, because single packages would get other Cargo features and be compiled again.
set -euo pipefail
cd "$(dirname "$0")/.."
[[ ${1:-} =~ ^(all|processes|quick)$ ]] || { echo "usage: scripts/test.sh all|processes|quick" >&2; exit 2; }
suite=$1
arguments=("${@:2}")
[[ " $* " = *" -- "* ]] || arguments+=(--)
command -v ps >/dev/null || [ -n "${SCATTER_RUN_ALL:-}" ] || arguments+=(--skip ::portable::)
# Tests that share a process also share its limit on open files.
ulimit -S -n hard

cargo_test() { scripts/cargo.sh test --workspace --no-fail-fast "$@" "${arguments[@]}"; }

# The testbed admits three tests at once. The spare threads let light tests overtake the heavy ones that wait.
process_tests() {
    RUST_TEST_THREADS=${RUST_TEST_THREADS:-8} \
        cargo_test --test processes --test commands --test metrics --test smoke --test judge --bin scatter-churn
}

if [ "$suite" = quick ]; then
    # Property tests try fewer cases, and the sweeps over seeds are left out.
    arguments+=(--skip policy::tests::balancing --skip the_search_agrees_with_brute_force)
    PROPTEST_CASES=${PROPTEST_CASES:-32} cargo_test --quiet --lib
    scripts/cargo.sh test --workspace --quiet --test main golden::
elif [ "${NEXTEST:-1}" != 0 ] && cargo nextest --version >/dev/null 2>&1; then
    filter=()
    [ "$suite" = all ] || filter=(--filterset 'package(scatter-e2e) + (package(scatter-churn) & kind(test))')
    # Process tests mostly wait, so more tests run at once than there are cores.
    export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$(($(getconf _NPROCESSORS_ONLN) + 2))}
    exec scripts/cargo.sh nextest run --workspace "${filter[@]}" "${arguments[@]}"
elif [ "$suite" = processes ]; then
    process_tests
else
    log=$(mktemp)
    trap 'rm -f "$log"' EXIT
    echo "test: the other tests run beside the process tests, and their output follows at the end" >&2
    # The pipeline only runs both at once. A background job would ignore Ctrl-C, and so would the programs under test.
    failed=0
    { cargo_test --quiet --tests --exclude scatter-e2e --exclude scatter-churn >"$log" 2>&1; } | process_tests \
        || failed=1
    cat "$log"
    [ $failed = 0 ] || { echo "test: some tests failed; search the output for FAILED" >&2; exit 1; }
fi
