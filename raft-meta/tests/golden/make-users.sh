#!/usr/bin/env bash
# Writes an archive `COMMIT-users.tar.gz` with the program of that commit. Every later release must open it.
# Usage: bash make-users.sh RAFT_META ETCDCTL ARCHIVE
# `member` is the directory of a member that was killed. Only its log has the user bob, a write that was refused, and a member
# that is expected. `saved` is a file of `etcdctl snapshot save` from before these. It needs the ports 17394 and 17395.
set -euo pipefail
program=$(realpath "$1") etcdctl=$(realpath "$2") archive=$(realpath -m "$3")
cd "$(mktemp -d)"
export ETCDCTL_ENDPOINTS=http://127.0.0.1:17394 RAFT_META_ENDPOINTS=127.0.0.1:17395
"$program" --bcrypt-cost 4 --data-dir member --listen-client-urls $ETCDCTL_ENDPOINTS --listen-peer-urls http://$RAFT_META_ENDPOINTS 2>log &
trap 'kill -9 $! 2>/dev/null || true; rm -r "$PWD"' EXIT
sleep 4
for name in root ada; do
    "$etcdctl" user add $name:$name
    "$etcdctl" role add $name
    "$etcdctl" user grant-role $name $name
done
"$etcdctl" role grant-permission ada readwrite a
"$etcdctl" auth enable
"$etcdctl" --user ada:ada put a "of ada"
"$program" snapshot
root=("$etcdctl" --user root:root)
"${root[@]}" snapshot save saved
"$etcdctl" --user ada:ada put b refused && exit 1
"${root[@]}" user add bob --no-password
"${root[@]}" member add late --peer-urls http://127.0.0.1:1
"$program" status --json | grep -oE '"(cluster|app)_version": *[0-9]+'
kill -9 $!
wait || true
tar -czf "$archive" --owner 0 --group 0 --numeric-owner member saved
