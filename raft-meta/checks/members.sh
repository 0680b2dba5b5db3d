# Three real members of raft-meta, for the scripts that run etcd's clients on them. They set `meta` first.
# shellcheck shell=bash disable=SC2154,SC2034

# shellcheck source=.ci/processes.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../.ci/processes.sh"
export no_proxy='*'
endpoints=http://$host:7611,http://$host:7612,http://$host:7613
members=m1=http://$host:7621,m2=http://$host:7622,m3=http://$host:7623

# start MEMBER FLAGS...: `meta` may also be etcd, which needs all of these flags.
start() {
    env -i "$meta" --name "m$1" --data-dir "$dir/$1" --listen-client-urls "http://$host:761$1" --listen-peer-urls "http://$host:762$1" \
        --advertise-client-urls "http://$host:761$1" --initial-advertise-peer-urls "http://$host:762$1" \
        --initial-cluster "$members" "${@:2}" </dev/null >>"$dir/$1.log" 2>&1 &
    pids[$1]=$!
}

is_healthy() {
    curl -fsS -m 5 "http://$host:761$1/health"
}

# The number of the member that leads.
leader() {
    local id
    for id in 1 2 3; do
        if curl -fs -m 5 "http://$host:761$id/metrics" | grep -x 'etcd_server_is_leader 1' >/dev/null; then echo $id && return; fi
    done
    return 1
}

# Kills the leader, and starts it again when another one leads.
kill_leader() {
    local id
    within 30 leader
    id=$(cat "$dir/said")
    stop KILL "$id"
    within 30 leader
    start "$id"
    within 30 is_healthy "$id"
}

# prints WORDS COMMAND...: whether the command succeeds and prints these words, with any white space between them.
prints() {
    local got
    got=$("${@:2}" | xargs) || return
    [ "$got" = "$1" ] || { echo "\"$got\" instead of \"$1\""; return 1; }
}

# mentions PATTERN COMMAND...: whether it is in the command's output or errors.
mentions() {
    local got
    got=$("${@:2}" 2>&1) || true
    [[ $got =~ $1 ]] || { echo "\"$got\" lacks \"$1\""; return 1; }
}

# The command must succeed at once.
now() {
    within 0 "$@"
}

for id in 1 2 3; do start $id; done
for id in 1 2 3; do within 60 is_healthy $id; done
