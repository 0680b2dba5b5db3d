#!/usr/bin/env bash
# Writes an archive `COMMIT-copying.tar.gz` with the program of that commit, from 0.5.0 on. Every later release must open it.
# Usage: bash make-copying.sh OBJECT_NAMES ARCHIVE. It needs curl, and ports 11398 and 11399.
#
# `1` and `2` are the nodes of a cluster that lost its quorum during a resize from two groups to three, while the slots with the bucket
# `logs` were being copied from group 1 to group 3. The target has the first of two parts, and a piece of the second. The
# source still serves the bucket, and its journal has three writes that the target lacks: they replace, delete and add an object in
# the first part. Node 1 was shut down cleanly, so its tables have all of this. Node 2 was killed, and has to replay its log.
# `backup` is a stale backup of the same state. `objects` has every acknowledged object, in the format of `list`.
#
# Stopping the copy at this point is a race. If the script loses it, it fails without writing the archive: run it again.
set -euo pipefail
program=$(realpath "$1")
archive=$(realpath -m "$2")
first=127.0.0.1:11398
second=127.0.0.1:11399
[ ! -e "$archive" ] || { echo "$archive already exists, and a fixture must never be replaced"; exit 1; }
export OBJECTS_ENDPOINTS=$first
# A part has 1 MiB. With this in its name and its location, an object has 2 KB, and compresses to almost nothing.
padding=$(printf 'x%.0s' {1..1000})

write() {
    curl -fsS --data-binary "$1" "http://$first/node/v1/app/write"
}

# put NUMBER LOCATION. Prints the object's line.
put() {
    local name=log-$1-$padding reply
    reply=$(write '{"Put": {"bucket": "logs", "name": "'"$name"'", "location": "'"$2"'", "expect": "Any"}}')
    echo "logs $name ${reply//[^0-9]/} $2"
}

# count PATTERN PATH
count() {
    grep -rao -- "$1" "$2" | wc -l || true
}

lost_the_race() {
    echo "$1: run this again"
    exit 1
}

cd "$(mktemp -d)"
nodes=()
trap 'kill -9 "${nodes[@]}" 2>/dev/null || true; rm -r "$PWD"' EXIT
for id in 1 2; do
    "$program" serve $id $id "1=$first,2=$second" --groups 2 2>log-$id &
    nodes[id]=$!
done
"$program" health --cluster --strict --wait 60
"$program" status --json | grep -oE '"cluster_version": *[0-9]+'
# As a follower, node 1 might not learn that the last write was committed.
"$program" groups move 1 --leader 1

for number in {10..19}; do
    "$program" put "bucket-$number" small "disk-$number" >/dev/null
done
for number in {1000..1749}; do
    put "$number" "disk-$padding" >/dev/null
done
"$program" list >listed

# The second part begins at about object 1515. Once its first piece is in the log, later writes are only in the journal.
# The end of a sector may split one name, so this looks for two.
copies=$(count 'log-155[01]-' 1/log)
curl -fsS -X POST --output /dev/null "http://$first/node/v1/plan/resize?groups=3"
SECONDS=0
until [ "$(count 'log-155[01]-' 1/log)" -gt "$copies" ]; do
    [ $SECONDS -lt 120 ] || { echo "the copy has not begun"; exit 1; }
done
put 1000 replaced-during-the-copy >changed
write '{"Delete": {"bucket": "logs", "name": "log-1001-'"$padding"'", "expect": "Any"}}' >/dev/null
put 0999 added-during-the-copy >>changed
kill -9 "${nodes[2]}"

# Let node 1 step down first, or the backup would leave a request to pause the resize in its log.
sleep 5
"$program" backup --stale --timeout-ms 60000 backup
kill "${nodes[1]}"
wait "${nodes[1]}"

[ "$(count log-1749- backup)" = 1 ] || lost_the_race "the target already has the last row"
[ "$(count log-1550- backup)" = 2 ] || lost_the_race "the target has not applied a piece of the second part"
[ "$(count added-during-the-copy backup)" = 2 ] || lost_the_race "the last write is not in the source and its journal alone"
grep -v '^logs log-100[01]-' listed | sort - changed >objects
tar --owner 0 --group 0 --numeric-owner -c 1 2 backup objects | gzip -9 >"$archive"
