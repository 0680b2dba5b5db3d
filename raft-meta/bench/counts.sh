#!/usr/bin/env bash
# What one put, one get and one event cost the leader of raft-meta: syncs, wake-ups of threads, system calls, writes to clients'
# sockets, and allocations. Only joined answers use `sendto`.
# Unlike times, these counts change little on a busy machine. docs/internals/raft-meta.md has those of today.
#
#   raft-meta/bench/counts.sh
#
# With BUILT=1, nothing is built. Needs curl, perf, and root, because it sets a probe on the allocator. Ends no process but its own.
set -euo pipefail
cd "$(dirname "$0")/../.."

systems=(raft-meta)
[ -n "${BUILT:-}" ] || cargo build --release --locked -q -p raft-meta --features load
. raft-meta/bench/clusters.sh

probe=meta_counts_$$:allocation
perf probe --quiet --exec "${program[raft-meta]}" --add "$probe=mi_malloc_aligned"
trap 'perf probe --quiet --del "$probe"; cleanup' EXIT

# counted EVENTS LOAD OPTIONS...: prints how often each event has happened on the leader, for one operation.
counted() {
    local first count
    first=$(leader raft-meta)
    count=$(perf stat -x, -o "$dir/counted" -e "$1" -p "${pids[raft-meta$first]}" -- \
        "$built/meta-load" "$2" "127.0.0.1:$((base[raft-meta] + first))" --seconds 2 "${@:3}" | cut -d' ' -f4)
    awk -F, -v count="$count" '/^[0-9]/ { printf "%.3g | ", $1 / count }' "$dir/counted"
}

# row NAME LOAD OPTIONS...: the probe slows the member down, so allocations have a run of their own.
row() {
    local events=syscalls:sys_enter_fdatasync,context-switches,raw_syscalls:sys_enter,syscalls:sys_enter_sendto
    echo "| $1 | $(counted $events "${@:2}")$(counted "$probe" "${@:2}")"
}

anew --keys 10000
echo "| | syncs | wake-ups | system calls | writes to sockets | allocations |"
echo "|---|---|---|---|---|---|"
row "put, 1 client" put --clients 1
row "put, 64 clients" put
row "get, 1 client" get --clients 1
row "get, 64 clients" get
row "event, 1,000 watchers" watch --clients 1000
