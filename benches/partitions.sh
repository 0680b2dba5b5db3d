#!/usr/bin/env bash
# Thousands of groups on disk: three processes of graph-partitions on loopback, each with a replica of every partition.
#
#   benches/partitions.sh                   # 10,000 partitions, about 8 minutes
#   PARTITIONS=1000 IDLE=10 benches/partitions.sh
#
# Printed are the times until all partitions are created and have a leader; until all have another leader after one node was killed; and
# until all have a leader after all nodes were killed and started again. A node is asked about once a second. After each of
# these steps, the nodes are left alone for IDLE seconds, and their processor time and memory are printed. The default, 120, is the time
# between two heartbeats of an idle group. GRAPH names another build of the program.
#
# Needs cargo and a disk directory (DIR, by default under target/, as /tmp is memory on some machines). Keeps no data, and ends no
# process but its own.
set -euo pipefail
cd "$(dirname "$0")/.."

partitions=${PARTITIONS:-10000}
# Nothing that is measured may take longer, in seconds.
longest=${LONGEST:-600}
idle=${IDLE:-120}
for number in "$partitions" "$longest" "$idle"; do
    [[ $number =~ ^[1-9][0-9]*$ ]] || { echo "PARTITIONS, LONGEST and IDLE must be numbers from 1 on, and \"$number\" is none" >&2; exit 2; }
done
target=${CARGO_TARGET_DIR:-target}
[ -n "${GRAPH:-}" ] || cargo build --release --locked -q -p graph-partitions
graph=${GRAPH:-$target/release/graph}

declare -A pids=()
end_all() {
    [ ${#pids[@]} -eq 0 ] || kill -KILL "${pids[@]}" 2>/dev/null || true
    [ ${#pids[@]} -eq 0 ] || wait "${pids[@]}" 2>/dev/null || true
    pids=()
}
. benches/scratch.sh partitions

base=$((20000 + RANDOM % 10000))
cluster=1=127.0.0.1:$((base + 1)),2=127.0.0.1:$((base + 2)),3=127.0.0.1:$((base + 3))
start() {
    "$graph" serve --id "$1" --data "$dir/node-$1" --cluster "$cluster" --partitions "$partitions" >>"$dir/node-$1.log" 2>&1 &
    pids[$1]=$!
}

# Waits until node 2 knows for every partition a leader whose id matches $2, and prints how long it took. $1 says what was measured.
until_led() {
    local begun=$EPOCHREALTIME end=$((SECONDS + longest)) led=0 pid
    while [ "$led" -lt "$partitions" ]; do
        if [ "$SECONDS" -ge "$end" ]; then
            echo "$1: only $led of $partitions partitions are led after $longest s" >&2
            return 1
        fi
        sleep 1
        for pid in "${pids[@]}"; do
            kill -0 "$pid" 2>/dev/null || { echo "$1: a node has ended; its log says why" >&2; return 1; }
        done
        led=$("$graph" partitions --nodes "127.0.0.1:$((base + 2))" 2>/dev/null | awk -v id="$2" '$3 ~ id' | wc -l) || led=0
    done
    awk -v what="$1" -v begun="$begun" -v now="$EPOCHREALTIME" 'BEGIN { printf "%-45s %6.1f s\n", what, now - begun }'
}

# Adds up the expression $2 of awk over the file $1 of each node in /proc.
sum_of() {
    local pid
    for pid in "${pids[@]}"; do cat "/proc/$pid/$1"; done | awk "{ sum += $2 } END { print sum }"
}

# Prints what the nodes cost together while nobody uses them.
cost_when_idle() {
    local before
    sleep 10
    before=$(sum_of stat '$14 + $15')
    sleep "$idle"
    awk -v ticks=$(($(sum_of stat '$14 + $15') - before)) -v all=$((idle * $(getconf CLK_TCK))) \
        -v kib="$(sum_of status '($1 == "RssAnon:") * $2')" -v replicas=$((partitions * ${#pids[@]})) \
        'BEGIN { printf "  then idle: %.1f %% of a core, %.1f KiB for a replica\n", 100 * ticks / all, kib / replicas }'
}

for id in 1 2 3; do start $id; done
until_led "$partitions partitions created" '^[0-9]+$'
cost_when_idle
kill -KILL "${pids[1]}"
wait "${pids[1]}" 2>/dev/null || true
unset 'pids[1]'
until_led "all led after the loss of a node" '^[23]$'
cost_when_idle
end_all
for id in 1 2 3; do start $id; done
until_led "all led after the restart of all nodes" '^[0-9]+$'
cost_when_idle
