#!/usr/bin/env bash
# raft-kv beside etcd on the same disk: three processes of each on loopback, fsync on, 256-byte values.
#
#   benches/etcd.sh                                    # all of it, about 5 minutes
#   ROUNDS=1 SECONDS_EACH=2 CLIENTS="64" benches/etcd.sh
#   ETCD=/opt/etcd/etcd benches/etcd.sh                # beside another build of etcd, such as the newest
#
# A round starts all systems, and gives each kind of load to one directly after the other, while the others are idle. The speed of a
# shared machine changes within seconds, so only figures of the same round are compared. The table shows the medians of ROUNDS, also for ratios.
# Both systems are used over HTTP/2 through the same library: etcd with gRPC, raft-kv with its own requests.
# All clients use the leader, and each has one request under way. They share CONNECTIONS (10), which suits etcd best: with one
# for each of 1,000 clients, it needs half as much processor time again for a put. Reads are linearizable.
# The floor is `kv-floor`: three processes that make puts durable on a majority, without Raft or a state machine.
#
# Needs cargo, curl and a disk directory (DIR, by default under target/, as /tmp is memory on some machines). Installs Debian's
# etcd-server if there is no etcd; that one may be old, so the table names the version. Keeps no data, and ends no process but its own.
set -euo pipefail
cd "$(dirname "$0")/.."

rounds=${ROUNDS:-7}
seconds=${SECONDS_EACH:-1}
read -ra clients <<<"${CLIENTS:-1 64 256 1000}"
connections=${CONNECTIONS:-10}
target=${CARGO_TARGET_DIR:-target}
load_target=${CARGO_TARGET_DIR:-benches/peers/target}
load=$load_target/release/kv-load
etcd=${ETCD:-etcd}

if [ -z "${ETCD:-}" ] && ! command -v etcd >/dev/null; then
    echo "installing etcd-server" >&2
    apt-get update -qq
    apt-get install -y -qq --no-install-recommends etcd-server >/dev/null
    # The package starts a server of its own where it can: nobody asked for that one.
    systemctl disable --now etcd >/dev/null 2>&1 || true
fi
version=$("$etcd" --version | sed -n 's/^etcd Version: //p')
cargo build --release --locked -q -p raft-kv
cargo build --release --locked -q --manifest-path benches/peers/Cargo.toml --bin kv-load --bin kv-floor
# A connection for each client and more: the usual 1,024 open files are too few.
ulimit -n "$(ulimit -Hn)"

