#!/usr/bin/env bash
# What each tuning gains: the rate with all tunings divided by the rate without one.
#
#   benches/tunings.sh                                     # all of it, about 20 minutes
#   ROUNDS=3 benches/tunings.sh memory ApplyNow YieldOnce  # one kind of load, and these tunings
#
# The kinds of load:
#   memory   three nodes in one process, with logs in memory; 1 and 64 clients
#   kv       three processes of raft-kv on disk; puts of 1 and 64 clients
#   groups   three nodes in one process with GROUP_COUNT (1000) groups on disk; 64 clients visit them in turn, and at random
#
# Each round runs a load once without each tuning, and twice with all, in a new order. Printed are the median and the range of the
# rounds' ratios. The row "nothing" compares the two runs with all tunings, and so shows the noise.
#
# Needs cargo and a disk directory (DIR, by default under target/, as /tmp is memory on some machines). Keeps no data, and ends no
# process but its own.
set -euo pipefail
cd "$(dirname "$0")/.."

rounds=${ROUNDS:-7}
programs=${CARGO_TARGET_DIR:-target}/release
declare -A tunings=(
    [memory]="YieldOnce WaitForShortBatch ApplyNow SpareFollowers SavedIntervals"
    [kv]="YieldWhileWritesArrive NoWakeForFlush RequestsInConnectionTask GatherFrames JoinMessages"
    [groups]="HeartbeatLimit HeartbeatsLeftOut NoWakeForFlush SavedIntervals AwakeAfterWrite"
)
kinds=(memory kv groups)
if [ $# -gt 0 ]; then
    [ -v "tunings[$1]" ] || { echo "the kinds of load are: ${kinds[*]}" >&2; exit 2; }
    kinds=("$1")
    [ $# = 1 ] || tunings[$1]=${*:2}
fi
cargo build --release --locked -q -p raft-kv -p openraft-bench -p openraft-adapters \
    --features openraft-adapters/tuning-switches

pids=()
end_all() {
    [ ${#pids[@]} -eq 0 ] || kill -KILL "${pids[@]}" 2>/dev/null || true
    [ ${#pids[@]} -eq 0 ] || wait "${pids[@]}" 2>/dev/null || true
    pids=()
}
. benches/scratch.sh tunings

# Prints the number that the JSON on the standard input has under the name $1.
field() {
    grep -oE "\"$1\": ?[0-9.]+" | head -n 1 | tr -dc '0-9.\n'
}

# Each of these prints lines of a name and a rate.
load_memory() {
    local clients
    for clients in 1 64; do
        echo "$clients-clients $("$programs/openraft-bench" cluster --clients $clients --seconds 0.3 --json | field writes_per_s)"
    done
}

load_kv() {
    local n clients base=$((20000 + RANDOM % 10000)) cluster='' endpoints=''
    for n in 1 2 3; do
        cluster+=${cluster:+,}$n=127.0.0.1:$((base + n))
        endpoints+=${endpoints:+,}127.0.0.1:$((base + n))
    done
    for n in 1 2 3; do
        "$programs/raft-kv" serve --id $n --data "$dir/kv-$n" --listen "127.0.0.1:$((base + n))" --cluster "$cluster" \
            >"$dir/kv-$n.log" 2>&1 &
        pids+=($!)
    done
    "$programs/raft-kv" put -e "$endpoints" key value >/dev/null
    for clients in 1 64; do
        # The clients keep all tunings.
        OPENRAFT_WITHOUT='' "$programs/raft-kv" bench -e "$endpoints" --clients $clients --mix put=100 --seconds 1 --json >"$dir/json"
        echo "$clients-clients $(field ops_per_s <"$dir/json")"
    done
    end_all
    rm -rf "$dir"/kv-?
}

load_groups() {
    "$programs/openraft-bench" groups --groups "${GROUP_COUNT:-1000}" --seconds 0.7 --idle-seconds 0 --disk "$dir" --json >"$dir/json"
    echo "in-turn $(field all_groups_per_s <"$dir/json")"
    echo "at-random $(field random_groups_per_s <"$dir/json")"
}

for kind in "${kinds[@]}"; do
    read -ra names <<<"${tunings[$kind]}"
    for ((round = 1; round <= rounds; round++)); do
        echo "$kind: round $round of $rounds" >&2
        for name in $(shuf -e all nothing "${names[@]}"); do
            case $name in all | nothing) without= ;; *) without=$name ;; esac
            OPENRAFT_WITHOUT=$without "load_$kind" >"$dir/rates"
            sed "s/^/$kind $round $name /" "$dir/rates" >>"$dir/measured"
        done
    done
done

printf '%-7s %-11s %-26s %6s %13s\n' load "" tuning gain "all rounds"
awk '
    NR == FNR { if ($3 == "all" || $3 == "nothing") rate[$1, $2, $3, $4] = $5; next }
    $3 == "nothing" { print $1, $4, $3, rate[$1, $2, "all", $4] / $5 }
    $3 != "nothing" && $3 != "all" { print $1, $4, $3, (rate[$1, $2, "all", $4] + rate[$1, $2, "nothing", $4]) / 2 / $5 }
' "$dir/measured" "$dir/measured" | sort -k1,3 -k4g | awk '
    function row() { if (n) printf "%s %6.2f %8.2f-%.2f\n", key, (ratio[int((n + 1) / 2)] + ratio[int(n / 2) + 1]) / 2, ratio[1], ratio[n] }
    { next_key = sprintf("%-7s %-11s %-26s", $1, $2, $3) }
    next_key != key { row(); key = next_key; n = 0 }
    { ratio[++n] = $4 }
    END { row() }
'
