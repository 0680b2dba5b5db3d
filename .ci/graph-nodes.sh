# What the scripts with real nodes of `graph` have in common. They set `graph` and `raftctl` first.
# shellcheck shell=bash disable=SC2154

# shellcheck source=.ci/processes.sh
. "$(dirname "${BASH_SOURCE[0]}")/processes.sh"

at() {
    echo "$host:$((7500 + $1))"
}

# The addresses of these nodes, with commas.
addresses() {
    local id
    for id; do at "$id"; done | paste -sd,
}

# The value of --cluster for these nodes.
list_of() {
    local id
    for id; do echo "$id=$(at "$id")"; done | paste -sd,
}

# start PROGRAM ID OPTIONS...
start() {
    "$1" serve --id "$2" --data "$dir/$2" "${@:3}" </dev/null >>"$dir/$2.log" 2>&1 &
    pids[$2]=$!
}

# Whether node $1 gives a verdict with the words $2.
has_verdict() {
    "$raftctl" status --endpoints "$(at "$1")" 2>/dev/null | tee /dev/stderr | grep "$2" >/dev/null
}

# Waits until node $1 says that all groups have their replicas and none moves, twice in a row.
until_whole() {
    within 300 is_whole "$1"
}

is_whole() {
    "$raftctl" health --cluster --strict --endpoints "$(at "$1")" && sleep 1 &&
        "$raftctl" health --cluster --strict --endpoints "$(at "$1")"
}
