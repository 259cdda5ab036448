#!/usr/bin/env bash
# Installs the Helm chart into real containers, upgrades, scales and breaks it, while clients write and read and a checker judges
# what they were told. No Kubernetes is needed: k8s/tests/pods.py plays it.
#
#   scripts/pods.sh [PART...]    of `upgrade`, `scale`, `disaster`, `secure`, `manifests`; all of them without any
#
# Takes the images that scripts/images.sh left, and root's rights: a name server listens on port 53 of the test's own network, and
# volumes are given to the user that the programs run as. What it makes in the engine goes at the end.
set -euo pipefail
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target}
cache=${SCATTER_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/scatter}
requirements=k8s/tests/requirements.txt
SCATTER_VERSION=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)

fail() { echo "pods: $*" >&2; exit 1; }

# What reads YAML; the tests of the chart need much more.
install_yaml() {
    local wanted
    wanted=$(sed -n '/^pyyaml==/,/[^\\]$/p' $requirements)
    yaml=$cache/tools/yaml-$(cat <(echo "$wanted") <(python3 --version) | sha256sum | cut -c 1-12)
    [ ! -d "$yaml" ] || return 0
    mkdir -p "$cache/tools"
    python3 -m pip --disable-pip-version-check -q install --require-hashes --no-deps --target "$yaml.new" -r <(echo "$wanted") \
        || fail "pip could not install PyYAML"
    mv -T "$yaml.new" "$yaml"
}

[ "$(id -u)" = 0 ] || fail "this needs root's rights; try it with sudo"
docker info >/dev/null 2>&1 || fail "no engine answers (docker info)"
for program in scatter-churn scatterctl; do
    [ -x "$target/debug/$program" ] || fail "$target/debug/$program is not there; \`make pods\` builds it"
done
for image in scatter-node scatter-gateway scatter-admin scatterctl; do
    docker load --quiet --input "$target/images/$image.tar" >/dev/null || fail "there is no image $image; \`make images\` builds it"
done
install_yaml
HELM=$(scripts/tools.sh helm)
KUBECTL=$(scripts/tools.sh kubectl)
SCATTER_PROGRAMS=$(realpath "$target/debug")
export HELM KUBECTL SCATTER_PROGRAMS SCATTER_VERSION PYTHONPATH=$yaml PYTHONDONTWRITEBYTECODE=1
exec python3 k8s/tests/pods.py "$@"
