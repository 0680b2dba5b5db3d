# For the scripts beside it: clusters of raft-meta and of etcd on loopback, and their load. It makes $dir, as `scratch.sh` does.
# shellcheck shell=bash disable=SC2154

built=${CARGO_TARGET_DIR:-target}/release
declare -A program=([etcd]=${ETCD-} [raft-meta]=$built/raft-meta) base=([etcd]=27100 [raft-meta]=27200) pids=()

end_all() {
    [ ${#pids[@]} -eq 0 ] || { kill -KILL "${pids[@]}" && wait "${pids[@]}"; } 2>/dev/null || true
    pids=()
}
. benches/scratch.sh meta-bench

# start SYSTEM MEMBER
start() {
    local first=${base[$1]} n cluster=
    for n in 1 2 3; do cluster+=${cluster:+,}n$n=http://127.0.0.1:$((first + 10 + n)); done
    "${program[$1]}" --name "n$2" --data-dir "$dir/data/$1-$2" --log-level error --quota-backend-bytes $((8 << 30)) --initial-cluster "$cluster" \
        --{listen,advertise}-client-urls="http://127.0.0.1:$((first + $2))" \
        --{listen,initial-advertise}-peer-urls="http://127.0.0.1:$((first + 10 + $2))" >>"$dir/$1-$2.log" 2>&1 &
    pids[$1$2]=$!
}

# The number of the member of the system $1 that leads.
leader() {
    local n end=$((SECONDS + 120))
    while [ $SECONDS -lt $end ]; do
        for n in 1 2 3; do
            if curl -fs -m 5 "http://127.0.0.1:$((base[$1] + n))/metrics" | grep -x 'etcd_server_is_leader 1' >/dev/null; then echo $n && return; fi
        done
        sleep 0.2
    done
    return 1
}

# load SYSTEM LOAD OPTIONS...: prints the rate, the 99th percentile, the greatest time and the count.
load() {
    "$built/meta-load" "$2" "127.0.0.1:$((base[$1] + $(leader "$1")))" "${@:3}"
    sync
}

# Starts the `systems` empty, and fills them with these options.
anew() {
    local system n
    end_all
    rm -rf "$dir/data"
    for system in "${systems[@]}"; do
        for n in 1 2 3; do start "$system" $n; done
        load "$system" fill --clients 4 "$@" >/dev/null
    done
}
