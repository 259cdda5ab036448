#!/usr/bin/env bash
# Installs the programs of docs/how-to/consul.md, and tests them with Scatter. Arguments go to pytest.
#
# The tests run in their own network and process namespaces. They can therefore use the page's ports, no program can
# reach another host, and none outlives the run.
#   SCATTER_PROGRAMS   the directory of the built programs
#   CONSUL_SEEDS       the number of random request sequences (default: 4)
set -euo pipefail
cd "$(dirname "$0")"
scripts=../../../scripts
tools=$("$scripts/tools.sh" ip curl consul tofu vault traefik postgres)
python=$("$scripts/python.sh" requirements.txt)
PATH=$python:$PATH:$(xargs -d '\n' realpath <<<"$tools" | xargs -d '\n' dirname | paste -sd :)
export PYTHONDONTWRITEBYTECODE=1
# The shell remains process 1, because PostgreSQL needs a parent that reaps it.
exec unshare --map-root-user --net --pid --kill-child --mount-proc \
    bash -c 'ip link set lo up && pytest -q -p no:cacheprovider "$@"; exit' bash "$@"
