#!/usr/bin/env bash
# Checks the output of scripts/artefacts.sh: the checksums, the version, commit and notices of the artefacts, that the
# wheel installs, and that the tarball runs a cluster in a root that has only Debian 12's C libraries.
#
#   packaging/test-artefacts.sh            checks dist/release
#   packaging/test-artefacts.sh --debug    checks dist/debug
set -euo pipefail
cd "$(dirname "$0")/.."
programs=(scatter-node scatter-gateway scatter-admin scatterctl)
# docs/how-to/tarball.md lists these libraries and this version.
libraries='ld-linux.*|libc\.so\.6|libm\.so\.6|libgcc_s\.so\.1'
oldest_glibc=2.34
notices=THIRD-PARTY-NOTICES.txt

fail() { echo "artefacts test: $*" >&2; exit 1; }

# expect WHAT ACTUAL EXPECTED
expect() { [ "$2" = "$3" ] || fail "$1: expected '$3', found '$2'"; }

check_checksums() {
    (cd "$out" && sha256sum --check --strict --quiet SHA256SUMS)
    expect "files without a checksum" "$(find "$out" -mindepth 1 -printf '%P\n' \
        | grep -v -x -F -f <(awk '{print $2}' "$out/SHA256SUMS"))" SHA256SUMS
    expect "artefacts" "$(wc -l <"$out/SHA256SUMS")" "$artefacts"
}

check_profile() {
    local profdata functions name
    profdata=$(scripts/tools.sh llvm-profdata)
    functions=$("$profdata" show --all-functions "$out/scatter-$tag-linux-$(uname -m).profdata")
    for name in scatter_{node,gateway}; do
        grep -q -F "${name}4main" <<<"$functions" || fail "the profile does not cover $name"
    done
}

check_tarball() {
    local name
    mkdir "$unpacked"
    tar --extract --file "$out/scatter-$tag-linux-$(uname -m).tar.gz" --directory "$unpacked" --strip-components=1
    for name in LICENSE CHANGELOG.md; do cmp $name "$unpacked/$name"; done
    for name in index.html runbooks.html source/scripts/licences/manual.html; do
        [ -s "$unpacked/manual/$name" ] || fail "the manual lacks $name"
    done
    for name in scatter-{node,gateway,admin}; do
        env -i "$unpacked/bin/$name" --config "$unpacked/settings/$name.sample.toml" --print-config >/dev/null
    done
    for name in "${programs[@]}"; do
        expect "$name --version" "$("$unpacked/bin/$name" --version)" "$name $version ($commit)"
    done
    expect "undocumented libraries" "$(readelf --dynamic "$unpacked"/bin/* \
        | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p' | grep -v -x -E "$libraries")" ""
    expect "the required glibc" "$(readelf --version-info "$unpacked"/bin/* \
        | sed -n 's/.*Name: GLIBC_\([^ ]*\).*/\1/p' | sort --version-sort | tail -n 1)" $oldest_glibc
}

# Looks for each kind of notice in the tarball. The package and the images must have the same file.
check_notices() {
    local text
    for text in "Tokio Contributors" "Apache Arrow Object Store" "Mozilla Public License" /crates/foca/ \
        "The LevelDB Authors" "Daan Leijen" "LZ4 Library" "For Zstandard software" aws-lc/LICENSE \
        "The Rust Standard Library" "GCC RUNTIME LIBRARY EXCEPTION"; do
        grep -q -F "$text" "$unpacked/$notices" || fail "$notices lacks '$text'"
    done
}

