#!/usr/bin/env bash
# A kube-apiserver with objects moves from a real etcd to three members of raft-meta, as examples/raft-meta/MOVING.md says. A watch
# goes on from a resourceVersion of before the move.
# Usage: meta-move.sh RAFT_META DIRECTORY_OF_KUBERNETES DIRECTORY_OF_ETCD
set -euo pipefail
meta=$1 bin=$2 etcd=$3 cache=false starts_members=no
# shellcheck source=.ci/meta-members.sh
. "$(dirname "$0")/meta-members.sh"
# shellcheck source=.ci/meta-apiserver.sh
. "$(dirname "$0")/meta-apiserver.sh"
ctl=(env -i "$etcd/etcdctl" --endpoints "http://$host:7611" --command-timeout 30s)

say "kube-apiserver starts on etcd"
env -i "$etcd/etcd" --data-dir "$dir/etcd" --{listen,advertise}-client-urls="http://$host:7611" --listen-peer-urls "http://$host:7629" \
    >"$dir/etcd.log" 2>&1 &
pids[etcd]=$!
within 60 is_healthy 1
start_api
for name in one two three; do now k create configmap $name --from-literal a=1; done
old=$(k get configmap three -o 'jsonpath={.metadata.resourceVersion}')
now k label configmap one before=move
k get configmaps,namespaces,services -A -o json | grep -v '^        "resourceVersion"' >"$dir/before"

say "the move"
stop KILL api
now "${ctl[@]}" snapshot save "$dir/etcd.db"
stop KILL etcd
now "$meta" import "$dir/etcd.db" --data "$dir/1" --id 1 --address "$host:7621"
start 1
within 60 is_healthy 1
for id in 2 3; do
    now "${ctl[@]}" member add m$id --peer-urls "http://$host:762$id"
    start $id --initial-cluster-state existing
    within 60 is_healthy $id
done
within 60 mentions "(, started,.*false.*){3}" "${ctl[@]}" member list
start_api
now diff "$dir/before" <(k get configmaps,namespaces,services -A -o json | grep -v '^        "resourceVersion"')

say "a watch goes on from before the move"
curl -sN --cacert "$dir/cert" -H "authorization: Bearer $token" \
    "$api/api/v1/namespaces/default/configmaps?watch=true&resourceVersion=$old" >"$dir/watched" &
pids[watch]=$!
kill_leader
within 30 k delete configmap two
changes() {
    sed -E 's/^\{"type":"([A-Z]+)".{0,80}"metadata":\{"name":"([a-z]+)".*/\1 \2/' "$dir/watched"
}
within 60 prints "MODIFIED one DELETED two" changes
say "all objects are as they were, and the watch has missed nothing"
