#!/usr/bin/env bash
# A cluster of release 0.4.0 or later begins a resize. Its nodes are killed and upgraded one at a time, and the cluster version is
# raised, if there is a newer one, before the resize ends. A client of the earlier release creates objects all the time.
#   resize-upgrade.sh OLD_OBJECT_NAMES OBJECT_NAMES
set -euo pipefail
old=$1 new=$2 raftctl=$2 groups=128
# shellcheck source=.ci/graph-nodes.sh
. "$(dirname "$0")/graph-nodes.sh"
OBJECTS_ENDPOINTS=$(addresses 1 2 3)
export OBJECTS_ENDPOINTS

serve() {
    "$1" serve "$2" "$dir/$2" "$(list_of 1 2 3)" --groups 2 </dev/null >>"$dir/$2.log" 2>&1 &
    pids[$2]=$!
}

# A put that is applied twice is refused the second time, with exit code 4. Code 3 is an unknown outcome.
load() {
    local number=0 code
    until [ -e "$dir/end" ]; do
        number=$((number + 1)) code=0
        "$old" put "bucket-$number" name disk --if-absent >/dev/null || code=$?
        [ $code != 4 ] || return 1
        [ $code != 0 ] || echo "bucket-$number" >>"$dir/acknowledged"
    done
}

has_acknowledged() {
    [ "$(wc -l <"$dir/acknowledged")" -ge "$1" ]
}

slots_left() {
    "$new" groups resize | sed -n 's/.*slots left to move: \([0-9]*\).*/\1/p'
}

has_fewer_slots_left() {
    local left
    left=$(slots_left) && [ -n "$left" ] && [ "$left" -lt "$1" ]
}

# Fails if the resize stalls, or has already ended.
keeps_moving() {
    within 60 slots_left
    within 120 has_fewer_slots_left "$(cat "$dir/said")"
    say "$1, and $(slots_left) slots are left"
}

is_resized() {
    [ "$("$new" groups resize | xargs)" = "groups with slots: $groups" ]
}

for id in 1 2 3; do serve "$old" $id; done
until_whole 1
touch "$dir/acknowledged"
load >"$dir/load.log" 2>&1 &
pids[load]=$!
within 120 has_acknowledged 300

within 60 curl --fail-with-body -sS -X POST "http://$(at 1)/node/v1/plan/resize?groups=$groups"
keeps_moving "the earlier release has begun the resize"
for id in 1 2 3; do
    stop KILL $id
    serve "$new" $id
    within 120 "$new" health --endpoints "$(at $id)"
    keeps_moving "node $id is upgraded"
done
within 120 "$new" raise-version
keeps_moving "the cluster has the newest version"
within 900 is_resized

touch "$dir/end"
wait "${pids[load]}" || fail "a put was applied twice"
unset "pids[load]"
"$new" list | cut -d ' ' -f 1 | sort >"$dir/listed"
[ -z "$(uniq -d "$dir/listed")" ] || fail "an object is listed twice"
missing=$(sort "$dir/acknowledged" | comm -23 - "$dir/listed")
[ -z "$missing" ] || fail "acknowledged objects are missing: $missing"
say "there are $groups groups, with all $(wc -l <"$dir/acknowledged") acknowledged objects"
