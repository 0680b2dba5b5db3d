#!/usr/bin/env bash
# What outages cost: a leader killed, a follower stopped, a node restarted on a long log. Processes of raft-kv on loopback,
# fsync on, 256-byte values.
#
#   benches/outage.sh                # all three parts, about 4 minutes
#   KILLS=5 benches/outage.sh kill   # one part: kill, stop or restart
#
# kill:    the leader of three nodes is killed under a small steady load, KILLS times, and started again each time. Printed is the
#          longest time without an acknowledged write, as the clients of that load saw it: they go on trying.
# stop:    a follower stands still for STOPPED_SECONDS while the other two take about half of what the cluster can, on a fixed
#          set of keys. Printed are the leader's memory before and after, and how fast the follower then catches up while the
#          load goes on. It does so from the log, all of which is kept for it: a snapshot of so few keys would be no test.
# restart: a node alone in its cluster fills its log with ENTRIES entries, takes no snapshot, and is killed. Printed is the time
#          from its next start to the answer of a linearizable read, which comes after its election and once all entries are
#          applied. The system still has the log in memory: a slow disk would add the time to read it.
#
# Needs cargo, curl and a disk directory (DIR, by default under target/, as /tmp is memory on some machines). Keeps no data, and
# ends no process but its own.
set -euo pipefail
cd "$(dirname "$0")/.."

