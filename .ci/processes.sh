# What the scripts with real processes have in common. Those in `pids` end with the script.
# shellcheck shell=bash disable=SC2034

dir=$(mktemp -d)
# A loopback address of its own, so that two runs do not meet.
host=127.$((1 + RANDOM % 250)).$((RANDOM % 250)).$((1 + RANDOM % 250))
declare -A pids=()

end_all() {
    local code=$?
    [ ${#pids[@]} = 0 ] || kill -KILL "${pids[@]}" 2>/dev/null || true
    wait 2>/dev/null || true
    [ $code != 0 ] || { rm -rf "$dir"; return; }
    # Whoever reads the output of CI cannot look into the directory.
    find "$dir" -maxdepth 1 -name '*.log' -size +0 -exec tail -v -n 15 {} + | cut -c1-300
    echo "the directories and logs are in $dir"
}
trap end_all EXIT

say() {
    echo "$(printf '%4d' $SECONDS) s  $*"
}

fail() {
    say "FAILED: $*"
    exit 1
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
