#!/usr/bin/env bash
# Checks the build dependencies, and installs missing ones from Debian.
#
#   scripts/deps.sh         for building: cargo, a C++ compiler, libclang, flock
#   scripts/deps.sh test    curl, zstd, jq, ps and mkfs.btrfs as well, if they can be installed without a password
#   scripts/deps.sh lint    rustfmt, clippy and shellcheck as well
#
#   CXX             the C++ compiler (default: c++)
#   LIBCLANG_PATH   the directory of libclang.so, if it is in an unusual place
#
# Prints nothing if nothing is missing. Never installs Rust itself, because the choice of toolchain is the user's.
set -euo pipefail
top=$(cd "$(dirname "$0")/.." && pwd)

say() { echo "deps: $*" >&2; }
fail() { say "$*"; exit 1; }

# Generating the RocksDB bindings needs both libclang and clang's built-in headers. libclang-dev provides both.
has_libclang() {
    if [ -n "${LIBCLANG_PATH:-}" ]; then
        [ -f "$LIBCLANG_PATH" ] || holds_libclang "$LIBCLANG_PATH" \
            || fail "LIBCLANG_PATH is $LIBCLANG_PATH, which has no libclang.so; correct or unset it"
        return 0
    fi
    local folder
    # Debian; Arch, Fedora and SUSE; Gentoo; other installations.
    for folder in /usr/lib/llvm-*/lib /usr/lib{,64} /usr/lib/llvm/*/lib{,64} /usr/local/lib{,64} \
        "$(llvm-config --libdir 2>/dev/null)"; do
        holds_libclang "$folder" || continue
        if compgen -G "$folder/../lib*/clang/*/include/stddef.h" >/dev/null; then return 0; fi
        # bindgen also asks clang where the headers are.
        if command -v clang >/dev/null; then return 0; fi
    done
    return 1
}

holds_libclang() { compgen -G "$1/libclang.so*" >/dev/null || compgen -G "$1/libclang-[0-9]*.so*" >/dev/null; }

# RocksDB needs C++20 and 128-bit integers, and the node recognizes I/O errors by glibc's wording.
check_compiler() {
    local compiler facts pointer_bytes glibc gcc clang
    read -ra compiler <<<"${CXX:-c++}"
    # The preprocessor leaves the name of an undefined macro as it is.
    facts=$("${compiler[@]}" -x c++ -E -P - <<<'#include <climits>
        __SIZEOF_POINTER__ __GLIBC__ __GNUC__ __clang_major__' | tail -n 1) \
        || fail "the C++ compiler ${compiler[*]} does not work; set CXX to another one"
    read -r pointer_bytes glibc gcc clang <<<"$facts"
    [ "$pointer_bytes" = 8 ] || fail "Scatter needs a 64-bit system"
    [ "$glibc" != __GLIBC__ ] || fail "Scatter needs glibc; on other systems use containers (docs/how-to/docker.md)"
    [ "$clang" != __clang_major__ ] || clang=0
    ((gcc >= 11 || clang >= 13)) \
        || fail "${compiler[*]} is too old for RocksDB; install g++ 11 or clang++ 13 or newer, and set CXX to it"
}

check_rust() {
    command -v cargo >/dev/null || fail "cargo is missing; install Rust from https://rustup.rs and run this again"
    local wanted have
    wanted=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' "$top/Cargo.toml")
    have=$(rustc --version | awk '{print $2}')
    if [ "$(printf '%s\n%s\n' "$wanted" "${have%%-*}" | sort -V | head -n 1)" != "$wanted" ]; then
        fail "Rust $have is too old, $wanted or newer is needed; with rustup: rustup update stable"
    fi
}

install_packages() {
    local as_root=()
    if [ "$(id -u)" != 0 ]; then
        command -v sudo >/dev/null || fail "missing: $*; install them as root (apt-get install $*)"
        as_root=(sudo)
    fi
    command -v apt-get >/dev/null || fail "missing: $*; there is no apt-get here, install them by hand"
    local apt=("${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=600 -q)
    say "installing with apt-get: $*"
    # The package lists may be stale or missing. If the update fails, installing from the old lists may still work.
    "${apt[@]}" update >&2 || say "apt-get update failed; using the existing package lists"
    "${apt[@]}" install -y --no-install-recommends "$@" >&2 || fail "apt-get could not install: $*"
}

check_packages() {
    local missing=()
    command -v cc >/dev/null || missing+=(gcc)
    [ -n "${CXX:-}" ] || command -v c++ >/dev/null || missing+=(g++)
    command -v flock >/dev/null || missing+=(util-linux)
    if ! has_libclang; then
        say "libclang was not found. Its package is libclang-dev on Debian, clang-devel on Fedora and clang on Arch."
        say "If it is installed, set LIBCLANG_PATH to the directory of libclang.so."
        missing+=(libclang-dev)
    fi
    [ ${#missing[@]} = 0 ] || install_packages "${missing[@]}"
}

check_test() {
    local program missing=()
    for program in curl zstd jq; do command -v $program >/dev/null || missing+=("$program"); done
    command -v ps >/dev/null || missing+=(procps)
    # Only root can mount a file system.
    [ "$(id -u)" != 0 ] || command -v mkfs.btrfs >/dev/null || missing+=(btrfs-progs)
    [ ${#missing[@]} != 0 ] || return 0
    if { [ "$(id -u)" = 0 ] || sudo -n true 2>/dev/null; } && (install_packages "${missing[@]}"); then return; fi
    [ -z "${SCATTER_RUN_ALL:-}" ] || fail "missing: ${missing[*]}"
    say "missing: ${missing[*]}; the few tests that need them are skipped"
}

check_lint() {
    command -v shellcheck >/dev/null || install_packages shellcheck
    local missing=()
    cargo fmt --version >/dev/null 2>&1 || missing+=(rustfmt)
    cargo clippy --version >/dev/null 2>&1 || missing+=(clippy)
    [ ${#missing[@]} = 0 ] && return
    command -v rustup >/dev/null \
        || fail "missing: ${missing[*]}; they belong to the Rust toolchain, install them with it"
    say "adding to the Rust toolchain: ${missing[*]}"
    rustup component add "${missing[@]}" >&2 || fail "rustup could not add: ${missing[*]}"
}

[ "$(uname -s)" = Linux ] || fail "Scatter needs Linux; on other systems use containers (docs/how-to/docker.md)"
check_rust
check_packages
check_compiler
if [ "${1:-}" = test ]; then check_test; fi
if [ "${1:-}" = lint ]; then check_lint; fi
