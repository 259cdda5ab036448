#!/usr/bin/env bash
# Writes the Debian package with all four programs into dist/ and prints its path.
#
#   scripts/package.sh            builds the programs for release first (scripts/dist.sh)
#   scripts/package.sh --debug    uses the debug build
#   SCATTER_PROGRAMS              a directory of prebuilt programs
#   PACKAGE_VERSION               overrides the workspace version, in Debian's format: 0.1.0-1
#   DEBFULLNAME, DEBEMAIL         the package maintainer
#   SCATTER_CACHE                 where cargo-deb is kept if it has to be installed (default: ~/.cache/scatter)
set -euo pipefail
cd "$(dirname "$0")/.."
cache=${SCATTER_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/scatter}
servers=(node gateway admin)
# Staging directory for sample settings, manual pages and shell completions.
extras=dist/package

say() { echo "package: $*" >&2; }
fail() { say "$*"; exit 1; }

find_cargo_deb() {
    command -v cargo-deb && return
    local found="$cache/tools/bin/cargo-deb"
    if [ ! -x "$found" ]; then
        say "installing cargo-deb into $cache/tools, once for this machine"
        # Use a temporary target directory to keep this one-off build out of the project's.
        CARGO_TARGET_DIR=$(mktemp -d) cargo install --quiet --locked --root "$cache/tools" cargo-deb >&2 \
            || fail "cargo could not install cargo-deb"
    fi
    echo "$found"
}

# Writes the sample settings with every default commented out, so that a copy picks up the defaults of later releases.
# Only the data directory is set.
write_sample() {
    sed -e 's/^\([a-z_]* = \)/#\1/' -e 's|^#data_dir = .*|data_dir = "/var/lib/scatter"|' \
        "crates/$1/scatter-$1.sample.toml" >"$extras/etc/$1.sample.toml"
}

# Generates the sample settings, manual pages and shell completions.
write_extras() {
    local name program
    rm -rf "$extras"
    mkdir -p "$extras"/{etc,man1,man8,bash,fish,zsh}
    for name in "${servers[@]}"; do
        program=scatter-$name
        write_sample "$name"
        "dist/$program" --generate man >"$extras/man8/$program.8"
        "dist/$program" --generate bash >"$extras/bash/$program"
        "dist/$program" --generate fish >"$extras/fish/$program.fish"
        "dist/$program" --generate zsh >"$extras/zsh/_$program"
    done
    dist/scatterctl manual "$extras/man1"
    dist/scatterctl completions bash >"$extras/bash/scatterctl"
    dist/scatterctl completions fish >"$extras/fish/scatterctl.fish"
    dist/scatterctl completions zsh >"$extras/zsh/_scatterctl"
    gzip -9 -n "$extras"/man?/*
}

command -v dpkg-shlibdeps >/dev/null || fail "dpkg-shlibdeps is missing; install Debian's package dpkg-dev"
scripts/dist.sh "$@" >&2
write_extras
cargo_deb=$(find_cargo_deb)
options=(--package scatter-node --no-build --no-strip --output dist/
    --maintainer "${DEBFULLNAME:-Scatter} <${DEBEMAIL:-scatter@localhost}>")
# Debug packages are only used locally, so prefer fast compression.
[ "${1:-}" != --debug ] || options+=(--fast)
[ -z "${PACKAGE_VERSION:-}" ] || options+=(--deb-version "$PACKAGE_VERSION")
"$cargo_deb" deb "${options[@]}"
