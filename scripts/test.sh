#!/usr/bin/env bash
# Runs the tests that the Makefile has built, with cargo-nextest if it is installed.
#
#   scripts/test.sh all [ARGUMENT...]         every test except the doc tests; the arguments go to the test runner
#   scripts/test.sh basic [ARGUMENT...]       the selection of `make test`; a filter among the arguments replaces it
#   scripts/test.sh rest [ARGUMENT...]        the tests that "basic" leaves out; a filter replaces this selection too
#   scripts/test.sh processes [ARGUMENT...]   the tests that start real processes
#   scripts/test.sh quick [ARGUMENT...]       the libraries' unit tests and the golden traces, always with `cargo test`
#
#   NEXTEST          0 uses `cargo test` although cargo-nextest is installed
#   BASIC_PACKAGES   cargo's options that select the packages of "basic" and "quick"; "rest" tests the others in full
#   BASIC_PROFILE    cargo's options with which "basic" and "quick" were built
#
# The commands select the workspace, because single packages would get other Cargo features and be compiled again.
set -euo pipefail
cd "$(dirname "$0")/.."
suites='all|basic|rest|processes|quick'
[[ ${1:-} =~ ^($suites)$ ]] || { echo "usage: scripts/test.sh $suites" >&2; exit 2; }
suite=$1
arguments=("${@:2}")
[[ " $* " = *" -- "* ]] || arguments+=(--)
read -ra basic_packages <<<"${BASIC_PACKAGES:---workspace}"
e2e_targets=( --test processes --test commands --test metrics )
if [[ $suite =~ basic|quick ]]; then
    read -ra build <<<"${basic_packages[*]} ${BASIC_PROFILE:-}"
    process_targets=("${e2e_targets[@]}")
else
    build=(--workspace)
    process_targets=("${e2e_targets[@]}" --test smoke --test judge --bin scatter-churn)
fi
# Further cores add no tests, because all clusters share one disk.
cores=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
cores=$((cores < 16 ? cores : 16))
# Tests that share a process also share its limit on open files.
ulimit -S -n hard

cargo_test() { scripts/cargo.sh test "${build[@]}" --no-fail-fast "$@" "${arguments[@]}"; }

# The testbed admits one test more than there are cores. The spare threads let light tests overtake waiting heavy ones.
process_tests() {
    RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((cores + 6))} cargo_test "${process_targets[@]}"
}

uses_nextest() { [ "${NEXTEST:-1}" != 0 ] && cargo nextest --version >/dev/null 2>&1; }

can_run_portable() { command -v ps >/dev/null || [ -n "${SCATTER_RUN_ALL:-}" ]; }

has_filter() {
    local argument
    for argument in "${arguments[@]}"; do
        case $argument in [!0-9-]* | -E* | --filter* | --skip* | --exact) return 0 ;; esac
    done
    return 1
}

list_tests() { scripts/cargo.sh test --quiet "$@" -- --list | sed -n 's/: test$//p' | sort; }

# Prints the tests among $2 that the file $1 lists. Fails if a line of the file matches none.
listed_in() {
    local line
    while read -r line || [ -n "$line" ]; do
        [[ -z $line || $line = \#* ]] || grep -x -e "${line//\*/.*}" <<<"$2" \
            || { echo "test: $1 lists $line, but there is no such test" >&2; return 1; }
    done <"$1"
}

# "rest" runs the names that "basic" skips or does not build, so each test belongs to one of them.
select_tests() {
    local all processes basic rest name filterset
    all=$(list_tests "${build[@]}" --tests)
    processes=$(list_tests "${build[@]}" "${e2e_targets[@]}")
    basic=$(listed_in .config/basic-process-tests.txt "$processes")
    rest=$(listed_in .config/slow-tests.txt "$all")
    rest+=" $(grep -v -x -F "$basic" <<<"$processes")"
    if [ "$suite" = rest ]; then
        rest+=" $(list_tests "${basic_packages[@]}" --tests | comm -13 - <(echo "$all"))"
    elif ! can_run_portable; then
        rest+=" $(sed -n /::portable::/p <<<"$all")"
    fi
    if uses_nextest; then
        # nextest ignores `--exact --skip` here.
        filterset="test(/^($(xargs <<<"$rest" | tr ' ' '|'))$/)"
        [ "$suite" = rest ] || filterset="not $filterset"
        arguments=(--filterset "$filterset" "${arguments[@]}")
        return
    fi
    arguments+=(--exact)
    for name in $rest; do
        if [ "$suite" = rest ]; then arguments+=("$name"); else arguments+=(--skip "$name"); fi
    done
}

if [[ $suite =~ basic|rest ]] && ! has_filter; then
    select_tests
else
    can_run_portable || arguments+=(--skip ::portable::)
fi

if [ "$suite" = quick ]; then
    # Property tests try fewer cases, and the sweeps over seeds are left out.
    arguments+=(--skip policy::tests::balancing --skip the_search_agrees_with_brute_force)
    PROPTEST_CASES=${PROPTEST_CASES:-32} cargo_test --quiet --lib
    scripts/cargo.sh test "${build[@]}" --quiet --test main golden::
elif uses_nextest; then
    filter=()
    [ "$suite" != processes ] || filter=(--filterset 'package(scatter-e2e) + (package(scatter-churn) & kind(test))')
    # Process tests mostly wait, so more tests run at once than there are cores.
    export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$((cores + 2))}
    exec scripts/cargo.sh nextest run "${build[@]}" "${filter[@]}" "${arguments[@]}"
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
