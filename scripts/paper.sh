#!/usr/bin/env bash
# Reproduces the experiments of the Scatter paper on this host, and updates docs/reference/evaluation.md. Needs root.
#
#   --parts A,B   only these parts (default: all; the page names them)
#   --stretch N   multiplies the durations and sample sizes
#   --no-publish  writes to a copy of the page in the target directory, and so accepts a modified tree and any build
#   --smoke       runs tiny versions with the debug build; implies --no-publish
#   PREBUILT=1    uses the programs in the target directory without building them
#   PGO=0         measures a plain release build instead of the profile-guided programs of a release
#
# A part that fails does not stop the others. The logs are in the target directory, under paper/.
set -euo pipefail
cd "$(dirname "$0")/.."
say() { echo "paper.sh: $*" >&2; }
fail() { say "$*"; exit 2; }

# `loss` uses the repair times that `churn` has measured.
all=(placement churn loss churn-data rounds zone-reads operations scaling balance primaries)
command="make paper${*:+ ARGS=\"$*\"}"
parts=("${all[@]}") options=() profile=release publish=--publish
while (($#)); do
    case $1 in
        --parts) IFS=, read -ra parts <<<"${2:?--parts needs a list}"; shift ;;
        --stretch) options+=(--stretch "${2:?--stretch needs a number}"); shift ;;
        --no-publish) publish= ;;
        --smoke) options+=(--smoke); profile=debug publish= ;;
        *) fail "unknown argument $1; usage: scripts/paper.sh [--parts A,B] [--stretch N] [--no-publish] [--smoke]" ;;
    esac
    shift
done
for part in "${parts[@]}"; do
    [[ " ${all[*]} " = *" $part "* ]] || fail "unknown part $part; the parts are: ${all[*]}"
done
selected() { [[ " ${parts[*]} " = *" $1 "* ]]; }
if selected loss && ! selected churn; then fail "loss needs the repair times of this run; use --parts churn,loss"; fi
[ "$(id -u)" = 0 ] || fail "network namespaces and CPU quotas need root"

scripts/tools.sh ip >/dev/null
if selected scaling; then scripts/tools.sh zookeeper >/dev/null; fi
if selected churn || selected churn-data; then scripts/tools.sh nft >/dev/null; fi
packages=(-p scatter-churn -p scatter-scale -p scatter-unify)
if [ $profile = release ]; then
    etcd=$(scripts/etcd.sh)
    programs=$(scripts/bench-build.sh "$publish")
else
    etcd=$(scripts/tools.sh etcd)
    programs=$(realpath -m "${CARGO_TARGET_DIR:-target}")/debug
    packages+=(-p scatter-node -p scatter-gateway -p scatter-admin -p scatter-bench)
fi
if [ -z "${PREBUILT:-}" ] && { [ $profile = debug ] || selected churn || selected churn-data; }; then
    scripts/cargo.sh build "${packages[@]}"
fi

target=$(realpath "${CARGO_TARGET_DIR:-target}")
out=$target/paper/$profile
page=docs/reference/evaluation.md
mkdir -p "$out/reference" "$out/data"
if [ -z "$publish" ]; then
    cp $page "$out/reference"
    cp docs/data/paper-runs.csv "$out/data"
    page=$out/reference/evaluation.md
fi
data=$(dirname "$page")/../data

section() {
    flock "$(dirname "$page")" sed -n "/^<!-- paper-$1:begin/,/^<!-- paper-$1:end/p" "$page"
    cat "$data/paper-$1"/* 2>/dev/null || true
}

# Runs one part in its own network namespace, links its plot, and records the run in paper-runs.csv.
run() {
    local part=$1 started=$SECONDS status=0 program before conditions
    case $part in
        churn) program=("$target/debug/scatter-churn" paper --programs "$programs" --out "$out") ;;
        churn-data) program=("$target/debug/scatter-churn" paper --with-data --programs "$programs" --out "$out") ;;
        loss) program=("$target/debug/scatter-scale" loss --repair-times "$out/repair-times.txt") ;;
        *) program=("$programs/scatter-bench" paper "$part" --etcd "$etcd") ;;
    esac
    conditions=$("$programs/scatter-bench" conditions --etcd "$etcd" --made-by "$command" --write "$page") || exit
    say "running $part"
    before=$(section "$part")
    # shellcheck disable=SC2016  # the inner shell expands "$@"
    if ! unshare --net sh -c 'ip link set lo up && exec "$@"' sh "${program[@]}" "${options[@]}" --write "$page" \
        2>"$out/$part.log"; then
        say "$part has failed; $out/$part.log ends with:"
        tail -n 20 "$out/$part.log" >&2
        # A part can publish the cases that have succeeded.
        [ "$(section "$part")" != "$before" ] || return 1
        status=1
    fi
    local row="$part,$conditions,$((SECONDS - started)) s"
    flock "$(dirname "$page")" sed -i -e "\$a\\$row" -e "/^$part,/d" "$data/paper-runs.csv"
    local plot=../figures/paper-$part.svg
    [ ! -f "$(dirname "$page")/$plot" ] \
        || flock "$(dirname "$page")" sed -i "s#^<!-- paper-$part:begin -->#&\n\n![Plot of $part]($plot)#" "$page"
    return $status
}

if selected churn; then rm -f "$out/repair-times.txt"; fi
failed=()
for part in "${all[@]}"; do
    if selected "$part"; then run "$part" || failed+=("$part"); fi
done
if ((${#failed[@]})); then
    say "failed parts: ${failed[*]}"
    exit 1
fi
say "the results are in $page"
