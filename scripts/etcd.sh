#!/usr/bin/env bash
# Prints the path of Debian's etcd server, which has etcdctl and etcdutl beside it.
#
#   scripts/etcd.sh           the newest etcd, from sid, for benchmarks; delete its directory to update it
#   scripts/etcd.sh trixie    that of a release, for tests, because sid can change or need a newer libc at any time
#
# The first call downloads etcd's packages from the Debian mirror that apt already uses and unpacks them into
# the cache. apt runs with its own source list and state, so nothing is installed and root is not needed.
#   ETCD            another etcd server to use instead
#   SCATTER_CACHE   cache directory (default: $XDG_CACHE_HOME/scatter or ~/.cache/scatter)
set -euo pipefail
suite=${1:-sid}
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
cache=${SCATTER_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/scatter}
etcd="$cache/etcd-$suite-$(uname -m)/etcd"

fail() { echo "etcd.sh: $*; set ETCD to the path of an etcd server instead" >&2; exit 1; }

download() {
    command -v apt-get >/dev/null || fail "apt-get is missing"
    [ -r "$keyring" ] || fail "the package debian-archive-keyring is missing"
    local mirror apt package
    # shellcheck disable=SC2016  # apt expands $(REPO_URI)
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | awk '/\/debian(\.list)?\/?$/ && !found++')
    [ -n "$mirror" ] || fail "apt's sources name no Debian mirror"
    mkdir -p "$(dirname "$etcd")"
    work=$(mktemp -d "$etcd.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    mkdir -p "$work/lists/partial" "$work/cache" "$work/parts"
    touch "$work/status"
    echo "deb [signed-by=$keyring] $mirror $suite main" >"$work/sources.list"
    apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o "Dir::Etc::SourceParts=$work/parts"
        -o "Dir::State::Lists=$work/lists" -o "Dir::State::Status=$work/status" -o "Dir::Cache=$work/cache"
        -o Acquire::Languages=none -o "APT::Sandbox::User=$(id -un)")
    echo "etcd.sh: downloading etcd of Debian $suite" >&2
    "${apt[@]}" --error-on=any update >&2 || fail "apt could not read or verify Debian $suite's package list"
    (cd "$work" && "${apt[@]}" download etcd-server etcd-client >&2) || fail "apt could not download etcd"
    for package in "$work"/*.deb; do dpkg -x "$package" "$work/package"; done
    "$work/package/usr/bin/etcd" --version >/dev/null || fail "Debian $suite's etcd does not run on this system"
    mv "$work"/package/usr/bin/etcd{,ctl,utl} "${etcd%/*}"
}

if [ -n "${ETCD:-}" ]; then
    command -v "$ETCD" || { echo "etcd.sh: ETCD=$ETCD is not a program" >&2; exit 1; }
    exit
fi
[[ -x $etcd && -x ${etcd}ctl && -x ${etcd}utl ]] || download
echo "$etcd"