kills=${KILLS:-20}
stopped_seconds=${STOPPED_SECONDS:-60}
entries=${ENTRIES:-1000000}
restarts=${RESTARTS:-3}
# raft-kv's defaults, given anyway so that what is printed is true.
election_min_ms=500
election_max_ms=1000
cache_mb=64
budget_mb=64
target=${CARGO_TARGET_DIR:-target}
parts=("$@")
[ $# -gt 0 ] || parts=(kill stop restart)
for part in "${parts[@]}"; do
    [[ $part =~ ^(kill|stop|restart)$ ]] || { echo "there is no part $part: kill, stop or restart" >&2; exit 2; }
done

cargo build --release --locked -q -p raft-kv
raft_kv=$target/release/raft-kv

# The process of each node, by the node's id; and that of the load.
declare -A pids=()
load=

# Starts node $1 of the cluster that `form` described.
start() {
    "$raft_kv" serve --id "$1" --data "$dir/node-$1" --listen "127.0.0.1:$((base + $1))" --cluster "$cluster" \
        --election-min-ms $election_min_ms --election-max-ms $election_max_ms \
        --cache-mb $cache_mb --memory-budget-mb $budget_mb "${options[@]}" >>"$dir/node-$1.log" 2>&1 &
    pids[$1]=$!
}

# Kills node $1, and returns when it is gone.
end() {
    kill -KILL "${pids[$1]}"
    wait "${pids[$1]}" 2>/dev/null || true
    unset "pids[$1]"
}

end_all() {
    local n
    [ -z "$load" ] || kill -KILL "$load" 2>/dev/null || true
    [ -z "$load" ] || wait "$load" 2>/dev/null || true
    load=
    for n in "${!pids[@]}"; do end "$n" || true; done
}
. benches/scratch.sh outage

# Starts a new cluster of $1 nodes with the options that follow, on ports of its own: node N has $base + N.
form() {
    local n size=$1
    options=("${@:2}")
    end_all
    rm -rf "$dir"/node-*
    base=$((20000 + RANDOM % 10000))
    cluster=
    for ((n = 1; n <= size; n++)); do cluster+=${cluster:+,}$n=127.0.0.1:$((base + n)); done
    for ((n = 1; n <= size; n++)); do start "$n"; done
    settle
}

# The number that node $1 states as $2 in its status.
status() {
    curl -fsS -m 2 "http://127.0.0.1:$((base + $1))/v1/status" | grep -Eo "\"$2\": ?[0-9]+" | grep -Eo '[0-9]+$'
}

is_ready() { curl -fsS -m 2 -o "$dir/ready" "http://127.0.0.1:$((base + $1))/readyz"; }

# Succeeds once the command does, and fails after 30 s.
until_done() {
    local end=$((SECONDS + 30))
    until "$@" 2>/dev/null; do
        [ "$SECONDS" -lt "$end" ] || { echo "not within 30 s: $*" >&2; return 1; }
        sleep 0.05
    done
}

# Waits until every node serves and one leads.
settle() {
    local n
    for n in "${!pids[@]}"; do until_done is_ready "$n"; done
    until_done find_leader
}

# Sets $leader to the node that names itself as the leader.
find_leader() {
    for leader in "${!pids[@]}"; do
        [ "$(status "$leader" leader)" != "$leader" ] || return 0
    done
    return 1
}

# Becomes a load of writes for $1 seconds with the options that follow, and prints the result as JSON.
write() {
    local n endpoints=
    for n in "${!pids[@]}"; do endpoints+=${endpoints:+,}127.0.0.1:$((base + n)); done
    RUST_LOG=warn exec "$raft_kv" bench --endpoints "$endpoints" --mix put=100 --json --seconds "$1" "${@:2}"
}

# The whole number under the name $1 in what `write` printed to the file $2.
figure() { grep -Eo "\"$1\": ?[0-9]+" "$2" | head -n 1 | grep -Eo '[0-9]+$'; }

milliseconds() { echo $((${EPOCHREALTIME/[.,]/} / 1000)); }

# The median and the greatest of the numbers in the file $1.
median_and_greatest() { sort -n "$1" | awk '{ line[NR] = $1 } END { print line[int((NR + 1) / 2)], line[NR] }'; }

# The resident memory of node $1.
memory_mb() { awk '/^VmRSS/ { print int($2 / 1024) }' "/proc/${pids[$1]}/status"; }

measure_kill() {
    local round median greatest
    form 3
    for ((round = 1; round <= kills; round++)); do
        write 2 --clients 8 --rest-ms 20 --keys 1000 >"$dir/load" &
        load=$!
        sleep 0.5
        end "$leader"
        wait "$load"
        load=
        figure longest_gap_ms "$dir/load" >>"$dir/gaps"
        start "$leader"
        settle
    done
    read -r median greatest < <(median_and_greatest "$dir/gaps")
    echo "kill: $kills leaders killed; no write acknowledged for $median ms (median), $greatest ms (greatest);" \
        "election timeout up to $election_max_ms ms"
}

measure_stop() {
    local clients=256 full rest follower memory stopped_at began elapsed lead=0 applied=0 live_from
    form 3 --purge-pin-mb 16384
    follower=$((leader % 3 + 1))
    (write 6 --clients $clients) >"$dir/load"
    full=$(figure ops_per_s "$dir/load")
    # Each client rests for as long as a write took it.
    rest=$((clients * 1000 / full))
    write $((stopped_seconds + 60)) --clients $clients --rest-ms "$rest" >"$dir/load" &
    load=$!
    sleep 4
    memory=$(memory_mb "$leader")
    stopped_at=$(status "$follower" applied_index)
    began=$(milliseconds)
    kill -STOP "${pids[$follower]}"
    sleep "$stopped_seconds"
    live_from=$(status "$leader" applied_index)
    elapsed=$(($(milliseconds) - began))
    echo "stop: a follower stopped for $stopped_seconds s at $(((live_from - stopped_at) * 1000 / elapsed)) writes/s of $full;" \
        "the leader took $memory MB before and $(memory_mb "$leader") MB after;" \
        "the budget for entries is $budget_mb MB, sled's cache $cache_mb MB"

    began=$(milliseconds)
    kill -CONT "${pids[$follower]}"
    # Caught up is who lacks no more than a node may that calls itself ready.
    until lead=$(status "$leader" applied_index) && applied=$(status "$follower" applied_index) &&
        [ $((lead - applied)) -le 1000 ]; do
        [ $(($(milliseconds) - began)) -lt 50000 ] || { echo "still $((lead - applied)) entries behind" >&2; return 1; }
        sleep 0.1
    done
    elapsed=$(($(milliseconds) - began))
    [ "$(status "$leader" leader)" = "$leader" ] || { echo "another node leads now: this is no measure" >&2; return 1; }
    awk -v behind=$((live_from - stopped_at)) -v ms=$elapsed -v follower=$((applied - stopped_at)) \
        -v leader=$((lead - live_from)) 'BEGIN {
            printf "stop: %d entries behind, caught up in %.1f s: %d entries/s, %.1f times the live rate\n",
                behind, ms / 1000, follower * 1000 / ms, follower / leader
        }'
}

measure_restart() {
    local round began median greatest
    form 1 --snapshot-every 0 --snapshot-every-mb 0
    write 600 --clients 512 >"$dir/load" &
    load=$!
    until [ "$(status 1 applied_index)" -ge "$entries" ]; do
        # No longer than the load lasts.
        kill -0 "$load"
        sleep 0.2
    done
    kill -TERM "$load"
    wait "$load"
    load=
    for ((round = 1; round <= restarts; round++)); do
        end 1
        began=$(milliseconds)
        start 1
        until_done curl -fsS -m 30 -o "$dir/read" "http://127.0.0.1:$((base + 1))/v1/kv/bench-0"
        echo $(($(milliseconds) - began)) >>"$dir/restarts"
        [ "$(status 1 applied_index)" -ge "$entries" ]
    done
    read -r median greatest < <(median_and_greatest "$dir/restarts")
    echo "restart: $(status 1 applied_index) entries and no snapshot; first read answered after $median ms (median)," \
        "$greatest ms (greatest) of $restarts"
}

for part in "${parts[@]}"; do "measure_$part"; done
