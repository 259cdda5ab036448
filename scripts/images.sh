#!/usr/bin/env bash
# Builds and checks the images scatter-node, scatter-gateway, scatter-admin, scatterctl and scatter-setup (for Compose).
# Needs no container engine or registry.
#
#   scripts/images.sh            uses a release build made on this host; same as `make images`
#   scripts/images.sh --debug    uses the debug build, which compiles faster but runs several times slower
#   FROM_SOURCE=1                compiles inside a container, as `docker build` does (many minutes)
#   RUNTIME_IMAGE, RUST_IMAGE, SHELL_IMAGE    base images (default: substitutes built from Debian packages)
#   SCATTER_PROGRAMS             a directory of prebuilt programs; skips the build
#   IMAGE_TAG                    the tag (default: the version)
#
#   scripts/images.sh --archives SOURCE PROGRAMS TAG OUT
#       only writes archives of the four programs' images into OUT, from the Dockerfile of the checkout SOURCE
#
# The script adds the images to the local image store that buildah and podman share. It also writes them to
# target/images as archives for `docker load`.
set -euo pipefail
cd "$(dirname "$0")/.."
out=${CARGO_TARGET_DIR:-target}/images
cache=${SCATTER_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/scatter}
targets=(node gateway admin ctl setup)
declare -A image_of=([node]=scatter-node [gateway]=scatter-gateway [admin]=scatter-admin [ctl]=scatterctl
    [setup]=scatter-setup)
# Days after which the base images are rebuilt, to pick up Debian's security updates.
base_days=7

say() { echo "images: $*" >&2; }
fail() { say "$*"; exit 1; }

# identify DIRECTORY: sets `version` and `revision`, for the labels, to what the programs report.
identify() { IFS=' ()' read -r _ version revision < <("$1/scatterctl" --version); }

# base NAME IMAGE: prints the name of a base image. Pulls IMAGE if given, or else builds one with docker/NAME.sh.
base() {
    local name=$1 given=$2 file=$cache/images/$1.tar container output
    if [ -n "$given" ]; then
        output=$(buildah pull --quiet --policy missing "$given" 2>&1) \
            || fail "there is no image $given: $(tail -n 1 <<<"$output")"
        echo "$given"
        return
    fi
    if [ -z "$(find "$file" -mtime -$base_days -newer "docker/$name.sh" 2>/dev/null)" ]; then
        say "building the $name base image from Debian packages"
        "docker/$name.sh" "$file" >&2
        buildah rmi "scatter-base-$name" >/dev/null 2>&1 || true
    fi
    if ! buildah inspect --type image "scatter-base-$name" >/dev/null 2>&1; then
        container=$(buildah from scratch)
        buildah add --quiet "$container" "$file" / >/dev/null
        buildah config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$container"
        buildah commit --quiet --rm --format docker "$container" "scatter-base-$name" >/dev/null
    fi
    echo "localhost/scatter-base-$name"
}

# Buildah leaks a working container, and with it an image, for a stage without instructions. The log names the image.
remove_leaked_stage() {
    local stage
    stage=$(sed -n 's/.*: FROM \([0-9a-f]\{64\}\) AS binaries$/\1/p' "$1")
    [ -n "$stage" ] || return 0
    buildah containers --quiet --filter "ancestor=$stage" | xargs -r buildah rm >/dev/null
    # A compiled stage stays as a cache. Versions of buildah without the leak have removed the image already.
    [ "$binaries" = compile ] || buildah rmi "$stage" >/dev/null 2>&1 || true
}

# build TARGET IMAGE CONTEXT
build() {
    local image=$2 log=$out/$1.log layers=false
    # Without cached layers each target would compile everything again.
    [ "$binaries" = prebuilt ] || layers=true
    # The previous image would stay behind without a name.
    buildah rmi "$image" >/dev/null 2>&1 || true
    buildah build --isolation chroot --format docker --layers="$layers" --file "$3/docker/Dockerfile" \
        --target "$1" --tag "$image" \
        --build-arg "RUNTIME_IMAGE=$runtime" --build-arg "RUST_IMAGE=$rust" --build-arg "BINARIES=$binaries" \
        --build-arg "SHELL_IMAGE=$shell" --build-arg "VERSION=$version" --build-arg "REVISION=$revision" \
        "$3" >"$log" 2>&1 || { tail -n 30 "$log" >&2; fail "$image was not built; the whole log: $log"; }
    remove_leaked_stage "$log"
}

