#!/usr/bin/env bash
# Creates a Python virtual environment from a requirements file and prints its bin directory.
#
#   python=$(scripts/python.sh k8s/tests/requirements.txt)
#
# Environments are cached in $SCATTER_CACHE/tools (default ~/.cache/scatter/tools), keyed by the file's contents.
set -euo pipefail
requirements=$1
cache=${SCATTER_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/scatter}/tools

fail() { echo "python: $*" >&2; exit 1; }

command -v python3 >/dev/null || fail "python3 is missing"
hash=$(cat "$requirements" <(python3 --version) | sha256sum | cut -c 1-12)
folder=$cache/python-$hash
if [ ! -e "$folder/complete" ]; then
    echo "python: installing the packages in $requirements" >&2
    mkdir -p "$cache"
    exec 9>"$folder.lock"
    flock 9
fi
if [ ! -e "$folder/complete" ]; then
    # Install uv first, because it installs the other packages much faster than pip.
    building=$(mktemp)
    sed -n '/^uv==/,/[^\\]$/p' "$requirements" >"$building"
    python3 -m venv --clear "$folder" >&2 \
        || fail "python3 cannot make an environment (on Debian: apt-get install python3-venv)"
    "$folder/bin/pip" --disable-pip-version-check -q install --require-hashes -r "$building" >&2
    "$folder/bin/uv" pip install -q -p "$folder/bin/python" --require-hashes -r "$requirements" >&2
    rm "$building"
    touch "$folder/complete"
fi
echo "$folder/bin"
