#!/usr/bin/env bash
# Writes an archive with the `raft-kv` of release 0.3.0 or later. README.md lists its contents.
# Usage: bash make.sh RAFT_KV [ARCHIVE]. The default is data.tar.gz beside this script.
set -euo pipefail
kv=$(realpath "$1") archive=$(realpath -m "${2:-$(dirname "$0")/data.tar.gz}")
[ ! -e "$archive" ] || { echo "$archive already exists, and a fixture must never be replaced"; exit 1; }

cd "$(mktemp -d)"
nodes=()
trap 'kill -9 "${nodes[@]}" 2>/dev/null || true; rm -r "$PWD"' EXIT
echo the-token-of-a-cluster-of-release-0.3.0 >token
export RAFT_KV_ENDPOINTS=127.0.0.1:11391,127.0.0.1:11392,127.0.0.1:11393 RAFT_KV_TOKEN_FILE=token

for id in 1 2 3; do
    "$kv" serve --id $id --data $id --listen 127.0.0.1:1139$id --token-file token --snapshot-keep 3 \
        --cluster 1=127.0.0.1:11391,2=127.0.0.1:11392,3=127.0.0.1:11393 2>"log-$id" &
    nodes[id]=$!
done
sleep 4

# In the snapshot.
"$kv" put colour blue
"$kv" put gone soon
"$kv" put large "$(printf 'x%.0s' $(seq 3000))"
for n in 1 2 3; do "$kv" put "key-$n" "value $n"; done
sleep 1
"$kv" snapshot
sleep 1

# In the log behind it: every kind of command.
"$kv" delete gone
"$kv" cas colour 3 green
"$kv" delete --if-version 8 key-3
"$kv" backup backup
"$kv" status --json | grep -o '"cluster_version": *[0-9]*'
sleep 1
kill -9 "${nodes[3]}"
sleep 3
"$kv" put after "the backup"
kill -9 "${nodes[1]}" "${nodes[2]}"
wait || true

"$kv" restore backup --data restored --id 1 --address 127.0.0.1:11391
cp -r 2 recovered
"$kv" recover recovered --new-cluster
tar --owner 0 --group 0 --numeric-owner -c 1 2 3 token backup restored recovered | gzip -9 >"$archive"
