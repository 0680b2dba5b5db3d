#!/usr/bin/env bash
# Runs the commands of raft-kv's systemd units in docs/operating, without systemd: three nodes from their files alone, with TLS; a
# reload; the timer's backup, and a restore of it. Only paths and addresses are changed.
# Usage: units.sh RAFT_KV
set -euo pipefail
program=$(realpath "$1")
# shellcheck source=.ci/units-common.sh
. "$(dirname "$0")/units-common.sh"
files=$(dirname "$0")/../docs/operating

# The file $1, as it would be on machine $2.
here() {
    sed -E "s#/usr/local/bin/raft-kv#$program#; s#/etc/raft-kv/raft-kv#$dir/$2#; s#/etc/raft-kv#$dir#; s#/var/lib/#$dir/$2-#
        s#10\.0\.0\.([1-3]):7101#$host:771\1#g; s#0\.0\.0\.0:7101#$host:771$2#; s#^id = 1#id = $2#" "$files/$1"
}

mapfile -t variables < <(setting raft-kv-backup.service 1 Environment)
client=(env "${variables[@]}" "$program")

for id in 1 2 3; do
    here raft-kv.toml $id >"$dir/$id.toml"
    start_unit raft-kv.service $id
done
within 0 "${client[@]}" health --wait 60
within 0 "${client[@]}" put city Oslo
! grep -v '^{"timestamp":".*}$' "$dir/1.log" || fail "these lines of the log are no JSON"

say "a reload changes the level, and the node goes on"
! grep '"level":"TRACE"' "$dir/1.log" || fail "the level is not info"
sed -i 's/^log-level = .*/log-level = "info,openraft_core::writes=trace"/; $a heartbeat-ms = 50' "$dir/1.toml"
MAINPID=${pids[1]} sh -c "$(setting raft-kv.service 1 ExecReload | sed 's#^/bin/##')"
within 30 grep 'reloaded the config file' "$dir/1.log"
within 0 grep 'takes effect at the next start.*heartbeat-ms' "$dir/1.log"
within 0 "${client[@]}" put city Bern
within 30 grep '"level":"TRACE"' "$dir/1.log"

say "the timer's backup is restored"
mkdir "$dir/1-raft-kv-backups"
within 0 env "${variables[@]}" sh -c "$(setting raft-kv-backup.service 1 ExecStart)"
stop TERM 1 2 3
within 0 "$program" restore "$dir"/1-raft-kv-backups/day-[1-7].backup --data "$dir/restored" --id 1 --address "$host:7711"
grep -q "taken at $(date -u +%Y)" "$dir/said" || fail "the backup does not say its time: $(cat "$dir/said")"
RAFT_KV_SERVE_DATA=$dir/restored "$program" serve --config "$dir/1.toml" --cluster "1=$host:7711" </dev/null 2>>"$dir/1.log" &
pids[1]=$!
within 60 "${client[@]}" get city
[ "$(cat "$dir/said")" = Bern ] || fail "the restored node has $(cat "$dir/said")"
say "units: ok"
