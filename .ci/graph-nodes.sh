# What the scripts with real nodes of `graph` have in common. They set `graph` and `raftctl` first.
# shellcheck shell=bash disable=SC2154

dir=$(mktemp -d)
# A loopback address of its own, so that two runs do not meet.
host=127.$((1 + RANDOM % 250)).$((RANDOM % 250)).$((1 + RANDOM % 250))
declare -A pids=()

end_all() {
    local code=$?
    [ ${#pids[@]} = 0 ] || kill -KILL "${pids[@]}" 2>/dev/null || true
    wait 2>/dev/null || true
    if [ $code = 0 ]; then rm -rf "$dir"; else echo "the directories and logs are in $dir"; fi
}
trap end_all EXIT

say() {
    echo "$(printf '%4d' $SECONDS) s  $*"
}

fail() {
    say "FAILED: $*"
    exit 1
}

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

# stop SIGNAL ID...
stop() {
    local id
    for id in "${@:2}"; do
        kill "-$1" "${pids[$id]}"
        wait "${pids[$id]}" 2>/dev/null || true
        unset "pids[$id]"
    done
}

# Repeats a command until it succeeds, for $1 seconds at most.
within() {
    local end=$((SECONDS + $1))
    until "${@:2}" >"$dir/said" 2>&1; do
        [ $SECONDS -lt $end ] || fail "${*:2}: $(cat "$dir/said")"
        sleep 0.5
    done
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
