#!/usr/bin/env bash
# Checks the JavaScript client without a cluster: Biome, tsc, that types/ matches the JSDoc of src/, and the unit tests.
#
#   javascript/check.sh            same as `make javascript-check`
#   javascript/check.sh --write    first formats the files, and generates types/
set -euo pipefail
cd "$(dirname "$0")"

fail() { echo "javascript: $*" >&2; exit 1; }

[ $# = 0 ] || [ "$*" = --write ] || fail "usage: javascript/check.sh [--write]"
biome=$(../scripts/tools.sh biome)
node=$(../scripts/tools.sh node)
export CONDA_PREFIX=${biome%/bin/*} PATH=${biome%/*}:$PATH
types=$(mktemp -d)
trap 'rm -rf "$types"' EXIT

biome check --error-on-warnings "$@"
tsc --project . --outDir "$types"
if [ $# != 0 ]; then
    rm -rf types
    cp -r --no-preserve=mode "$types" types
fi
diff --recursive types "$types" || fail "types/ is outdated; run javascript/check.sh --write"
tsc --project test
"$node" --test --test-reporter=dot test/unit/*.test.js
