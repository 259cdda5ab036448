#!/bin/sh
# Entry point of the scatter-setup image. Provides certificates, tokens and security modes to the containers of
# compose.yaml, in one volume per kind of program.
#
#   scatter-setup                   creates missing files, and renews certificates with under four months left
#   scatter-setup show FILE         prints a generated file: authority.pem, auth.toml, app.header, operator.token, ...
#   scatter-setup audit             prints the audit records of all programs
#   scatter-setup callers           replaces the auth file with standard input
#   scatter-setup ctl ARGUMENT...   runs scatterctl as the operator
#   SECURITY                        off, allow or require (default: unchanged, or require for a new cluster)
set -eu
authority=/authority
programs="node gateway admin"
user=65532
# The user of Prometheus' image.
nobody=65534

fail() { echo "setup: $*" >&2; exit 1; }

# put USER FILE: atomically replaces FILE with standard input. Only USER can read the file.
put() {
    (umask 077 && cat >"$2.new")
    chown "$1:$1" "$2.new"
    mv "$2.new" "$2"
}

find_mode() {
    if [ -n "${SECURITY:-}" ]; then
        echo "$SECURITY"
    elif [ -f /files/node/settings.toml ]; then
        sed -n 's/^http = "\(.*\)"$/\1/p' /files/node/settings.toml
    elif [ -n "$(find /data -mindepth 2 -maxdepth 2 -name secured -print -quit)" ]; then
        # The settings are gone, but a node has recorded that its data was secured.
        echo require
    elif [ -n "$(find /data -mindepth 2 -print -quit)" ]; then
        # The data is from a release without security, so its clients have no tokens.
        echo off
    else
        echo require
    fi
}

make_files() {
    hosts="--host gateway-1 --host gateway-2 --host admin"
    hosts="$hosts --host node-1 --host node-2 --host node-3 --host node-4 --host node-5"
    # shellcheck disable=SC2086 # Several arguments.
    [ -f $authority/authority.pem ] || scatterctl certs new --dir $authority $hosts
    for program in $programs; do
        # shellcheck disable=SC2086 # Several arguments.
        [ -n "$(find "$authority/$program.pem" -mtime -243 2>/dev/null)" ] \
            || scatterctl certs sign "$program" --dir $authority $hosts
    done
    # The tokens last as long as the CA certificate, because they could otherwise expire without warning.
    [ -f $authority/auth.toml ] || scatterctl auth new --dir $authority --days 3650
}

# targets JOB ADDRESS...: writes a Prometheus target file.
targets() {
    job=$1
    shift
    echo "[{labels: {__scheme__: $scheme, scatter_cluster: compose}, targets: [$(printf '"%s", ' "$@")]}]" \
        | put $nobody "/files/prometheus/$job.yaml"
}

distribute_files() {
    mode=$(find_mode)
    case $mode in
        off) auth=off scheme=http ;;
        allow) auth=observe scheme=https ;;
        require) auth=on scheme=https ;;
        *) fail "SECURITY is off, allow or require, not '$mode'" ;;
    esac
    make_files
    for program in $programs; do
        chown $user:$user "/audit/$program"
        for file in authority.pem revoked.pem auth.toml "$program.key" "$program.pem"; do
            put $user "/files/$program/$file" <"$authority/$file"
        done
        put $user "/files/$program/settings.toml" <<TOML
[tls]
peers = "$mode"
http = "$mode"
certificate = "/etc/scatter/$program.pem"
key = "/etc/scatter/$program.key"
authority = "/etc/scatter/authority.pem"
revoked = "/etc/scatter/revoked.pem"
[auth]
mode = "$auth"
file = "/etc/scatter/auth.toml"
TOML
    done
    put $user /files/ctl/authority.pem <$authority/authority.pem
    put $user /files/ctl/operator.token <$authority/operator.token
    echo $scheme | put $user /files/ctl/scheme
    put $nobody /files/prometheus/authority.pem <$authority/authority.pem
    # Without TLS, Prometheus gets a dummy token, because it would send the real one in plain text.
    if [ "$mode" = off ]; then echo none; else cat $authority/prometheus.token; fi \
        | put $nobody /files/prometheus/prometheus.token
    targets node node-1:7100 node-2:7100 node-3:7100 node-4:7100 node-5:7100
    targets gateway gateway-1:8080 gateway-2:8080
    targets admin admin:8081
    echo "setup: security is '$mode'"
    [ "$mode" = require ] || echo "setup: this cluster is not protected; set SECURITY=require (docs/how-to/docker.md)"
}

case ${1:-} in
    "") distribute_files ;;
    show) cat "$authority/${2:?missing file name}" ;;
    audit) find /audit -type f -exec cat {} + ;;
    callers)
        cat >$authority/auth.new.toml
        [ -s $authority/auth.new.toml ] || fail "standard input is empty"
        scatterctl auth check $authority/auth.new.toml
        mv $authority/auth.new.toml $authority/auth.toml
        for program in $programs; do put $user "/files/$program/auth.toml" <$authority/auth.toml; done
        ;;
    ctl)
        shift
        [ -f /etc/scatter/scheme ] || fail "the cluster was never started"
        scheme=$(cat /etc/scatter/scheme)
        export SCATTER_GATEWAY="${SCATTER_GATEWAY:-$scheme://gateway-1:8080}"
        export SCATTER_ADMIN="${SCATTER_ADMIN:-$scheme://admin:8081}"
        [ "$scheme" = http ] \
            || export SCATTER_AUTHORITY=/etc/scatter/authority.pem SCATTER_TOKEN_FILE=/etc/scatter/operator.token
        exec scatterctl "$@"
        ;;
    *) fail "usage: scatter-setup [show FILE | audit | callers | ctl ARGUMENT...]" ;;
esac
