#!/bin/bash
# Keeps a program running that listens beyond loopback without security modes, as releases up to 0.5.0 allowed. The
# package runs this script when it replaces such a release. It also makes the nodes' data directories private.
#
#   keep-unprotected PROGRAM DIRECTORY    writes "off" into DIRECTORY/PROGRAM.toml for each mode that the program lacks
#
# Variables and flags override that file, so this script cannot turn off a mode that is set elsewhere.
set -euo pipefail
shopt -s extglob nullglob
program=$1
file=$2/$program.toml
environment=$2/$program.env
drop_ins=("/etc/systemd/system/scatter-$program.service.d"/*.conf)
[ -e "$file" ] || exit 0

# Exports the settings of the unit's environment file, and before them those of its drop-ins.
load_variables() {
    local line
    while read -r line; do export "${line//[\"\']/}"; done < <(
        sed -n 's/^ *Environment *=//p' "${drop_ins[@]}" </dev/null | grep -o -E 'SCATTER_[A-Z_]+=[^ ]*' || true
        grep -h -s -E '^ *SCATTER_[A-Z_]+=' "$environment" || true
    )
}

# setting SECTION KEY [FILE]: prints the effective value of a string.
setting() {
    "scatter-$program" --config "${3:-$file}" --print-config \
        | sed -n "/^\[$1\]$/,/^\[/s/^$2 = [\"']\(.*\)[\"']$/\1/p"
}

is_public() {
    case $(setting "$1" listen) in
        "" | 127.+([0-9.]):* | "[::1]":* | localhost:*) return 1 ;;
    esac
}

# turn_off SECTION KEY: adds the key unless it has a value. TOML can spell a section in several ways, so the program
# decides which edit is valid.
turn_off() {
    local edit line="$2 = \"off\""
    [ -z "$(setting "$1" "$2")" ] || return 0
    for edit in "/^\s*\[\s*$1\s*\]/a $line" "\$a \\\\n[$1]\n$line" "1i $1.$line"; do
        sed -e "$edit" "$file" >"$draft"
        [ "$(setting "$1" "$2" "$draft" 2>/dev/null)" = off ] || continue
        # The copy has the file's owner and mode, and replaces it atomically.
        cp --preserve=all "$file" "$file.dpkg-new"
        cat "$draft" >"$file.dpkg-new"
        sync "$file.dpkg-new"
        mv "$file.dpkg-new" "$file"
        echo "scatter-$program stays unprotected: added $1.$line to $file"
        return
    done
    return 1
}

file=$(realpath "$file")
draft=$(mktemp)
trap 'rm -f "$draft"' EXIT
load_variables
"scatter-$program" --config "$file" --print-config >/dev/null
data=$(setting node data_dir)
[[ $data == /* ]] || data=/var/lib/scatter/$data
if [ "$program" = node ]; then
    # The users of the gateway and the admin server are in the group scatter.
    data=$(realpath -m -s -- "$data")
    for directory in "$data" "$data"-+([0-9]); do
        [ ! -d "$directory" ] || chmod go= "$directory" || echo "Other users may be able to read $directory" >&2
    done
    # Data that a node has recorded as secured must not be opened.
    [ ! -e "$data/secured" ] || exit 0
fi
if is_public peer; then turn_off tls peers; fi
if is_public http || is_public consul; then
    turn_off tls http
    turn_off auth mode
fi
