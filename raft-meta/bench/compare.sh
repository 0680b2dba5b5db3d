#!/usr/bin/env bash
# raft-meta beside etcd: three processes of each on loopback and on the same disk, under the same clients in gRPC (`meta-load`).
#
#   ETCD=/opt/etcd/etcd raft-meta/bench/compare.sh                    # all of it, about 10 minutes after the build
#   ETCD=/opt/etcd/etcd PLOT=plot.svg raft-meta/bench/compare.sh requests watch
#
# The parts are requests, watch, list, compaction, memory, restart and kubernetes. The last one runs if K8S_BIN names a directory with
# kube-apiserver. Each begins with empty clusters. The speed of a shared machine
# changes within seconds, so each load goes to one system right after the other, ROUNDS (3) times. The table has the medians, also of
# the rounds' factors. A factor above 1 is in raft-meta's favour. Clients use the leader. Both have their defaults, but for etcd's quota.
#
# With BUILT=1, nothing is built. Needs curl, 20 GiB of memory, and 30 GiB in DIR (by default under target/). Ends no process but its own.
set -euo pipefail
cd "$(dirname "$0")/../.."

rounds=${ROUNDS:-3} systems=(etcd raft-meta)
version=$("${ETCD:?must name the program of etcd}" --version | sed -n 's/^etcd Version: //p')
[ -n "${BUILT:-}" ] || cargo build --release --locked -q -p raft-meta --features load
. raft-meta/bench/clusters.sh

# measure WHAT COMMAND...: the command gets each system in turn, and prints figures. WHAT names them, with `|` between, and `-`
# for one to leave out. A name with "a second" is better if it is greater.
measure() {
    local round
    for ((round = 0; round < rounds; round++)); do
        printf '%s\t%s\t%s\n' "$1" "$("$2" etcd "${@:3}")" "$("$2" raft-meta "${@:3}")" | tee -a "$dir/measured" >&2
    done
}

# The anonymous memory of the process $1, in MiB.
memory_of() {
    awk '/^RssAnon/ { print int($2 / 1024) }' "/proc/$1/status"
}

# The processor time that the members of the system $1 have used, in clock ticks.
ticks_of() {
    cat "/proc/${pids[${1}1]}/stat" "/proc/${pids[${1}2]}/stat" "/proc/${pids[${1}3]}/stat" | awk '{ sum += $14 + $15 } END { print sum }'
}

# Like `load`, and adds the members' processor time per request in microseconds. The clients share the cores with the members, so
# the rate alone understates the difference.
load_with_processor() {
    local before figures
    before=$(ticks_of "$1") figures=$(load "$@")
    echo "$figures $((($(ticks_of "$1") - before) * 1000000 / $(getconf CLK_TCK) / ${figures##* }))"
}

part_requests() {
    local clients more="p99 of those, ms|-|-|processor time of each, µs"
    anew --keys 10000
    measure "gets a second, 64 clients|$more" load_with_processor get --seconds 2
    for clients in 1 64 1000; do
        measure "puts a second, $clients at once|$more" load_with_processor put --clients $clients --seconds 2
    done
    for clients in 1 64 1000; do
        measure "transactions of 2 KiB a second, $clients at once|$more" load_with_processor txn --clients $clients --value-bytes 2048 --seconds 2
    done
}

part_watch() {
    anew --keys 10000
    measure "events a second to 1,000 watchers" load watch --clients 1000 --seconds 2
    measure "transactions a second beside a watcher with prev_kv|p99 of those, ms" load txn --watched --value-bytes 2048 --seconds 2
}

# Adds by how much the leader's memory has risen at most.
list_with_memory() {
    local pid=${pids[$1$(leader "$1")]} before most now
    before=$(memory_of "$pid") most=$before
    load "$1" list >"$dir/listed" &
    while kill -0 $! 2>/dev/null; do
        now=$(memory_of "$pid") most=$((now > most ? now : most))
        sleep 0.02
    done
    echo "$(<"$dir/listed") $((most > before ? most - before : 1))"
}

