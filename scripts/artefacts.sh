#!/usr/bin/env bash
# Builds the artefacts of a release and their SHA256SUMS: a tarball of the programs and the manual, the Debian package,
# the images, the Helm chart, and the packages of the Python, Go and JavaScript clients. Needs root, for the images.
# A release has the programs of scripts/pgo.sh, and includes their profile.
#
#   scripts/artefacts.sh            compiles an unmodified commit and replaces dist/release; same as `make dist`
#   scripts/artefacts.sh --debug    takes the debug build of any tree, or SCATTER_PROGRAMS, and replaces dist/debug;
#                                   every file name and image tag says "debug"
#   PGO_PROFILE                     the profile of an earlier build, to get the same programs without training
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022
# Every artefact must contain the same programs.
unset FROM_SOURCE
programs=(scatter-node scatter-gateway scatter-admin scatterctl)

fail() { echo "artefacts: $*" >&2; exit 1; }

require_clean_commit() {
    local variable changes
    for variable in SCATTER_PROGRAMS SCATTER_COMMIT PGO_OTHERS; do
        [ -z "${!variable:-}" ] || fail "a release is compiled from the checked-out commit; unset $variable"
    done
    [ "$(scripts/commit.sh)" != unknown ] || fail "a release is built from a commit, and git finds none in $PWD"
    # Documentation counts here, because the artefacts contain some.
    changes=$(git status --porcelain --untracked-files=normal)
    [ -z "$changes" ] || fail "the tree is modified; commit or stash these files:"$'\n'"$changes"
}

pack_programs() {
    local name
    name=scatter-$tag-linux-$(uname -m)
    install -D -t "$work/$name/bin" "${programs[@]/#/dist/}"
    install -D -m 644 -t "$work/$name/settings" crates/{node,gateway,admin}/scatter-*.sample.toml
    install -m 644 -t "$work/$name" LICENSE CHANGELOG.md dist/THIRD-PARTY-NOTICES.txt
    # scripts/package.sh has built the manual.
    cp -r dist/package/manual "$work/$name"
    tar --create --gzip --file "$work/out/$name.tar.gz" --directory "$work" --sort=name \
        --owner=0 --group=0 --numeric-owner "$name"
}

# The archives are not compressed, because Debian 12's buildah could not load them.
pack_images() {
    local name
    for name in "${programs[@]}" scatter-setup; do
        cp "${CARGO_TARGET_DIR:-target}/images/$name.tar" "$work/out/$name-$tag-image-$(uname -m).tar"
    done
}

pack_chart() {
    cp -r k8s/chart "$work/chart"
    cp LICENSE "$work/chart"
    sed -i -e "/^annotations:/a\\  org.opencontainers.image.revision: \"$commit\"" \
        -e "s/^\( *image: [a-z-]*\):.*/\1:$tag/" "$work/chart/Chart.yaml"
    "$helm" package "$work/chart" --version "$tag" --app-version "$tag" --destination "$work/out" >/dev/null
}

# In Python's versions, a plus sign introduces a label.
pack_python() {
    cp -r python "$work/python"
    sed -i "/^version = /s/\"$/${mark/-/+}\"/" "$work/python/pyproject.toml"
    "$python/python" -m build --no-isolation --outdir "$work/out" "$work/python" >/dev/null
    "$python/twine" check --strict "$work/out"/scatter_client-*
}

pack_javascript() {
    local node npm
    node=$(scripts/tools.sh node)
    npm=$(scripts/tools.sh npm)
    cp -r javascript "$work/javascript"
    sed -i "s/^  \"version\": .*/  \"version\": \"$tag\",/" "$work/javascript/package.json"
    PATH=${node%/*}:$PATH "$npm" pack --offline --no-update-notifier --loglevel=error --cache "$work/npm" \
        --pack-destination "$work/out" "$work/javascript" >/dev/null
}

case $* in
    "") profile=release mark=; require_clean_commit ;;
    --debug) profile=debug mark=-debug ;;
    *) fail "usage: scripts/artefacts.sh [--debug]" ;;
esac
[ "$(id -u)" = 0 ] || fail "building and checking the images needs root"
scripts/tools.sh dpkg-shlibdeps buildah mmdebstrap hadolint ip mdbook cargo-deb >/dev/null
helm=$(scripts/tools.sh helm)
python=$(scripts/python.sh python/tests/requirements.txt)

# This comes first, because PGO_PROFILE may name a file in the directory that is about to be replaced.
if [ $profile = release ]; then optimised=$(scripts/pgo.sh); else optimised=; fi
built=${optimised:-${SCATTER_PROGRAMS:-}}

# The directory appears only when it is complete.
out=dist/$profile
rm -rf "$out"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/out"

SCATTER_PROGRAMS=$built scripts/dist.sh "$@"
identity=$(dist/scatterctl --version)
IFS=' ()' read -r _ version commit <<<"$identity"
tag=$version$mark
SCATTER_PROGRAMS=$built IMAGE_TAG=$tag scripts/images.sh "$@"
# In Debian's order, a tilde marks a pre-release.
package=$(SCATTER_PROGRAMS=dist PACKAGE_VERSION=${tag//-/\~}-1 scripts/package.sh "$@")
mv "$package" "$work/out"
pack_programs
[ -z "$optimised" ] || cp "$optimised/profile.profdata" "$work/out/scatter-$tag-linux-$(uname -m).profdata"
pack_images
pack_chart
pack_python
pack_javascript
python3 -B go/pack.py "$tag" "$work/out"
[ "$(dist/scatterctl --version)" = "$identity" ] || fail "the commit changed during the build"
[ $profile = debug ] || require_clean_commit

(cd "$work/out" && sha256sum scatter* >SHA256SUMS)
mv "$work/out" "$out"
echo "artefacts: Scatter $tag ($commit)"
du --apparent-size --human-readable "$out"/*
