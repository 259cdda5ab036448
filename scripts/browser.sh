#!/usr/bin/env bash
# Tests the admin page in Debian's Chromium, against a real cluster and mock clusters. Arguments go to pytest.
# Screenshots are written to $CARGO_TARGET_DIR/browser (default target/browser).
#
#   SCATTER_PROGRAMS   the directory of the built programs
set -euo pipefail
cd "$(dirname "$0")/.."
tests=crates/admin/browser
# Keep __pycache__ out of the source tree.
export PYTHONDONTWRITEBYTECODE=1
python=$(scripts/python.sh $tests/requirements.txt)
# tools.sh prints one path per line.
{ read -r CHROMIUM; read -r CHROMEDRIVER; } < <(scripts/tools.sh chromium chromedriver)
export CHROMIUM CHROMEDRIVER
cd $tests
exec "$python/pytest" -q -p no:cacheprovider "$@"
