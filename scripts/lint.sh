#!/usr/bin/env bash
# Lints and type-checks every file that git does not ignore: ruff and mypy for Python, Biome and tsc for JavaScript,
# yamllint for k8s/, actionlint for the workflows. Mypy, Biome and tsc skip the older files in
# scripts/lint/exempt.txt. javascript/check.sh checks the JavaScript client, with stricter settings.
#
#   scripts/lint.sh [python | javascript | yaml]...    (default: all)
set -euo pipefail
cd "$(dirname "$0")/.."
export PYTHONDONTWRITEBYTECODE=1 RUFF_NO_CACHE=true
failed=()
# The page for keys has the same settings as the JavaScript client, which it imports.
page=crates/gateway/src/page

fail() { echo "lint: $*" >&2; exit 1; }

# Runs a tool, and continues if it fails.
check() { "$@" || failed+=("${1##*/}"); }

files() {
    git -c core.quotePath=false ls-files --cached --others --exclude-standard -- "$@" | while read -r file; do
        [ ! -f "$file" ] || echo "$file"
    done
}

new_files() { files "$@" | grep -v -x -F -f scripts/lint/exempt.txt; }

folders() { dirname -- "$@" | sort -u; }

lint_python() {
    local all new folder
    mapfile -t all < <(files '*.py')
    check "$python/ruff" check "${all[@]}"
    check "$python/ruff" format --check "${all[@]}"
    # One run per directory, because several have a module of the same name. Several use other tests' harnesses.
    while read -r folder; do
        mapfile -t new < <(new_files ":(glob)$folder/*.py")
        [ ${#new[@]} = 0 ] || MYPYPATH=$folder:recipes/tests:python:python/tests \
            check "$python/mypy" --strict --config-file scripts/lint/mypy.ini --cache-dir "$scratch/mypy" "${new[@]}"
    done < <(folders "${all[@]}")
}

install_javascript_tools() {
    local biome
    biome=$(scripts/tools.sh biome)
    export CONDA_PREFIX=${biome%/bin/*} PATH=${biome%/*}:$PATH
}

# The scripts of the admin page share one global scope. Therefore tsc reads a whole directory, with exempt files marked
# in a copy, and Biome, which sees one file at a time, does not look for unused variables there.
lint_javascript() {
    local new file folder sources patterns=('*.js' '*.mjs' '*.cjs' ':(exclude)javascript' ":(exclude)$page")
    mapfile -t new < <(new_files "${patterns[@]}")
    install_javascript_tools
    if [ -d "$page" ]; then
        pushd "$page" >/dev/null
        check biome check --error-on-warnings
        check tsc --project .
        popd >/dev/null
    fi
    [ ${#new[@]} != 0 ] || return 0
    install -D scripts/lint/biome.json "$scratch/js/biome.json"
    while read -r file; do
        cp --parents "$file" "$scratch/js"
        if grep -q -x -F "$file" scripts/lint/exempt.txt; then sed -i '1i // @ts-nocheck' "$scratch/js/$file"; fi
    done < <(files "${patterns[@]}")
    pushd "$scratch/js" >/dev/null
    check biome lint --error-on-warnings "${new[@]}"
    while read -r folder; do
        sources=("$folder"/*.*js)
        check tsc --noEmit --allowJs --checkJs --strict --skipLibCheck --target es2023 --module preserve "${sources[@]}"
    done < <(folders "${new[@]}")
    popd >/dev/null
}

lint_yaml() {
    local actionlint
    check "$python/yamllint" --strict -c k8s/tests/yamllint.yaml k8s
    actionlint=$(scripts/tools.sh actionlint)
    check "$actionlint" .github/workflows/*.yaml
}

[ $# != 0 ] || set -- python javascript yaml
for language in "$@"; do
    declare -F "lint_$language" >/dev/null || fail "usage: scripts/lint.sh [python | javascript | yaml]..."
done
git rev-parse --git-dir >/dev/null 2>&1 || fail "git lists the files to check, and $PWD is not a git clone"
python=$(scripts/python.sh k8s/tests/requirements.txt)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
for language in "$@"; do "lint_$language"; done
[ ${#failed[@]} = 0 ] || fail "failed: ${failed[*]}"
