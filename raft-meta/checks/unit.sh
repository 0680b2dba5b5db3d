#!/usr/bin/env bash
# Runs the commands of raft-meta's systemd units in raft-meta/deploy, without systemd: three members from their files alone, with TLS,
# and the timer's backup. Only paths, names and addresses are changed.
# Usage: unit.sh RAFT_META
set -euo pipefail
program=$(realpath "$1")
# shellcheck source=.ci/units-common.sh
. "$(dirname "$0")/../../.ci/units-common.sh"
files=$(dirname "$0")/../deploy

# The file $1, as it would be on machine $2. There, the port 2379 is 7791 or 7792 or 7793, and so on.
here() {
    sed -E "s#/usr/local/bin/raft-meta#$program#; s#/etc/raft-meta/raft-meta#$dir/$2#; s#/etc/raft-meta#$dir#; s#/var/lib/#$dir/$2-#
        /^ETCD_(NAME|ADVERTISE)/{s#=m1#=m$2#; s#10\.0\.0\.1#10.0.0.$2#}
        s#10\.0\.0\.([1-3]):23(..)#$host:7\2\1#g; s#0\.0\.0\.0:23(..)#$host:7\1$2#" "$files/$1"
}

ask=(curl -fsS -m 10 --noproxy '*')
client=("${ask[@]}" --cacert "$dir/ca.pem" --cert "$dir/node.pem" --key "$dir/node.key")
for id in 1 2 3; do
    here raft-meta.env $id >"$dir/$id.env"
    mapfile -t variables < <(grep '^[A-Z]' "$(setting raft-meta.service $id EnvironmentFile)")
    start_unit raft-meta.service $id "${variables[@]}"
done
for id in 1 2 3; do
    within 60 "${ask[@]}" "http://$host:781$id/readyz"
    within 0 "${ask[@]}" "http://$host:781$id/livez"
done
within 30 "${client[@]}" "https://$host:7791/v3/kv/put" -d '{"key": "Y2l0eQ==", "value": "T3Nsbw=="}'
within 30 "${client[@]}" "https://$host:7793/v3/kv/range" -d '{"key": "Y2l0eQ=="}'
grep -q T3Nsbw== "$dir/said" || fail "the third member has $(cat "$dir/said")"
! "${ask[@]}" --cacert "$dir/ca.pem" "https://$host:7791/v3/kv/range" -d '{"key": "Y2l0eQ=="}' 2>/dev/null ||
    fail "a client without a certificate is served"
! grep ETCD_ "$dir/1.log" || fail "a variable is not used"
[ -d "$dir/1-$(setting raft-meta.service 1 StateDirectory)" ] || fail "the data is not where the unit may write"

mapfile -t variables < <(setting raft-meta-backup.service 1 Environment)
backups=$dir/1-$(setting raft-meta-backup.service 1 StateDirectory)
mkdir "$backups"
within 0 env "${variables[@]}" sh -c "$(setting raft-meta-backup.service 1 ExecStart)"
within 0 "$program" restore "$backups"/day-[1-7].backup
stop TERM 1 2 3
say "raft-meta's systemd unit: ok"
