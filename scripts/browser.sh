#!/usr/bin/env bash
# Runs tests that need Debian's Chromium: those of the admin page, the page for keys, the recipes or Chirp.
# Screenshots are written to $CARGO_TARGET_DIR/browser (default target/browser).
#
#   scripts/browser.sh DIRECTORY [pytest's arguments]
#
#   SCATTER_PROGRAMS   the directory of the built programs
set -euo pipefail
cd "$(dirname "$0")/.."
tests=${1:?the directory of the tests is missing}
shift
# Keep __pycache__ out of the source tree.
export PYTHONDONTWRITEBYTECODE=1
python=$(scripts/python.sh crates/admin/browser/requirements.txt)
# tools.sh prints one path per line.
{ read -r CHROMIUM; read -r CHROMEDRIVER; } < <(scripts/tools.sh chromium chromedriver)
export CHROMIUM CHROMEDRIVER
cd "$tests"
exec "$python/pytest" -q -p no:cacheprovider "$@"
