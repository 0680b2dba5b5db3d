#!/usr/bin/env bash
# What each tuning gains: the rate with all tunings divided by the rate without one.
#
#   benches/tunings.sh                                     # all of it
#   PAIRS=100 benches/tunings.sh memory ApplyNow YieldOnce # one kind of load, and these tunings
#
# The kinds of load:
#   memory   three nodes in one process, with logs in memory; 1 and 64 clients
#   kv       three processes of raft-kv on disk; puts of 1 and 64 clients, each with a connection of its own
#   meta     three processes of raft-meta; puts and gets of 1, 64 and 1,000 clients on ten connections, and 1,000 watchers
#   groups   three nodes in one process with GROUP_COUNT (1000) groups on disk; 64 clients write to them at random
#
# A tuning is switched off and on in one running cluster, in PAIRS pairs of short slices. Printed are the median of the pairs' ratios and
# its 95 % confidence interval. The row "nothing" compares equal slices, and so shows the noise.
#
# LOADS chooses those of raft-meta, such as "put 64,get 1". With BUILT=1, the library is not built.
# Needs cargo, curl and a disk directory (DIR, by default under target/, as /tmp is memory on some machines). Keeps no data, and ends no
# process but its own.
set -euo pipefail
cd "$(dirname "$0")/.."

programs=${CARGO_TARGET_DIR:-target}/release
kv_load=${CARGO_TARGET_DIR:-benches/peers/target}/release/kv-load
declare -A tunings=(
    [memory]="YieldOnce ApplyNow SpareFollowers"
    [kv]="OneSync YieldWhileWritesArrive HeartbeatsLeftOut JoinMessages"
    [meta]="OneSync JoinAnswers ShareViews BundleWrites EncodeEventsOnce"
    [groups]="HeartbeatLimit HeartbeatsLeftOut"
)
kinds=(memory kv meta groups)
if [ $# -gt 0 ]; then
    [ -v "tunings[$1]" ] || { echo "the kinds of load are: ${kinds[*]}" >&2; exit 2; }
    kinds=("$1")
    [ $# = 1 ] || tunings[$1]=${*:2}
fi
[ -n "${BUILT:-}" ] || cargo build --release --locked -q -p raft-kv -p raft-meta -p openraft-bench -p openraft-adapters \
    --features openraft-adapters/tuning-switches,load
[[ ${kinds[*]} != *kv* ]] || cargo build --release --locked -q --manifest-path benches/peers/Cargo.toml --bin kv-load

systems=(raft-meta)
. raft-meta/bench/clusters.sh
export OPENRAFT_WITHOUT=$dir/without
: >"$OPENRAFT_WITHOUT"

# Measures the tunings of the present kind: TITLE PAIRS OPTION...
measure() {
    local names
    read -ra names <<<"${tunings[$kind]}"
    echo "== $1"
    "$programs/openraft-bench" tunings --switches "$OPENRAFT_WITHOUT" --pairs "${PAIRS:-$2}" "${@:3}" nothing "${names[@]}"
}

# Starts three nodes of raft-kv, and sets $leader to the address of the one that leads.
start_kv() {
    local n base=$((20000 + RANDOM % 10000)) cluster=''
    for n in 1 2 3; do cluster+=${cluster:+,}$n=127.0.0.1:$((base + n)); done
    for n in 1 2 3; do
        "$programs/raft-kv" serve --id $n --data "$dir/kv-$n" --listen "127.0.0.1:$((base + n))" --cluster "$cluster" \
            >"$dir/kv-$n.log" 2>&1 &
        pids[kv$n]=$!
    done
    "$programs/raft-kv" put -e "127.0.0.1:$((base + 1))" key value >/dev/null
    leader=$(curl -fsS "http://127.0.0.1:$((base + 1))/v1/status" | sed -nE 's/.*"leader_address": ?"([^"]+)".*/\1/p')
}

for kind in "${kinds[@]}"; do
    case $kind in
    memory)
        for clients in 1 64; do
            measure "memory, clients: $clients" 120 --clients $clients --warm-up-ms 5 --slice-ms 15
        done
        ;;
    kv)
        start_kv
        for clients in 1 64; do
            measure "raft-kv, clients: $clients" 60 --command \
                "$kv_load --system raft-kv-http1 --target $leader --operation put --clients $clients --warm-up-ms 30 --seconds 0.08"
        done
        ;;
    meta)
        anew --keys 10000
        leader=127.0.0.1:$((base[raft-meta] + $(leader raft-meta)))
        IFS=, read -ra loads <<<"${LOADS:-put 1,put 64,put 1000,get 1,get 64,watch 1000}"
        for load in "${loads[@]}"; do
            measure "raft-meta, $load" 20 --command "$programs/meta-load ${load% *} $leader --clients ${load#* } --seconds 0.25"
        done
        ;;
    groups)
        measure "${GROUP_COUNT:-1000} groups" 80 --groups "${GROUP_COUNT:-1000}" --disk "$dir" --warm-up-ms 40 --slice-ms 60
        ;;
    esac
    end_all
done
