#!/usr/bin/env bash
# Checks the contents of the four images and that they form a working cluster, without a container engine.
#
#   docker/check.sh TAG RUNTIME_IMAGE
#
# Each program runs with its image's user and environment on a read-only root. The programs share a private network.
#   PRIVATE_PATHS   colon-separated local paths that must not appear in any image
set -euo pipefail
images=(scatter-node scatter-gateway scatter-admin scatterctl)
# Seconds to wait for a program to become ready.
limit=120

say() { echo "images: $*" >&2; }
fail() { say "$*"; exit 1; }

config() { buildah inspect --type image --format "{{$2}}" "$1"; }

# added BASE ROOT: lists the files that an image adds to its base image.
added() { comm -13 <(cd "$1" && find . ! -type d | sort) <(cd "$2" && find . ! -type d | sort); }

check_content() {
    local name=$1 image=$1:$2 root=$3 base=$4 private path found
    [ "$(config "$image" .OCIv1.Config.User)" = 65532:65532 ] || fail "$image does not run as user 65532"
    found=$(cd "$root" && find . \( -name '*sh' -o -name busybox \) ! -type d -perm /111)
    [ -z "$found" ] || fail "$image has a shell: $found"
    found=$(added "$base" "$root" | grep -v -x -e "./usr/local/bin/$name" -e ./usr/share/doc/scatter/copyright \
        -e ./usr/share/doc/scatter/THIRD-PARTY-NOTICES.txt || true)
    [ -z "$found" ] || fail "$image has unexpected files: $found"
    IFS=: read -ra private <<<"${PRIVATE_PATHS:-}"
    for path in "${private[@]}"; do
        found=$(grep --recursive --text --fixed-strings --only-matching --max-count=1 "$path" "$root" || true)
        found+=$(config "$image" .History | grep --fixed-strings "$path" || true)
        [ -z "$found" ] || fail "$image contains a local path: $(head -n 1 <<<"$found")"
    done
}

# enter IMAGE ARGUMENT...: runs the image's program as a container engine would.
enter() {
    local name=$1 settings
    shift
    mapfile -t settings <"$roots/$name.env"
    exec "${wrapper[@]}" env -i "${settings[@]}" "${extra_env[@]}" \
        chroot --userspec=65532:65532 --groups= "$roots/$name" "$name" "$@"
}

# Waits until the program passes its readiness check.
wait_ready() {
    local name=$1 began=$SECONDS output
    until output=$(enter "$name" --check ready 2>&1); do
        [ $((SECONDS - began)) -lt $limit ] \
            || fail "$name is not ready after $limit s: $output; $(tail -n 3 "$roots/$name.log")"
        sleep 0.2
    done
}

# Starts a cluster from the images, then writes and reads a key. Runs in private namespaces.
make_cluster() {
    local name extra_env=() wrapper=() pids=() pid output
    ip link set lo up
    for name in "${images[@]}"; do
        mount --bind "$roots/$name" "$roots/$name"
        # Container engines also create this mount point.
        mkdir -p "$roots/$name/proc"
        mount -t proc proc "$roots/$name/proc"
        mount -o remount,bind,ro "$roots/$name"
    done
    mount -t tmpfs -o uid=65532,gid=65532,mode=0700 tmpfs "$roots/scatter-node/var/lib/scatter"
    ! touch "$roots/scatter-node/tmp/x" 2>/dev/null || fail "the test setup failed: the root is writable"

    if output=$(enter scatter-node --check live 2>&1); then fail "--check live succeeded without a running node"; fi
    [ "$(wc -l <<<"$output")" = 1 ] || fail "--check without a node printed more than one line: $output"
    for name in scatter-node scatter-gateway scatter-admin; do
        extra_env=(SCATTER_CLUSTER__SEEDS=127.0.0.1:7000)
        output=$(wrapper=(timeout "$limit") && enter "$name" 2>&1) || true
        [[ $output == *"refusing to listen beyond loopback"* ]] \
            || fail "$name did not refuse to start without security settings: $output"
        extra_env+=(SCATTER_TLS__PEERS=off SCATTER_TLS__HTTP=off SCATTER_AUTH__MODE=off)
        [ "$name" != scatter-node ] || extra_env+=(SCATTER_CLUSTER__FOUNDERS=127.0.0.1:7000)
        (enter "$name") >"$roots/$name.log" 2>&1 &
        pids+=($!)
    done
    extra_env=()
    for name in scatter-node scatter-gateway scatter-admin; do wait_ready "$name"; done
    (enter scatterctl put greeting hello) >/dev/null
    output=$(enter scatterctl get greeting)
    [ "$output" = hello ] || fail "the value read differs from the value written: $output"
    for pid in "${pids[@]}"; do kill -TERM "$pid"; done
    for pid in "${pids[@]}"; do wait "$pid" || fail "a program did not exit cleanly: $(tail -n 3 "$roots"/*.log)"; done
}

main() {
    local version=$1 runtime=$2 name container base
    roots=$(mktemp -d)
    containers=()
    trap clean EXIT
    container=$(buildah from --pull-never "$runtime")
    containers+=("$container")
    base=$(buildah mount "$container")
    for name in "${images[@]}"; do
        container=$(buildah from --pull-never "$name:$version")
        containers+=("$container")
        ln -s "$(buildah mount "$container")" "$roots/$name"
        check_content "$name" "$version" "$roots/$name/" "$base"
        config "$name:$version" 'range .OCIv1.Config.Env}}{{println .}}{{end' | sed '/^$/d' >"$roots/$name.env"
    done
    export roots
    unshare --net --mount --pid --fork --kill-child "$0" --inside
    say "all four programs run as user 65532 on a read-only root, without a shell"
}

clean() {
    [ ${#containers[@]} = 0 ] || buildah rm "${containers[@]}" >/dev/null
    rm -rf "$roots"
}

if [ "${1:-}" = --inside ]; then make_cluster; else main "$@"; fi
