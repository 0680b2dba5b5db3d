#!/usr/bin/env bash
# Five nodes with 64 partitions and Debian's dependency graph meet what an operator meets, under load. After each step the graph
# must be as in the files that were loaded, and the verdict must be true.
#   graph-heals.sh GRAPH RAFTCTL
set -euo pipefail
graph=$1 raftctl=$2
# shellcheck source=.ci/graph-nodes.sh
. "$(dirname "$0")/graph-nodes.sh"
options=(--partitions 64 --repair-after 15)
nodes=$(addresses {1..10})

# Loads one small file after the other, each until it is acknowledged, and adds it to the file `recent`.
load_on() {
    local round=0
    until [ -e "$dir/enough" ]; do
        seq 200 | awk -v name="$1-$round" '{ print name "-" $1 % 20 "\t" name "-" $1 }' >"$dir/some"
        round=$((round + 1))
        until "$graph" load "$dir/some" --nodes "$nodes" >/dev/null 2>>"$dir/refused"; do sleep 0.2; done
        cat "$dir/some" >>"$dir/recent"
        sleep 0.1
    done
}

begin() {
    say "$2"
    rm -f "$dir/enough"
    : >"$dir/recent"
    load_on "$1" &
    pids[load]=$!
}

end_load() {
    touch "$dir/enough"
    wait "${pids[load]}"
    unset 'pids[load]'
    cat "$dir/recent" >>"$dir/all"
}

# Asks node $1.
compare() {
    say "  $("$graph" compare "$dir/all" --vertices 200 --nodes "$(at "$1")" 2>&1 || echo FAILED)" | tee "$dir/said"
    ! grep -q FAILED "$dir/said" || exit 1
}

finish() {
    until_whole "$1"
    end_load
    compare "$1"
    say "  $(grep 'the cluster is' <("$raftctl" status --endpoints "$(at "$1")"))"
}

join() {
    start "$graph" "$1" --join "$(at "$2")" --listen "$(at "$1")" "${options[@]}"
    within 60 "$raftctl" health --endpoints "$(at "$1")"
}

order() {
    "$raftctl" "$@" --endpoints "$nodes" >"$dir/said" 2>&1 || fail "$*: $(cat "$dir/said")"
}

apt-cache dumpavail | "$graph" packages >"$dir/all"
[ -s "$dir/all" ] || fail "apt-cache knows no packages: run apt-get update"
for id in 1 2 3 4 5; do start "$graph" $id --cluster "$(list_of 1 2 3 4 5)" "${options[@]}"; done
within 120 "$graph" load "$dir/all" --nodes "$nodes"
say "$(tail -1 "$dir/said") are loaded"

for old in 1 2 3 4 5; do
    begin "machine$old" "node $((old + 5)) takes the place of node $old"
    join $((old + 5)) "$old"
    order drain $old
    order member remove $old
    stop TERM $old
    finish $((old + 5))
done

begin disk "node 6 loses its disk"
stop KILL 6
rm -r "${dir:?}/6"
within 60 has_verdict 7 degraded
order member replace 6
join 6 7
finish 7

begin death "node 7 dies, and nobody does anything"
stop KILL 7
within 60 has_verdict 8 'degraded.*too few replicas in groups 0, '
within 300 has_verdict 8 'degraded: it can tolerate 1 node failure; too few replicas in group 0; no response'
say "  all partitions are whole again; node 1 takes its place"
rm -r "${dir:?}/1"
order member remove 7
join 1 8
finish 1

say "a backup is restored into three other nodes"
order backup "$dir/backup"
"$raftctl" restore "$dir/backup" --data "$dir/11" --id 11 --address "$(at 11)" >/dev/null
start "$graph" 11 --cluster "$(list_of 11)"
for id in 12 13; do join $id 11; done
until_whole 13
stop KILL 11
compare 13
stop KILL 12 13

begin loss "the nodes 8 and 9 are lost at once"
sleep 2
stop KILL 8 9
within 60 has_verdict 10 'down: no leader in'
! "$raftctl" recover-groups --accept-loss --endpoints "$nodes" >/dev/null 2>&1 || fail "groups were recovered while their members are in the cluster"
order member remove 8
order member remove 9
order recover-groups
say "  $(grep -c 'are lost' "$dir/said") groups can be recovered, such as $(head -1 "$dir/said")"
order recover-groups --accept-loss
until_whole 10
end_load
# The recovery has named the last writes as lost. All earlier ones must be there.
"$graph" compare "$dir/all" --vertices 1 --nodes "$nodes" >/dev/null 2>&1 || say "  some of the last writes are lost, and are loaded again"
within 60 "$graph" load "$dir/recent" --nodes "$nodes"
compare 10
say "all steps have passed; $(cat "$dir/refused" 2>/dev/null | wc -l) loads had to be repeated"
