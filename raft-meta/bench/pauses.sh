#!/usr/bin/env bash
# What holds up a write of raft-meta: traces three members under a load, and prints what ran during its longest pauses.
#
#   raft-meta/bench/pauses.sh                                  # puts of 64 clients, for 10 seconds
#   raft-meta/bench/pauses.sh txn --clients 1000 --seconds 10  # any load of `meta-load`
#
# With BUILT=1, nothing is built. Needs curl, python3, perf, and root, because it traces system calls. Ends no process but its own.
set -euo pipefail
cd "$(dirname "$0")/../.."

systems=(raft-meta)
[ $# -gt 0 ] || set -- put --seconds 10
[ -n "${BUILT:-}" ] || cargo build --release --locked -q -p raft-meta --features load
. raft-meta/bench/clusters.sh

events=cpu-clock/freq=500/,syscalls:sys_enter_writev,syscalls:sys_enter_sendto
for call in fdatasync fsync unlink rename ftruncate; do events+=,syscalls:sys_enter_$call,syscalls:sys_exit_$call; done

anew --keys 10000
first=$(leader raft-meta)
perf record --quiet --all-cpus --mmap-pages 2048 --event "$events" --output "$dir/trace" -- \
    "$built/meta-load" "$1" "127.0.0.1:$((base[raft-meta] + first))" "${@:2}"
perf script --input "$dir/trace" --fields comm,pid,tid,time,event | python3 raft-meta/bench/pauses.py "${pids[raft-meta$first]}"
