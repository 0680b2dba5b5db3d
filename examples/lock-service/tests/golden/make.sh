#!/usr/bin/env bash
# Writes an archive `COMMIT.tar.gz` with the program of that commit. Every later release must open it.
# Usage: bash make.sh LOCK_SERVICE ARCHIVE
# `node` is the directory of a node that was killed: a synced state with a checkpoint, and one write that only the log has.
# `backup` is a backup of unknown length, from before that write. It needs the port 17393.
set -euo pipefail
program=$(realpath "$1") archive=$(realpath -m "$2")
cd "$(mktemp -d)"
export LOCKS_ENDPOINTS=127.0.0.1:17393
"$program" serve 1 node "1=$LOCKS_ENDPOINTS" 2>log &
trap 'kill -9 $! 2>/dev/null || true; rm -r "$PWD"' EXIT
sleep 4
"$program" lock a me 1000000000000 >token
"$program" set a synced --token "$(cat token)"
"$program" snapshot
"$program" backup backup
"$program" set b logged
"$program" status --json | grep -oE '"(cluster|app)_version": *[0-9]+'
kill -9 $!
wait || true
tar -czf "$archive" --owner 0 --group 0 --numeric-owner node backup token