pids=()
end_all() {
    [ ${#pids[@]} -eq 0 ] || kill -KILL "${pids[@]}" 2>/dev/null || true
    [ ${#pids[@]} -eq 0 ] || wait "${pids[@]}" 2>/dev/null || true
    pids=()
}
. benches/scratch.sh etcd-bench

# Ports of their own: node N has $base + N for clients, and etcd $base + 10 + N for its peers.
base=$((20000 + RANDOM % 10000))
# For each system: its base, and the ids of its processes.
declare -A bases servers

start_etcd() {
    local n cluster=
    for n in 1 2 3; do cluster+=${cluster:+,}n$n=http://127.0.0.1:$((base + 10 + n)); done
    for n in 1 2 3; do
        "$etcd" --name "n$n" --data-dir "$dir/etcd-$n" --logger zap --log-level error \
            --listen-client-urls "http://127.0.0.1:$((base + n))" \
            --advertise-client-urls "http://127.0.0.1:$((base + n))" \
            --listen-peer-urls "http://127.0.0.1:$((base + 10 + n))" \
            --initial-advertise-peer-urls "http://127.0.0.1:$((base + 10 + n))" \
            --initial-cluster "$cluster" --initial-cluster-state new >"$dir/etcd-$n.log" 2>&1 &
        pids+=($!)
    done
}
# Whether the node on port $1 names itself as the leader.
leads_etcd() {
    local answer member leader
    answer=$(curl -fsS -m 2 -d '{}' "http://127.0.0.1:$1/v3/maintenance/status") || return 1
    member=$(grep -o '"member_id":"[0-9]*"' <<<"$answer" | tr -dc 0-9)
    leader=$(grep -o '"leader":"[0-9]*"' <<<"$answer" | tr -dc 0-9)
    [ -n "$leader" ] && [ "$leader" = "$member" ]
}

start_raft-kv() {
    local n cluster=
    for n in 1 2 3; do cluster+=${cluster:+,}$n=127.0.0.1:$((base + n)); done
    for n in 1 2 3; do
        "$target/release/raft-kv" serve --id "$n" --data "$dir/raft-kv-$n" --listen "127.0.0.1:$((base + n))" \
            --cluster "$cluster" >"$dir/raft-kv-$n.log" 2>&1 &
        pids+=($!)
    done
}
leads_raft-kv() {
    curl -fsS -m 2 "http://127.0.0.1:$1/v1/status" | grep -Eq "\"leader_address\": ?\"127.0.0.1:$1\""
}

start_floor() {
    local n followers=(--followers "127.0.0.1:$((base + 2))" "127.0.0.1:$((base + 3))")
    for n in 1 2 3; do
        "$load_target/release/kv-floor" --file "$dir/floor-$n" --listen "127.0.0.1:$((base + n))" "${followers[@]}" \
            >"$dir/floor-$n.log" 2>&1 &
        pids+=($!)
        followers=()
    done
}
leads_floor() {
    [ "$1" = $((base + 1)) ] && curl -fsS -m 2 --http2-prior-knowledge "http://127.0.0.1:$1/"
}

# Prints the port of the node that leads, once there is one.
leader() {
    local n base=${bases[$1]} end=$((SECONDS + 30))
    while [ "$SECONDS" -lt "$end" ]; do
        for n in 1 2 3; do
            if "leads_$1" $((base + n)) 2>/dev/null; then
                echo $((base + n))
                return
            fi
        done
        sleep 0.2
    done
    echo "no node of $1 leads after 30 s" >&2
    return 1
}

# Puts load on a system: SYSTEM OPERATION CLIENTS. A minute more than it needs is a failure.
load() {
    local port
    port=$(leader "$1")
    timeout $((${seconds%.*} + 60)) "$load" --system "${1/floor/raft-kv}" --target "127.0.0.1:$port" --operation "$2" \
        --clients "$3" --connections "$connections" --seconds "$seconds" --servers "${servers[$1]}"
    # Unwritten pages of this system must not slow down the next one.
    sync
}

for ((round = 1; round <= rounds; round++)); do
    echo "round $round of $rounds" >&2
    for system in etcd raft-kv floor; do
        base=$((base + 20))
        "start_$system"
        bases[$system]=$base
        servers[$system]=$(IFS=,; echo "${pids[*]: -3}")
        load "$system" fill 64
    done
    for operation in put get; do
        for count in "${clients[@]}"; do
            for system in etcd raft-kv floor; do
                [ "$system $operation" != "floor get" ] || continue
                figures=$(load "$system" "$operation" "$count")
                echo "$operation $count $system $figures" >>"$dir/measured"
            done
        done
    done
    end_all
    rm -rf "$dir"/etcd-? "$dir"/raft-kv-? "$dir"/floor-?
done

# One figure for each round: OPERATION CLIENTS SYSTEM COLUMN.
figures() {
    awk -v key="$1 $2 $3" -v column="$4" '$1 " " $2 " " $3 == key { print $column }' "$dir/measured"
}
# The figures of one system divided by those of another in the same rounds: OPERATION CLIENTS SYSTEM OTHER COLUMN.
ratios() {
    paste <(figures "$1" "$2" "$3" "$5") <(figures "$1" "$2" "$4" "$5") | awk '{ print $1 / $2 }'
}
median() {
    sort -g | awk '{ line[NR] = $1 } END { print line[int((NR + 1) / 2)] }'
}
# The least and the greatest figure.
spread() {
    sort -g | awk 'NR == 1 { least = $1 } END { printf "%.2f-%.2f\n", least, $1 }'
}

echo "raft-kv beside etcd $version"
printf '%-4s %7s | %9s %9s %6s %11s | %8s %8s | %8s %8s %6s | %8s %8s %6s | %8s %8s\n' \
    "" "" "a second" "" "" "" "p50 ms" "" "p99 ms" "" "" "CPU us" "" "" "load's us" "" \
    "" clients raft-kv etcd ratio "all rounds" raft-kv etcd raft-kv etcd ratio raft-kv etcd ratio raft-kv etcd
for operation in put get; do
    for count in "${clients[@]}"; do
        row=("$operation" "$count")
        for column in 4 5 6 7 8; do
            for system in raft-kv etcd; do row+=("$(figures "$operation" "$count" "$system" "$column" | median)"); done
        done
        for column in 4 6 7; do row+=("$(ratios "$operation" "$count" raft-kv etcd "$column" | median)"); done
        row+=("$(ratios "$operation" "$count" raft-kv etcd 4 | spread)")
        awk '{ printf "%-4s %7d | %9d %9d %6.2f %11s | %8.2f %8.2f | %8.2f %8.2f %6.2f | %8.0f %8.0f %6.2f | %8.0f %8.0f\n",
            $1, $2, $3, $4, $13, $16, $5 / 1000, $6 / 1000, $7 / 1000, $8 / 1000, $14, $9, $10, $15, $11, $12
        }' <<<"${row[*]}"
    done
done

printf '\n%-4s %7s | %9s %12s %15s\n' "" clients floor floor/etcd raft-kv/floor
for count in "${clients[@]}"; do
    row=("$count" "$(figures put "$count" floor 4 | median)")
    row+=("$(ratios put "$count" floor etcd 4 | median)" "$(ratios put "$count" raft-kv floor 4 | median)")
    awk '{ printf "put  %7d | %9d %12.2f %15.2f\n", $1, $2, $3, $4 }' <<<"${row[*]}"
done
