#!/usr/bin/env bash
# Writes an archive like `etcd-3.5.30.tar.gz`, with a snapshot of etcd. Usage: bash make-etcd.sh ETCD ETCDCTL ARCHIVE
# It has a compacted history, a deletion, a lease, a value of several pages, a tree with a branch, and two users. It needs the
# ports 17394 and 17395. A second archive has the same after `etcdutl snapshot restore --bump-revision`.
set -euo pipefail
program=$(realpath "$1") etcdctl=$(realpath "$2") archive=$(realpath -m "$3")
cd "$(mktemp -d)"
export ETCDCTL_ENDPOINTS=http://127.0.0.1:17394
"$program" --bcrypt-cost 4 --listen-client-urls $ETCDCTL_ENDPOINTS --advertise-client-urls $ETCDCTL_ENDPOINTS \
    --listen-peer-urls http://127.0.0.1:17395 2>log &
trap 'kill -9 $! 2>/dev/null || true; rm -r "$PWD"' EXIT
"$etcdctl" --dial-timeout 30s put a old
"$etcdctl" put a kept
printf '\nput a new\nput b 1\n\n\n' | "$etcdctl" txn
"$etcdctl" del b
curl -fsS "$ETCDCTL_ENDPOINTS/v3/lease/grant" -d '{"ID": 7, "TTL": 1000000}'
"$etcdctl" put --lease 7 leased 1
printf '%20000s' x | "$etcdctl" put large
for hundred in 1 2 3; do
    { echo; seq -f 'put many/%g 1' "${hundred}00" "${hundred}99"; printf '\n\n'; } | "$etcdctl" txn >/dev/null
done
"$etcdctl" compaction --physical 3
for name in root ada; do
    "$etcdctl" user add $name:$name
    "$etcdctl" role add $name
    "$etcdctl" user grant-role $name $name
done
"$etcdctl" role grant-permission ada read a
"$etcdctl" auth enable
"$etcdctl" --user root:root snapshot save etcd.db
tar -czf "$archive" --owner 0 --group 0 --numeric-owner etcd.db
kill $!
wait || true
"${etcdctl%ctl}utl" snapshot restore etcd.db --bump-revision 1000 --mark-compacted --data-dir bumped
"$program" --data-dir bumped --listen-client-urls $ETCDCTL_ENDPOINTS --advertise-client-urls $ETCDCTL_ENDPOINTS \
    --listen-peer-urls http://127.0.0.1:17395 2>log &
"$etcdctl" --dial-timeout 30s --user root:root snapshot save bumped.db
tar -czf "${archive%.tar.gz}-bumped.tar.gz" --owner 0 --group 0 --numeric-owner bumped.db