list_through_all_members() {
    local first next last
    first=$(leader "$1") next=$((first % 3 + 1)) last=$((next % 3 + 1))
    load "$1" list --page 500 --rotate "127.0.0.1:$((base[$1] + next)),127.0.0.1:$((base[$1] + last))"
}

part_list() {
    anew --keys 100000 --value-bytes 1024
    # Memory that a list has taken stays with the process, so only the first one shows it.
    rounds=1 measure "-|-|-|-|memory for a list of 100,000 keys of 1 KiB, MiB" list_with_memory
    measure "keys a second in such a list" load list
    measure "keys a second in pages of 500" load list --page 500
    measure "keys a second in such pages from each member in turn" list_through_all_members
}

# The slowest put of one client, without and with a compaction of 100,000 versions.
compaction() {
    load "$1" fill --clients 4 --keys 100000 --value-bytes 1024 >/dev/null
    echo "$(load "$1" put --clients 1 --seconds 3 --keys 100000 | cut -d' ' -f3) $(load "$1" compact --keys 100000 | cut -d' ' -f3)"
}

part_compaction() {
    anew --keys 100000 --value-bytes 1024
    measure "slowest put, ms|slowest put during a compaction, ms" compaction
    measure "transactions a second while compactions go on|p99 of those, ms" load txn --compacted --value-bytes 2048 --seconds 3
}

leaders_memory() {
    memory_of "${pids[$1$(leader "$1")]}"
}

part_memory() {
    anew --keys 1000000
    rounds=1 measure "memory with 1,000,000 keys, MiB" leaders_memory
    measure "puts a second among 1,000,000 keys|p99 of those, ms" load put --keys 1000000 --seconds 3
    measure "gets a second among 1,000,000 keys|p99 of those, ms" load get --keys 1000000 --seconds 2
}

# Kills a follower, and reads from it as soon as it has started again. The system has its files in memory.
part_restart() {
    local round system n figures
    anew --keys 670000 --value-bytes 3000
    for ((round = 0; round < rounds; round++)); do
        figures=
        for system in etcd raft-meta; do
            n=$(($(leader $system) % 3 + 1))
            { kill -KILL "${pids[$system$n]}" && wait "${pids[$system$n]}"; } 2>/dev/null || true
            start $system $n
            figures+=$'\t'$("$built/meta-load" first "127.0.0.1:$((base[$system] + n))")
        done
        echo "-|first read after kill -9 with 2 GB, ms$figures" | tee -a "$dir/measured" >&2
    done
}

# Creates 1,000 config maps of 2 KiB through the kube-apiserver of the system $1, 64 at once, and then updates each.
objects() {
    local url=https://$host:$((base[$1] + 50))/api/v1/namespaces/default/configmaps name=$EPOCHSECONDS-$RANDOM method began
    for method in POST PUT; do
        awk -v url="$url" -v name="$name" -v method=$method -v token="$token" -v cert="$dir/cert" 'BEGIN {
            for (n = 0; n < 1000; n++) {
                printf "%surl = %s\nrequest = %s\n", n ? "next\n" : "", method == "PUT" ? url "/" name "-" n : url, method
                printf "json = {\"metadata\":{\"name\":\"%s-%d\"},\"data\":{\"%s\":\"%02048d\"}}\n", name, n, method, n
                printf "oauth2-bearer = %s\ncacert = %s\noutput = /dev/null\nwrite-out = %%{http_code},%%{time_total};\n", token, cert
            } }' >"$dir/$method"
    done
    began=$EPOCHREALTIME
    for method in POST PUT; do curl --no-progress-meter --parallel --parallel-max 64 --config "$dir/$method"; done >"$dir/answers"
    tr ';' '\n' <"$dir/answers" | sort -t, -k2g | awk -F, -v began="$began" -v ended="$EPOCHREALTIME" '
        $1 !~ /^20[01]$/ { print "kube-apiserver has answered " $1 >"/dev/stderr"; failed = 1; exit 1 }
        { times[NR] = $2 }
        END { if (!failed) printf "%d %.1f\n", NR / (ended - began), 1000 * times[int(NR * 0.99)] }'
}

