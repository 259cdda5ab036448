#!/usr/bin/env bash
# Fuzzes the given parsers (default: all) for FUZZ_SECONDS each. Failing inputs are saved beside the corpus.
set -euo pipefail
cd "$(dirname "$0")/../../.."
here=crates/dev/fuzz
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/fuzz")
[ $# -gt 0 ] || set -- frames log cursors transactions imports manifests
cargo_fuzz=$(scripts/tools.sh cargo-fuzz)
failed=()

if [ ! -d "$work/codec" ]; then
    mkdir -p "$work/codec.new"
    SCATTER_FUZZ_CORPUS=$work/codec.new scripts/cargo.sh test -q --workspace --test main round_trip
    mv "$work/codec.new" "$work/codec"
fi

for parser; do
    corpus=$work/corpus/$parser
    mkdir -p "$corpus"
    case $parser in
        frames | log | cursors) target=$parser samples=$work/codec ;;
        transactions) target=$parser samples=$here/samples/transactions ;;
        imports)
            target=files samples=$here/samples/imports
            gzip <"$samples/scatter.jsonl" >"$corpus/scatter.jsonl.gz"
            cp crates/scatterctl/tests/backup/format-1/*/*.zst "$corpus"
            ;;
        manifests) target=files samples=crates/scatterctl/tests/backup/format-1 ;;
        *) echo "fuzz: unknown parser $parser" >&2 && exit 2 ;;
    esac
    "$cargo_fuzz" fuzz run --fuzz-dir $here --target-dir "$work" --dev --sanitizer none --no-cfg-fuzzing \
        --features fuzz,libfuzzer-sys/link_libfuzzer "fuzz-$target" "$corpus" "$samples" -- \
        -max_total_time="${FUZZ_SECONDS:-600}" -timeout=60 -malloc_limit_mb=256 -print_final_stats=1 \
        -artifact_prefix="$corpus-" || failed+=("$parser")
done
[ ${#failed[@]} = 0 ] || { echo "fuzz: failed: ${failed[*]}" >&2; exit 1; }
