#!/usr/bin/env bash
# Writes an archive `COMMIT.tar.gz` with the program of that commit. Every later release must open it.
# Usage: bash make.sh RAFT_META ETCDCTL ARCHIVE
# `member` is the directory of a member that was killed: a synced state up to revision 5, and a command of each kind that only
# the log has. `backup` is of revision 5. It needs the ports 17394 and 17395.
set -euo pipefail
program=$(realpath "$1") etcdctl=$(realpath "$2") archive=$(realpath -m "$3")
cd "$(mktemp -d)"
export ETCDCTL_ENDPOINTS=http://127.0.0.1:17394 RAFT_META_ENDPOINTS=127.0.0.1:17395
post() { curl -fsS "$ETCDCTL_ENDPOINTS/v3/$1" -d "$2"; }
"$program" --data-dir member --listen-client-urls $ETCDCTL_ENDPOINTS --listen-peer-urls http://$RAFT_META_ENDPOINTS 2>log &
trap 'kill -9 $! 2>/dev/null || true; rm -r "$PWD"' EXIT
sleep 4
post lease/grant '{"ID": 7, "TTL": 1000000}'
"$etcdctl" put a old
"$etcdctl" put a synced
"$etcdctl" put --lease 7 leased 1
"$etcdctl" put b 1
"$program" snapshot
"$etcdctl" compaction --physical 3
"$program" backup backup
post lease/grant '{"ID": 8, "TTL": 2}'
post lease/grant '{"ID": 9, "TTL": 60}'
printf 'value("b") = "1"\n\ndel b\nput --lease 8 brief 1\n\n\n' | "$etcdctl" txn
"$etcdctl" lease revoke 9
"$etcdctl" lease keep-alive --once 7
post maintenance/alarm '{"action": "DEACTIVATE", "memberID": 1, "alarm": "NOSPACE"}'
sleep 4
"$program" status --json | grep -oE '"(cluster|app)_version": *[0-9]+'
kill -9 $!
wait || true
tar -czf "$archive" --owner 0 --group 0 --numeric-owner member backup
