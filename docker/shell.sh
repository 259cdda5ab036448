#!/usr/bin/env bash
# Builds a minimal Debian 12 with a shell and the tools that setup.sh calls. It replaces the Dockerfile's SHELL_IMAGE
# where no registry is available.
#
#   docker/shell.sh FILE.tar
set -euo pipefail
mkdir -p "$(dirname "$1")"
# base-files has the licence texts to which the other packages refer.
mmdebstrap --quiet --variant=extract --include=libc6,libgcc-s1,libstdc++6,dash,coreutils,findutils,sed,base-files \
    bookworm "$1.new.tar"
mv "$1.new.tar" "$1"
