#!/usr/bin/env bash
# kube-apiserver on three members of raft-meta. Objects are created while the leader is killed ten times, and
# `kubectl get --watch` must show each once.
# Usage: kubernetes.sh RAFT_META DIRECTORY_OF_KUBERNETES WATCH_CACHE
# With a WATCH_CACHE of `false`, each list and watch reaches the members.
set -euo pipefail
meta=$1 bin=$2 cache=$3 compacts_every=15s
# shellcheck source=raft-meta/checks/members.sh
. "$(dirname "$0")/members.sh"
# shellcheck source=raft-meta/checks/apiserver.sh
. "$(dirname "$0")/apiserver.sh"

# Prints the HTTP status of the creation of a config map.
create() {
    curl -s -m 30 -o /dev/null -w '%{http_code}' --cacert "$dir/cert" -H "authorization: Bearer $token" --json \
        "{\"metadata\": {\"name\": \"$1\"}}" "$api/api/v1/namespaces/default/configmaps" || true
}

# Creates one config map after the other, until the file `enough` is there. One whose outcome is unknown is created again.
create_many() {
    local number=10000
    until [ -e "$dir/enough" ]; do
        case $(create $number) in
        201 | 409) echo "ADDED $((number++))" ;;
        *) echo "$number" >>"$dir/repeated" ;;
        esac
        sleep 0.02
    done
}

say "kube-apiserver starts"
start_api
now k create secret generic kept --from-literal a=1
old=$(k get secret kept -o 'jsonpath={.metadata.resourceVersion}')
now k label secret kept b=2
now mentions "has been modified" k label secret kept c=3 --resource-version "$old"
echo '{"apiVersion": "v1", "kind": "Event", "metadata": {"name": "leased"}, "involvedObject": {"namespace": "default"}}' >"$dir/event"
now k create -f "$dir/event"

say "the leader is killed ten times"
touch "$dir"/{created,repeated}
"${kubectl[@]}" get configmaps --watch --output-watch-events -o 'jsonpath={.type} {.object.metadata.name}{"\n"}' \
    >"$dir/watched" 2>"$dir/watch.log" &
pids[watch]=$!
create_many >"$dir/created" &
pids[writer]=$!
for _ in {1..10}; do
    before=$(wc -l <"$dir/created")
    kill_leader
    within 60 grep -q "ADDED $((10020 + before))" "$dir/created"
done
touch "$dir/enough"
wait "${pids[writer]}"
unset 'pids[writer]'
within 60 diff "$dir/created" "$dir/watched"
count=$(wc -l <"$dir/created")
say "the watch delivered all $count objects once and in order; $(wc -l <"$dir/repeated") requests had to be retried"

say "a lease expires, the history is compacted, and everything restarts"
within 90 mentions NotFound k get event leased
within 90 mentions "too old" k get --raw "/api/v1/namespaces/default/secrets?resourceVersion=$old&resourceVersionMatch=Exact"
stop KILL watch api 1 2 3
for id in 1 2 3; do start $id; done
start_api
now prints "$count" grep -c . <(k get configmaps --chunk-size 50 -o name)
say "all Kubernetes checks passed"
