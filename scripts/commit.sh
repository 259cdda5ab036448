#!/usr/bin/env bash
# Prints the commit that a build of this tree reports: eight hex digits, followed by "-modified" if anything but
# documentation differs from that commit. Prints "unknown" outside a git clone.
#
#   SCATTER_COMMIT    is printed instead, if set
set -euo pipefail
cd "$(dirname "$0")/.."
if [ -n "${SCATTER_COMMIT:-}" ]; then
    echo "$SCATTER_COMMIT"
# Without the test for .git, sources that were unpacked inside another repository would report its commit.
elif [ -e .git ] && head=$(git rev-parse --verify HEAD 2>/dev/null); then
    changes=$(git --no-optional-locks status --porcelain --untracked-files=normal -- ':!docs' ':!*.md')
    echo "${head:0:8}${changes:+-modified}"
else
    echo unknown
fi
