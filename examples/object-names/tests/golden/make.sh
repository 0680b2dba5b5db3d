#!/usr/bin/env bash
# Writes an archive `COMMIT.tar.gz` with the program of that commit. Every later release must open it.
# Usage: bash make.sh OBJECT_NAMES ARCHIVE. It needs curl, and ports 11396 and 11397.
#
# `1` and `2` are the nodes of a cluster that lost its quorum during the first move of a resize from two groups to three. Group 1 has
# frozen the slots, group 3 has received their rows, and the plan still names group 1 as their owner. Node 1 was shut down
# cleanly, so its tables have all of this. Node 2 was killed, and has to replay the move from its log.
# `backup` is a stale backup of the same state, since a normal backup waits for the move. `objects` is the output of `list`.
#
# Stopping the move at this step is a race. If the script loses it, it fails without writing the archive: run it again.
set -euo pipefail
program=$(realpath "$1") archive=$(realpath -m "$2") first=127.0.0.1:11396 second=127.0.0.1:11397
cd "$(mktemp -d)"
nodes=()
trap 'kill -9 "${nodes[@]}" 2>/dev/null || true; rm -r "$PWD"' EXIT
export OBJECTS_ENDPOINTS=$first
serve() { exec "$program" serve "$1" "$1" "1=$first,2=$second" --groups 2; }
start() {
    serve 2 2>log &
    nodes[2]=$!
    # Pausing node 2 takes the quorum from every group, just as node 1 is about to record the new owner.
    RUST_LOG=warn,openraft_node::plan::slots::mover=debug serve 1 2> >(
        grep -qm 1 'step.*Record' && kill -STOP "${nodes[2]}" && touch paused
        cat >/dev/null
    ) &
    nodes[1]=$!
    sleep 5
}

start
for n in {10..19}; do
    "$program" put "bucket-$n" early "disk-$n-early"
    "$program" put "bucket-$n" gone nowhere
done
# `snapshot` covers only group 0. A clean shutdown flushes the tables of all groups.
"$program" snapshot --endpoints $first,$second
kill "${nodes[@]}"
wait "${nodes[@]}"

start
for n in {10..19}; do
    "$program" put "bucket-$n" late "disk-$n-late" --if-absent
    "$program" delete "bucket-$n" gone
done
"$program" list | sort >objects
"$program" transfer-leader --to 1
"$program" status --json | grep -oE '"cluster_version": *[0-9]+'

curl -fsS -X POST "http://$first/node/v1/plan/resize?groups=3"
for _ in {1..300}; do [ -e paused ] || sleep 0.1; done
kill -9 "${nodes[2]}"
# Let node 1 step down first, or the backup would leave a request to pause the resize in its log.
sleep 5
"$program" backup --stale --timeout-ms 60000 backup
plan=$(curl -fsS "http://$first/node/v1/plan")
kill "${nodes[1]}"
wait "${nodes[1]}"

[ "$(grep -ao 'disk-..-late' backup | wc -l)" -gt 10 ] || { echo "no rows are in two groups: run this again"; exit 1; }
# These exceptions to an even split leave group 3 without slots.
[[ $plan == *'"moved":[[5462,8191,1],[10923,16383,2]]'* ]] || { echo "the plan already names the new owner: run this again"; exit 1; }
tar --owner 0 --group 0 --numeric-owner -c 1 2 backup objects | gzip -9 >"$archive"
