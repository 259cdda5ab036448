#!/usr/bin/env bash
# Builds a substitute for the official Rust image, for use without a registry: Debian 12, a C++ compiler and this host's
# Rust toolchain.
#
#   docker/rust.sh FILE.tar
set -euo pipefail
file=$1
packages=ca-certificates,g++,libc6-dev,make
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
root=$scratch/root

mmdebstrap --quiet --variant=apt --include="$packages" bookworm "$root"
# Use this host's CA certificates to reach package registries. They are not copied into the final images.
cp /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/"
rust=$(rustc --print sysroot)
mkdir -p "$root/usr/local/lib"
cp -a "$rust"/bin "$root/usr/local/"
tar --create --directory="$rust/lib" --exclude=rustlib/src --exclude='*.log' . \
    | tar --extract --directory="$root/usr/local/lib"
(cd "$rust" && cp -r --parents share/doc/rust/{COPYRIGHT-library.html,licenses} "$root/usr/local")
mkdir -p "$(dirname "$file")"
tar --create --file="$file.new" --directory="$root" --exclude='./dev/*' --numeric-owner .
mv "$file.new" "$file"