# shellcheck disable=SC2034 # The script of kube-apiserver uses these variables.
part_kubernetes() {
    local system bin=${K8S_BIN:?must name a directory with kube-apiserver} host=127.0.0.1 cache=true token
    export no_proxy='*'
    anew --keys 100
    . raft-meta/checks/apiserver.sh
    for system in "${systems[@]}"; do
        run_api "http://$host:$((base[$system] + $(leader "$system")))" $((base[$system] + 50))
        pids[api-$system]=$!
        curl -fs -o /dev/null --retry 180 --retry-delay 1 --retry-all-errors --cacert "$dir/cert" --oauth2-bearer "$token" \
            "https://$host:$((base[$system] + 50))/api/v1/namespaces/default"
    done
    measure "objects a second through kube-apiserver|p99 of those, ms" objects
}

[ $# -gt 0 ] || set -- requests watch list compaction memory restart ${K8S_BIN:+kubernetes}
for part in "$@"; do "part_$part"; done

awk -F '\t' -v version="$version" -v plot="${PLOT:-/dev/null}" '
function median(list, values, count, i, j, kept) {
    count = split(list, values, " ")
    for (i = 2; i <= count; i++)
        for (j = i; j > 1 && values[j - 1] + 0 > values[j] + 0; j--) { kept = values[j]; values[j] = values[j - 1]; values[j - 1] = kept }
    return values[int((count + 1) / 2)]
}
{
    split($2, theirs, " "); split($3, ours, " ")
    for (column = 1; column <= split($1, names, "|"); column++) {
        if (names[column] == "-") continue
        if (!(($1, column) in row)) { row[$1, column] = ++rows; name[rows] = names[column] }
        at = row[$1, column]
        etcd[at] = etcd[at] " " theirs[column]; meta[at] = meta[at] " " ours[column]
        factor[at] = factor[at] " " (names[column] ~ /a second/ ? ours[column] / theirs[column] : theirs[column] / ours[column])
    }
}
END {
    print "| | raft-meta | etcd " version " | factor |\n|---|---|---|---|"
    for (at = 1; at <= rows; at++) {
        times = median(factor[at])
        printf "| %s | %s | %s | %.1f |\n", name[at], median(meta[at]), median(etcd[at]), times
        if (name[at] ~ /^(p99|processor)/) continue
        y = 34 + 22 * bars++; width = 40 * log(times) / log(2); width = width > 280 ? 280 : width < -110 ? -110 : width
        drawn = drawn sprintf("<text x=\"340\" y=\"%d\" text-anchor=\"end\">%s</text>", y + 12, name[at]) \
            sprintf("<rect x=\"%d\" y=\"%d\" width=\"%d\" height=\"16\" fill=\"%s\"/>", width < 0 ? 460 + width : 460, y, width < 0 ? -width : width, width < 0 ? "#c0622b" : "#2b6cb0") \
            sprintf("<text x=\"%d\" y=\"%d\">%.1f</text>\n", 465 + (width < 0 ? 0 : width), y + 12, times)
    }
    printf "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"790\" height=\"%d\" font-family=\"sans-serif\" font-size=\"13\">\n", 42 + 22 * bars >plot
    printf "<rect width=\"100%%\" height=\"100%%\" fill=\"white\"/><path d=\"M460 28V%d\" stroke=\"#444\"/>\n", 36 + 22 * bars >plot
    printf "<text x=\"460\" y=\"18\" text-anchor=\"middle\" font-weight=\"bold\">How many times better than etcd %s (logarithmic)</text>\n%s</svg>\n", version, drawn >plot
}' "$dir/measured"