# save TARGET IMAGE: writes an archive for `docker load`.
save() {
    local name=${image_of[$1]}
    rm -f "$out/$name.tar"
    buildah push --quiet "$2" "docker-archive:$out/$name.tar:$name:$tag" 2>"$out/$1.log" \
        || fail "$(cat "$out/$1.log")"
}

archives() {
    local source=$1 programs=$2 tag=$3 out=$4 context=$4/context image=scatter-archive-$$ target
    local binaries=prebuilt rust=scratch shell=scratch runtime notices
    scripts/tools.sh buildah mmdebstrap >/dev/null
    runtime=$(base runtime "${RUNTIME_IMAGE:-}")
    identify "$programs"
    # Release 0.2.0 has no notices.
    notices=$(cd "$source" && if [ -e scripts/notices.py ]; then python3 -X utf8 scripts/notices.py; fi)
    for target in node gateway admin ctl; do
        mkdir -p "$context"/{docker,dist/data}
        cp "$source/docker/Dockerfile" "$context/docker"
        cp "$source/LICENSE" "$context"
        echo "$notices" >"$context/dist/THIRD-PARTY-NOTICES.txt"
        strip -o "$context/dist/${image_of[$target]}" "$programs/${image_of[$target]}"
        build $target "$image" "$context"
        save $target "$image"
        buildah rmi "$image" >/dev/null
        rm -r "$context"
    done
}

# Prints the local paths that release images must not contain. Prints nothing for other builds, which keep such paths.
private_paths() {
    [ "${1:-}" != --debug ] || return 0
    # Prebuilt programs with a profile come from scripts/pgo.sh.
    [[ -z ${SCATTER_PROGRAMS:-} || -e $SCATTER_PROGRAMS/profile.profdata ]] || return 0
    printf '%s/:' "$PWD" "${CARGO_HOME:-$HOME/.cargo}" "$(cd "${CARGO_TARGET_DIR:-target}" && pwd)"
}

# Prints the size of each image, including the shared Debian libraries.
sizes() {
    local target image
    for target in "${targets[@]}"; do
        image=${image_of[$target]}:$tag
        printf '%-28s %6s\n' "$image" "$(buildah images --format '{{.Size}}' "$image")"
    done
}

if [ "${1:-}" = --archives ]; then
    [ $# = 5 ] || fail "usage: scripts/images.sh --archives SOURCE PROGRAMS TAG OUT"
    archives "${@:2}"
    exit
fi
mkdir -p "$out"
scripts/tools.sh buildah mmdebstrap >/dev/null
"$(scripts/tools.sh hadolint)" docker/Dockerfile
runtime=$(base runtime "${RUNTIME_IMAGE:-}")
shell=$(base shell "${SHELL_IMAGE:-}")
if [ "${FROM_SOURCE:-0}" = 1 ]; then
    binaries=compile
    version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
    revision=$(scripts/commit.sh)
    rust=$(base rust "${RUST_IMAGE:-}")
else
    binaries=prebuilt rust=scratch
    scripts/dist.sh "$@"
    identify dist
fi
tag=${IMAGE_TAG:-$version}
began=$SECONDS
for target in "${targets[@]}"; do build "$target" "${image_of[$target]}:$tag" .; done
say "built in $((SECONDS - began)) s"
PRIVATE_PATHS=$(private_paths "$@") docker/check.sh "$tag" "$runtime"
for target in "${targets[@]}"; do save "$target" "${image_of[$target]}:$tag"; done
sizes
say "for Docker: docker load --input $out/NAME.tar"
