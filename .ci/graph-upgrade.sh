#!/usr/bin/env bash
# A graph of release 0.2.0 with 10 partitions is upgraded one node after the other. Its vertices stay in their partitions, and no
# replica moves until the version is raised and the plan has adopted them.
#   graph-upgrade.sh OLD_GRAPH GRAPH RAFTCTL
set -euo pipefail
old=$1 graph=$2 raftctl=$3
# shellcheck source=.ci/graph-nodes.sh
. "$(dirname "$0")/graph-nodes.sh"

# Loads further edges through node $1, and compares all on each node that runs.
load_and_compare() {
    local id
    seq 300 | awk -v round="$round" '{ print "v" $1 * round % 997, "v" ($1 * 31 + round) % 997, "r" round }' >"$dir/some"
    round=$((round + 1))
    within 60 "$old" load "$dir/some" --nodes "$(at "$1")"
    cat "$dir/some" >>"$dir/all"
    for id in "${!pids[@]}"; do
        within 60 "$graph" compare "$dir/all" --vertices 10 --nodes "$(at "$id")"
    done
}

# The groups of which node $1 has a replica.
replicas_of() {
    curl -fsS "http://$(at "$1")/node/v1/groups" | grep -o '"group":[0-9]*' | cut -d: -f2 | xargs
}

has_share() {
    [ "$(replicas_of "$1" | wc -w)" = 6 ]
}

# Whether each of the 10 partitions has its 3 replicas. A partition serves before that.
has_all_replicas() {
    [ "$(for id in 1 2 3 4; do replicas_of $id; done | xargs -n 1 | grep -cvx 0)" = 30 ]
}

round=1 cluster=$(list_of 1 2 3 4)
for id in 1 2 3 4; do start "$old" $id --cluster "$cluster" --partitions 10; done
load_and_compare 1
within 60 has_all_replicas
before=$(for id in 1 2 3 4; do replicas_of $id; done)

for id in 1 2 3 4; do
    stop TERM $id
    # The graph keeps its 10 partitions, although the default is 16.
    start "$graph" $id --cluster "$cluster"
    load_and_compare $id
    say "node $id is upgraded"
done

start "$graph" 5 --join "$(at 1)" --listen "$(at 5)"
load_and_compare 5
! "$graph" rebalance --nodes "$(at 1)" 2>"$dir/said" || fail "partitions can be moved before the version is raised"
grep -q raise-version "$dir/said" || fail "rebalance says: $(cat "$dir/said")"
[ "$(for id in 1 2 3 4 5; do replicas_of $id; done)" = "$before" ] || fail "replicas have moved before the version was raised"

within 60 "$raftctl" raise-version --endpoints "$(at 1)"
within 120 has_share 5
until_whole 5
load_and_compare 5
stop KILL 1
load_and_compare 2
say "the plan has adopted the partitions, and all answers are as in the file"