check_package() {
    local name package=("$out"/*.deb)
    expect "the package's version" "$(dpkg-deb --field "${package[0]}" Version)" "${tag//-/\~}-1"
    [[ $(dpkg-deb --field "${package[0]}" Description) = *"commit $commit."* ]] || fail "the package lacks the commit"
    dpkg-deb --extract "${package[0]}" "$work/package"
    cmp "$work/package/usr/share/doc/scatter/$notices" "$unpacked/$notices"
    diff --recursive --brief "$work/package/usr/share/doc/scatter/manual" "$unpacked/manual"
    grep -q -F $notices "$work/package/usr/share/doc/scatter/copyright" || fail "the package's copyright omits $notices"
    for name in "${programs[@]}"; do cmp "$work/package/usr/bin/$name" "$unpacked/bin/$name"; done
}

# Loads each archive, and compares its program and notices with the tarball's.
check_images() {
    local name archive container root file program label='index .OCIv1.Config.Labels "org.opencontainers.image'
    for name in "${programs[@]}" scatter-setup; do
        archive=$out/$name-$tag-image-$(uname -m).tar program=${name/scatter-setup/scatterctl}
        [[ $(tar --extract --to-stdout --file "$archive" manifest.json) = *"$name:$tag\""* ]] \
            || fail "$archive lacks the tag $name:$tag"
        container=$(store from --quiet "docker-archive:$archive")
        expect "the labels of $name" \
            "$(store inspect --format "{{$label.version\"}} {{$label.revision\"}}" "$container")" "$version $commit"
        root=$(store mount "$container")
        cmp "$root/usr/local/bin/$program" "$unpacked/bin/$program"
        cmp "$root/usr/share/doc/scatter/$notices" "$unpacked/$notices"
        cmp "$root/usr/share/doc/scatter/copyright" LICENSE
        for file in "$root"/usr/share/{doc/{libc6,gcc-*-base}/copyright,common-licenses/{LGPL-2.1,GPL-3}}; do
            [ -s "$file" ] || fail "$name lacks ${file#"$root"}"
        done
    done
}

# Runs buildah with an image store that starts empty.
store() { buildah --root "$work/store" --runroot "$work/run" --storage-driver vfs "$@"; }

check_chart() {
    local helm line metadata chart=$out/scatter-$tag.tgz
    helm=$(scripts/tools.sh helm)
    tar --extract --to-stdout --file "$chart" scatter/LICENSE | cmp - LICENSE
    metadata=$("$helm" show chart "$chart" | tr -d '"')
    for line in "version: $tag" "appVersion: $tag" "  org.opencontainers.image.revision: $commit"; do
        grep -q -x -F "$line" <<<"$metadata" || fail "the chart lacks '$line'"
    done
    expect "the chart's image tags" \
        "$({ echo "$metadata"; "$helm" template "$chart"; } | tr -d '"' | sed -n 's/.* image: .*://p' | sort -u)" "$tag"
}

# Installs the wheel and its declared dependencies into an empty environment. It was built from the sdist.
check_wheel() {
    local name=scatter_client-${tag/%-debug/+debug}
    python3 -m venv "$work/python"
    "$work/python/bin/pip" --disable-pip-version-check -q install "$out/$name-py3-none-any.whl"
    "$work/python/bin/python" -I -c 'import scatter_client'
    cmp "$work"/python/lib/*/site-packages/"$name.dist-info/licenses/LICENSE" LICENSE
    tar --extract --to-stdout --file "$out/$name.tar.gz" "$name/LICENSE" | cmp - LICENSE
}

# `make go-test` installs such an archive and runs its examples.
check_go_module() {
    local module=$work/go/scatter.invalid/scatter@v$tag file
    python3 -m zipfile -e "$out/scatter-go-$tag.zip" "$work/go"
    cmp "$module/LICENSE" LICENSE
    for file in go/go.mod go/*.go; do cmp "$module/${file#go/}" "$file"; done
}

# `make javascript-test` installs such a package and runs its guide.
check_npm_package() {
    local name folder=$work/npm/package
    mkdir "$work/npm"
    tar --extract --file "$out/scatter-client-$tag.tgz" --directory "$work/npm"
    cmp "$folder/LICENSE" LICENSE
    grep -q -F "\"version\": \"$tag\"" "$folder/package.json" || fail "the npm package lacks the version $tag"
    for name in src types; do diff --recursive --brief "$folder/$name" "javascript/$name"; done
}

# run_cluster ROOT: runs in private namespaces, as an ordinary user without environment variables.
run_cluster() {
    local root=$1 pid ctl=(env -i "$(command -v chroot)" --userspec=65532:65532 "$1" /scatter/bin/scatterctl)
    ip link set lo up
    install -d "$root"/{proc,dev}
    install -d -o 65532 "$root/data"
    touch "$root"/{dev/null,log}
    mount --bind /dev/null "$root/dev/null"
    mount -t proc proc "$root/proc"
    "${ctl[@]}" dev >"$root/log" 2>&1 &
    pid=$!
    # The command exits if the cluster does not become ready.
    until grep -q '^Scatter is ready' "$root/log"; do
        kill -0 $pid 2>/dev/null || fail "scatterctl dev exited: $(cat "$root/log")"
        sleep 0.2
    done
    "${ctl[@]}" put greeting hello >/dev/null
    expect "the value" "$("${ctl[@]}" get greeting)" hello
    kill -TERM $pid
    wait $pid || fail "scatterctl dev did not exit cleanly: $(cat "$root/log")"
}

version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
commit=$(scripts/commit.sh)
case ${1:-} in
    "") out=dist/release tag=$version artefacts=13 ;;
    --debug) out=dist/debug tag=$version-debug artefacts=12 ;;
    --inside) run_cluster "$2"; exit ;;
    *) fail "usage: packaging/test-artefacts.sh [--debug]" ;;
esac
[ -d "$out" ] || fail "$out is missing; \`make dist\` builds it"
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
unpacked=$work/root/scatter
runtime=${SCATTER_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/scatter}/images/runtime.tar
[ -f "$runtime" ] || docker/runtime.sh "$runtime"
mkdir "$work/root"
tar --extract --file "$runtime" --directory "$work/root" --exclude 'libstdc++*'

check_checksums
[ "$out" = dist/debug ] || check_profile
check_tarball
check_notices
check_package
check_images
check_chart
check_wheel
check_go_module
check_npm_package
unshare --net --mount --pid --fork --kill-child packaging/test-artefacts.sh --inside "$work/root"
echo "artefacts test: all report $version ($commit), and the tarball runs a cluster"
