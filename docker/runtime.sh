#!/usr/bin/env bash
# Packs the parts of Debian 12 that the programs need: the C and C++ libraries and the public root certificates,
# without a shell. It replaces the Dockerfile's base image where no registry is available.
#
#   docker/runtime.sh FILE.tar
set -euo pipefail
file=$1
packages=libc6,libgcc-s1,libstdc++6,base-files
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
root=$scratch/root debian=$scratch/debian

# Keep the .deb archives, because their metadata is read below.
mmdebstrap --quiet --variant=extract --skip=cleanup/apt/cache --include="$packages" bookworm "$debian"

mkdir -p "$root"/{etc/ssl/certs,tmp,usr/lib,var/lib/dpkg/status.d}
chmod 1777 "$root/tmp"
# The keys of token issuers are fetched over HTTPS. A second tree keeps this package's dependencies out of the image.
mmdebstrap --quiet --variant=extract --include=ca-certificates bookworm "$scratch/roots"
cat "$scratch"/roots/usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
(cd "$scratch/roots" && cp --parents usr/share/doc/ca-certificates/copyright "$root")
cd "$debian"
# Copy only libraries, licences and release files. Omit executables and the build host's name and DNS settings.
find lib lib64 usr/lib usr/share/common-licenses usr/share/doc etc/os-release etc/debian_version etc/host.conf \
    \( -path '*/gconv' -o -path '*/audit' \) -prune -o \
    \( -name '*.so.*' -o -name '*-release' -o -path '*/common-licenses/*' -o -name copyright -o -path 'etc/*' \) \
    -print0 \
    | tar --create --null --files-from=- | tar --extract --directory="$root"
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
printf 'root:x:0:0:root:/:/sbin/nologin\nscatter:x:65532:65532:scatter:/:/sbin/nologin\n' >"$root/etc/passwd"
printf 'root:x:0:\nscatter:x:65532:\n' >"$root/etc/group"
# Vulnerability scanners read the package list from status.d.
for archive in var/cache/apt/archives/*.deb; do
    dpkg-deb --field "$archive" >"$root/var/lib/dpkg/status.d/$(dpkg-deb --field "$archive" Package)"
done
mkdir -p "$(dirname "$file")"
tar --create --file="$file.new" --directory="$root" --owner=0 --group=0 --numeric-owner --sort=name .
mv "$file.new" "$file"
