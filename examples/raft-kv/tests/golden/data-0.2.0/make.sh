#!/usr/bin/env bash
# Writes data.tar.gz beside this script, with the two programs of release 0.2.0 that README.md names.
set -euo pipefail
kv=$(realpath "$1") groups=$(realpath "$2")
cd "$(dirname "$0")"
[ ! -e data.tar.gz ] || { echo "data.tar.gz is there already: what a release wrote is not written again"; exit 1; }

address=127.0.0.1:17391
work=$(mktemp -d)
node=
trap '[ -z "$node" ] || kill "$node"; rm -rf "$work"' EXIT

kv() { "$kv" "$1" --endpoints "$address" "${@:2}"; }
# Waits until the status of the node has the words $1.
until_status() {
    for _ in $(seq 300); do
        [[ $(kv status --json 2>/dev/null) == *"$1"* ]] && return
        sleep 0.1
    done
    echo "the status never had: $1"
    return 1
}

"$kv" serve --id 1 --data "$work/one" --listen "$address" --cluster "1=$address" --snapshot-keep 3 2>"$work/log" &
node=$!
until_status '"cluster_version": 6'

# In the snapshot.
kv put colour blue
kv put gone soon
kv put large "$(printf 'x%.0s' $(seq 3000))"
for n in 1 2 3 4 5; do kv put "key-$n" "value $n"; done
kv snapshot
until_status '"snapshot_index": 10'

# In the log behind it: every kind of command.
kv delete gone
kv cas colour 3 green
kv delete --if-version 8 key-3
kv backup "$work/backup"
kv put after "the backup"
kill -TERM "$node"
wait "$node"
node=

"$groups" "$work" >"$work/sessions"
tar -C "$work" --owner 0 --group 0 -c one backup groups sessions | gzip -9 >data.tar.gz
