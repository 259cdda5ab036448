#!/usr/bin/env bash
# Copies the four programs, stripped, into dist/ for the images, the package and the tarball. Adds their third-party
# notices.
#
#   scripts/dist.sh            makes a plain release build; a release takes its programs from scripts/pgo.sh
#   scripts/dist.sh --debug    uses the debug build, which compiles faster but runs several times slower
#   SCATTER_PROGRAMS           a directory of prebuilt programs; skips the build
#   CARGO_TARGET_DIR           where cargo builds, if set
set -euo pipefail
cd "$(dirname "$0")/.."
programs=(scatter-node scatter-gateway scatter-admin scatterctl)
packages=(-p scatter-node -p scatter-gateway -p scatter-admin -p scatterctl)
target=${CARGO_TARGET_DIR:-target}

fail() { echo "dist: $*" >&2; exit 1; }

case ${1:-} in
    "" | --release) profile=release ;;
    --debug) profile=debug ;;
    *) fail "usage: scripts/dist.sh [--release | --debug]" ;;
esac
from=${SCATTER_PROGRAMS:-$target/$profile}
if [ -n "${SCATTER_PROGRAMS:-}" ]; then
    echo "dist: taking the programs from $from"
elif [ "$profile" = release ]; then
    scripts/cargo.sh build --release --locked "${packages[@]}"
else
    # Debug builds use the tuned static RocksDB once it is cached.
    scripts/rocksdb.sh >/dev/null
    scripts/cargo.sh build --locked "${packages[@]}" -p scatter-unify
fi
# This empty directory becomes the data directory of the node image.
mkdir -p dist/data
first=
for program in "${programs[@]}"; do
    [ -x "$from/$program" ] || fail "$from/$program is missing"
    reported=$("$from/$program" --version)
    : "${first:=$reported}"
    [ "${reported#* }" = "${first#* }" ] || fail "$from holds different builds: $first and $reported"
done
for program in "${programs[@]}"; do
    [[ $(readelf --dynamic "$from/$program") != *librocksdb* ]] \
        || fail "$from/$program needs this host's RocksDB; run scripts/rocksdb.sh and build it again"
    # Replace the file by renaming, because the old program may be running.
    strip -o "dist/$program.new" "$from/$program"
    mv "dist/$program.new" "dist/$program"
done
python3 -X utf8 scripts/notices.py >dist/THIRD-PARTY-NOTICES.txt
echo "dist: $(du --apparent-size --block-size=M "${programs[@]/#/dist/}" | paste -sd ' ')"
